package model

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"
)

// model orders the changes of all disks on one clock.
type model struct {
	mu    sync.Mutex  // guards the clock and every disk, value, change and view
	ticks []time.Time // of the clock, which ticks when a change begins or ends
}

func (m *model) tick() int {
	m.ticks = append(m.ticks, time.Now())
	return len(m.ticks)
}

// disk is the model of an image, or of a copy of one.
type disk struct {
	*model
	name string
	// sectors has the values that each sector may hold now. Views share the inner slices, so these
	// are replaced and never appended to in place.
	sectors [][]*sectorVersion
	views   map[*readWindow]struct{}
	history []*change
	source  *disk // of a copy
	cache   cacheState
}

// sectorVersion is a content that a sector may hold from the beginning of its change until the next change
// is acknowledged.
type sectorVersion struct {
	content     string
	from, until int // on the model's clock
}

func (v *sectorVersion) isZero() bool { return v.content == zeroSector }

const forever = math.MaxInt

// newDisk returns a disk of capacity sectors that holds data, and zeroes after it.
func (m *model) newDisk(name string, capacity int, data []byte) *disk {
	d := &disk{model: m, name: name, sectors: make([][]*sectorVersion, capacity), views: map[*readWindow]struct{}{}}
	d.cache.replaced = map[int][]*sectorVersion{}
	for i := range d.sectors {
		content := zeroSector
		if at := i * sectorSize; at < len(data) && string(data[at:at+sectorSize]) != zeroSector {
			content = string(data[at : at+sectorSize])
		}
		d.sectors[i] = []*sectorVersion{{content: content, until: forever}}
	}
	return d
}

// contents returns what each sector of s may hold now.
func (d *disk) contents(s sectorRange) [][]string {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := make([][]string, s.count)
	for i := range all {
		for _, v := range d.sectors[s.first+i] {
			if !slices.Contains(all[i], v.content) {
				all[i] = append(all[i], v.content)
			}
		}
	}
	return all
}

// sectorsOf returns the contents of sectors that hold data for certain.
func sectorsOf(data []byte) [][]string {
	all := make([][]string, len(data)/sectorSize)
	for i := range all {
		all[i] = []string{string(data[i*sectorSize:][:sectorSize])}
	}
	return all
}

// repeated returns the contents of count equal sectors.
func repeated(content string, count int) [][]string {
	return slices.Repeat([][]string{{content}}, count)
}

// change is an entry of a disk's history.
type change struct {
	sectorRange
	disk         *disk
	what         string
	from         int // on the model's clock
	began, ended time.Time
	err          error

	cacheable bool               // its acknowledgement promises no durability while the write cache is on
	byFile    bool               // it comes through /ClusterStorage, which the LUN's cache setting does not concern
	inherited [][]*sectorVersion // by sector; see inheritUnflushed
}

// begin enters a change before it is sent. contents has what it may put into each sector from first
// on. The caller must call finish, and begin no other change of these sectors before.
func (d *disk) begin(what string, first int, contents [][]string) *change {
	d.mu.Lock()
	defer d.mu.Unlock()
	c := &change{sectorRange: sectorRange{first, len(contents)}, disk: d, what: what, from: d.tick(), began: time.Now()}
	d.history = append(d.history, c)
	for i, choices := range contents {
		values := make([]*sectorVersion, len(choices))
		for k, content := range choices {
			values[k] = &sectorVersion{content: content, from: c.from, until: forever}
		}
		d.sectors[first+i] = slices.Concat(d.sectors[first+i], values)
		for v := range d.views {
			v.add(first+i, values)
		}
	}
	return c
}

// finish records the outcome. Only a change that was acknowledged rules the earlier values out.
func (c *change) finish(err error) {
	d := c.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	c.ended, c.err = time.Now(), err
	// An answer from before a blackout may arrive after it, and the change may have been lost in between.
	if err != nil || c.from < d.cache.blackout && !c.isDurable() {
		c.keepInherited(len(d.ticks))
		return
	}
	now := d.tick()
	c.keepInherited(now)
	for i := c.first; i < c.end(); i++ {
		own := slices.IndexFunc(d.sectors[i], func(v *sectorVersion) bool { return v.from == c.from })
		for _, v := range d.sectors[i][:own] {
			v.until = now
		}
		c.keepReplaced(i, d.sectors[i][:own])
		d.sectors[i] = slices.Clone(d.sectors[i][own:])
	}
}

// note adds an event that changes no content to the history of all sectors.
func (d *disk) note(what string, began time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	all := sectorRange{0, len(d.sectors)}
	d.history = append(d.history, &change{sectorRange: all, disk: d, what: what, began: began, ended: time.Now()})
}

const timeOfDay = "15:04:05.000"

func (c *change) String() string {
	outcome := "done at " + c.ended.Format(timeOfDay)
	switch {
	case c.ended.IsZero():
		outcome = "under way"
	case c.err != nil:
		outcome = fmt.Sprintf("in doubt since %s: %v", c.ended.Format(timeOfDay), c.err)
	}
	return fmt.Sprintf("%s %s, %v: %s", c.began.Format(timeOfDay), c.what, c.sectorRange, outcome)
}

// historyOf lists the last changes of a sector, also in the disk that d was copied from. The caller
// holds mu.
func (d *disk) historyOf(sector int) string {
	const shown = 100
	var lines []string
	for _, c := range d.history {
		if c.overlaps(sectorRange{sector, 1}) {
			lines = append(lines, "\n  "+c.String())
		}
	}
	lines = lines[max(0, len(lines)-shown):]
	text := fmt.Sprintf("\nhistory of sector %d of %s:%s", sector, d.name, strings.Join(lines, ""))
	if d.source != nil && len(lines) < shown {
		text += d.source.historyOf(sector)
	}
	return text
}
