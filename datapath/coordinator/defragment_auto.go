package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
	"lunar/internal/pace"
)

// One goroutine defragments the volume's images in the background, one image at a time. This file chooses the image and
// the time, defragment_pass.go works on the image, and defragment_plan.go chooses its ranges.

// Defaults of AutoDefragment.
const (
	DefaultDefragmentDelay = 10 * time.Minute
	MinDefragmentExtents   = 1024
)

// DefragmentHeadroom is the share of the volume, in percent, that background defragmentation leaves free.
const DefragmentHeadroom = 20

const (
	defragmentPoll = 5 * time.Second // between two looks at the reason for a pause
	// largeExtent is the average length of extents from which an image is left alone.
	largeExtent = 16 << 20
	// restDelays says for how many times AutoDefragment.Delay an image is left alone after an error. An image on ext4
	// always rests that long, since its inode has no count of extents.
	restDelays = 144
)

// AutoDefragment configures background defragmentation. Its functions must not call the Coordinator.
type AutoDefragment struct {
	Policy   func() DefragmentPolicy                 // asked before each step; nil turns all of it off
	Finished func(path string, m DefragmentProgress) // after a pass that has moved data; may be nil

	Delay      time.Duration // before the first search for fragmented images, and between searches
	MinExtents int           // an image with fewer extents is left alone
}

// DefragmentPolicy says whether background defragmentation may run now, and how fast.
type DefragmentPolicy struct {
	Rate     int64  // bytes per second
	Pause    string // why it must not run; "" lets it run
	Postpone bool   // AutoDefragment.Delay starts again when the pause ends
}

func (o AutoDefragment) withDefaults() AutoDefragment {
	if invariants && o.Delay == 0 { // lets tests of whole nodes see passes over small images
		if o.Delay, _ = time.ParseDuration(os.Getenv("LUNAR_DEFRAGMENT_DELAY")); o.Delay > 0 {
			o.MinExtents = 4
		}
	}
	o.Delay = cmp.Or(o.Delay, DefaultDefragmentDelay)
	o.MinExtents = cmp.Or(o.MinExtents, MinDefragmentExtents)
	return o
}

// DefragmentStatus describes background defragmentation. It is empty if no image needs it.
type DefragmentStatus struct {
	Path       string // of the image that is being examined or rewritten
	Done, Size int64  // bytes of that image
	Waiting    string // why nothing runs
}

// DefragmentStatus only reads memory.
func (c *Coordinator) DefragmentStatus() DefragmentStatus {
	if s := c.defragmenter.status.Load(); s != nil {
		return *s
	}
	return DefragmentStatus{}
}

// errPaused interrupts a pass, which continues later from its record.
var errPaused = errors.New("defragmentation is paused")

// autoDefragmenter is the state of background defragmentation. Its goroutine owns the fields without a comment.
type autoDefragmenter struct {
	AutoDefragment
	c      *Coordinator
	status atomic.Pointer[DefragmentStatus] // for any goroutine
	open   *openPass                        // guarded by namesMu; nil unless a pass has its image open

	pacer     *pace.Pacer
	notBefore time.Time
	resting   map[protocol.ImageID]time.Time // until when
	compared  map[string]bool                // see isCompared
	listed    time.Time                      // when compared was filled
}

func (c *Coordinator) startDefragmenter() {
	a := &c.defragmenter
	if c.opts.Defragment.Policy == nil {
		return
	}
	a.AutoDefragment = c.opts.Defragment.withDefaults()
	a.c = c
	a.pacer = pace.New(0)
	a.notBefore = time.Now().Add(a.Delay)
	a.resting = map[protocol.ImageID]time.Time{}
	c.term.background.Go(func() { a.run(c.term.ctx) })
}

func (a *autoDefragmenter) run(ctx context.Context) {
	var nextSearch time.Time
	for {
		if why := a.whyPaused(passWindow); why != "" {
			a.status.Store(&DefragmentStatus{Waiting: why})
			nextSearch = time.Time{}
		} else if time.Now().After(nextSearch) && a.defragmentAll(ctx) {
			nextSearch = time.Now().Add(a.Delay)
		}
		if clock.Sleep(ctx, min(a.Delay, defragmentPoll)) != nil {
			return
		}
	}
}

// whyPaused returns "" if a step may run that allocates up to need bytes.
func (a *autoDefragmenter) whyPaused(need int64) string {
	c := a.c
	policy := a.Policy()
	a.pacer.SetRate(policy.Rate)
	if policy.Postpone {
		a.notBefore = time.Now().Add(a.Delay)
	}
	switch {
	case policy.Pause != "":
		return policy.Pause
	case time.Now().Before(a.notBefore) || !c.term.barrierPassed():
		return "the coordinator has started recently"
	case c.opts.arrayDown():
		return "no node reaches the disk"
	case c.withheld.Load() || c.Suspended() != "":
		return "the volume is held"
	case !c.maps.admits(true):
		return "the volume is moving to another node"
	}
	if size, free, err := c.fs.Space(); err != nil || free-need < size/100*DefragmentHeadroom {
		return fmt.Sprintf("it leaves %d %% of the volume free", DefragmentHeadroom)
	}
	return ""
}

