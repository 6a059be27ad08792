package md

import (
	"errors"
	"strconv"
	"time"

	"lunar/datapath/layout"
)

// A resync that meets a range which all members list as bad adds it to their lists again. On Linux 6.12 that fails,
// because it is there already, and md starts the resync again without end. md skips members that have the flag
// write_error. It would also leave them out of writes to their bad blocks, so all writes are held while it is set.

const (
	// stallLimit is how long a resync may show no progress. RAID1 updates its position at the bitmap's interval, 5 s.
	stallLimit = 12 * time.Second
	// passLimit is how long writes are held for one range at most.
	passLimit = time.Second
)

// ResyncWatch helps the resync of one array past such ranges. Once that has stalled, md pauses before each of them.
type ResyncWatch struct {
	furthest int64
	since    time.Time     // when the resync reached furthest
	ahead    layout.Ranges // that are left to pass
}

// Step is to be called at least once a second, and not during another change of the array.
func (w *ResyncWatch) Step(a Array) error {
	s, err := a.Status()
	if err != nil {
		return err
	}
	bad := s.badEverywhere()
	if !s.ResyncPending || len(bad) == 0 {
		if len(w.ahead) > 0 {
			err = a.pauseBefore(nil)
		}
		if err == nil {
			*w = ResyncWatch{}
		}
		return err
	}
	switch {
	case len(w.ahead) > 0 && s.Position >= w.ahead[0].Off:
		if held := a.HoldWrites(Range{Length: s.Size}, func() { err = a.pass(w.ahead[0], s.Members) }); held != nil || err != nil {
			return errors.Join(held, err)
		}
		if err := a.pauseBefore(w.ahead[1:]); err != nil {
			return err
		}
		*w = ResyncWatch{s.Position, time.Now(), w.ahead[1:]}
	case s.Position > w.furthest || w.since.IsZero():
		w.furthest, w.since = s.Position, time.Now()
	case time.Since(w.since) > stallLimit:
		*w = ResyncWatch{ahead: bad}
		return a.restartUntil(bad)
	}
	return nil
}

// restartUntil restarts the resync, which then pauses at the first of ranges.
func (a Array) restartUntil(ranges layout.Ranges) error {
	return a.withoutSync(func() error {
		if err := a.set("sync_min", "0"); err != nil { // a check leaves it behind, and sync_max cannot be lower
			return err
		}
		return a.pauseBefore(ranges)
	})
}

func (s Status) badEverywhere() layout.Ranges {
	common := layout.Span(0, s.Size)
	for _, m := range s.Members {
		var listed layout.Ranges
		for _, r := range m.BadBlocks {
			listed = listed.Append(layout.Range{Off: r.Offset, Len: r.Length})
		}
		common = common.Intersect(listed)
	}
	return common
}

// pauseBefore makes md pause at the first of ranges, if there is one.
func (a Array) pauseBefore(ranges layout.Ranges) error {
	if len(ranges) == 0 {
		return a.set("sync_max", "max")
	}
	return a.set("sync_max", strconv.FormatInt(ranges[0].Off/sectorSize, 10))
}

// pass takes a resync that has paused before r to the end of r.
func (a Array) pass(r layout.Range, members []Member) (err error) {
	for _, m := range members {
		err = errors.Join(err, a.set(m.folder+"/state", "write_error"))
	}
	if err == nil {
		err = a.pauseBefore(layout.Ranges{{Off: r.End()}})
	}
	for began := time.Now(); err == nil && time.Since(began) < passLimit; time.Sleep(busyPoll) {
		var s Status
		if s, err = a.Status(); !s.ResyncPending || s.Position >= r.End() {
			break
		}
	}
	for _, m := range members {
		err = errors.Join(err, a.set(m.folder+"/state", "-write_error"))
	}
	return err
}