// pay waits until n more bytes are within the rate. It returns errPaused unless the next step may run.
func (a *autoDefragmenter) pay(ctx context.Context, n, need int64) error {
	if err := cmp.Or(a.pacer.Wait(ctx, n), ctx.Err()); err != nil {
		return err
	}
	if a.whyPaused(need) != "" {
		return errPaused
	}
	return nil
}

// defragmentAll gives each image a pass that needs it. It returns false if a pass was interrupted.
func (a *autoDefragmenter) defragmentAll(ctx context.Context) (complete bool) {
	c := a.c
	a.listed = time.Time{}
	passes, idle, err := a.search(ctx)
	if err != nil && ctx.Err() == nil {
		c.opts.Log.Warn("no search for fragmented images", "device", c.dev.Path, "err", err)
	}
	defer a.status.Store(&idle)
	complete = true
	for _, p := range passes {
		if ctx.Err() != nil || a.whyPaused(passWindow) != "" {
			return false
		}
		err := p.run(ctx)
		switch {
		case errors.Is(err, errPaused) || errors.Is(err, context.Canceled) || ctx.Err() != nil:
			complete = false
			continue
		case err != nil:
			c.opts.Log.Warn("image not defragmented", "device", c.dev.Path, "image", p.Path, "err", err)
		}
		if err != nil || c.fs.Type() != filesystem.XFS {
			a.resting[p.ID] = time.Now().Add(restDelays * a.Delay)
		}
	}
	return complete
}

// search returns the passes that are due: first the interrupted passes, then by the number of extents. It reads only
// inodes. idle is the status for the time after those passes.
func (a *autoDefragmenter) search(ctx context.Context) (due []*defragmentPass, idle DefragmentStatus, err error) {
	files, err := a.c.fs.Walk(".")
	resting := a.resting
	a.resting = map[protocol.ImageID]time.Time{}
	for _, st := range files {
		if time.Now().Before(resting[st.ID]) {
			a.resting[st.ID] = resting[st.ID]
			continue
		}
		if ctx.Err() != nil || st.Used < int64(a.MinExtents)*a.c.fs.BlockSize() || protocol.IsWorkFile(st.Path) {
			continue
		}
		p := &defragmentPass{a: a, Stat: st}
		if isDue, isCold := p.examine(ctx); isDue && isCold {
			idle.Waiting = fmt.Sprintf("%s has so many extents that it is defragmented only while it is mapped", st.Path)
		} else if isDue {
			due = append(due, p)
		}
	}
	slices.SortFunc(due, func(p, q *defragmentPass) int {
		return cmp.Or(cmp.Compare(q.record.next, p.record.next), cmp.Compare(q.Extents, p.Extents))
	})
	return due, idle, err
}

// isCompared reports whether a snapshot of the image may be compared with a later snapshot by the places of its blocks.
// Each block that is unshared or filled would then count as changed. The snapshots in the image's own chain are compared
// by their layers. A snapshot in another chain precedes a revert, and counts only if a backup or a replica builds on it.
func (a *autoDefragmenter) isCompared(ctx context.Context, st protocol.Stat) bool {
	c := a.c
	if time.Since(a.listed) > a.Delay/10 {
		all, err := c.SnapshotEntries(ctx)
		if err != nil {
			return true
		}
		a.listed = time.Now()
		a.compared = map[string]bool{}
		for _, s := range all {
			isBase := protocol.IsBackupSnapshot(s.Name) || protocol.IsReplicaSnapshot(s.Name)
			if chain, _ := c.chains.ChainOf(s.ID); !s.CopyBeforeWrite || isBase && chain != c.tree.IDAt(s.Path) {
				a.compared[s.Path] = true
			}
		}
	}
	return a.compared[st.Path]
}

// passAttribute holds the passRecord of an image. Setting it leaves the modification time alone.
const passAttribute = "trusted.lunar.defrag"

// passRecord describes the last pass over an image. It only saves work: a wrong or missing record harms no data.
type passRecord struct {
	next    int64 // the offset at which to continue; 0 after the end
	extents int   // before the pass until it has ended, then after it
	moved   int64 // bytes
	limited bool  // it could neither unshare nor fill blocks: see isCompared
}

func readPassRecord(f *os.File) (r passRecord) {
	buf := make([]byte, 80)
	n, err := filesystem.GetXattr(f, passAttribute, buf)
	if err == nil {
		_, err = fmt.Sscan(string(buf[:n]), &r.next, &r.extents, &r.moved, &r.limited)
	}
	if err != nil || r.next < 0 || r.next%defragPiece != 0 {
		return passRecord{}
	}
	return r
}

func (r passRecord) write(f *os.File) error {
	return unix.Fsetxattr(int(f.Fd()), passAttribute, fmt.Append(nil, r.next, r.extents, r.moved, r.limited), 0)
}
