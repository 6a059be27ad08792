package defrag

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

	"lunar/datapath/coordinator/internal/cleanup"
	"lunar/datapath/coordinator/internal/departure"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
	"lunar/internal/pace"
)

// One goroutine defragments the volume's images in the background, one image at a time. This file chooses the image and
// the time, pass.go works on the image, and plan.go chooses its ranges.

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

	// Multiples of AutoDefragment.Delay; by default a day and a week.
	backoffDelays = 144  // after an error, and always on ext4, whose inodes have no count of extents
	retryDelays   = 1008 // after a pass that has left shared blocks, or has found no contiguous space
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
	Rate  int64  // bytes per second
	Pause string // why it must not run; "" lets it run
}

func (o AutoDefragment) withDefaults() AutoDefragment {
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
func (a *Defragmenter) DefragmentStatus() DefragmentStatus {
	if s := a.status.Load(); s != nil {
		return *s
	}
	return DefragmentStatus{}
}

// errPaused interrupts a pass, which continues later from its record.
var errPaused = errors.New("defragmentation is paused")

// Defragmenter defragments the images of a volume. Its goroutine owns the fields from pacer on.
type Defragmenter struct {
	AutoDefragment
	vol        *mounted.Volume
	fs         *filesystem.Mount
	term       *term.Term
	maps       *extentmap.Reader
	clones     *reflink.Registry
	sharing    *cleanup.Sharing
	departures *departure.Table
	host       Host

	status atomic.Pointer[DefragmentStatus] // for any goroutine
	open   *openPass                        // guarded by NamesMu; nil unless a pass has its image open

	pacer     *pace.Pacer
	notBefore time.Time
	stopped   imageBackoff                      // of all images
	due       []*Pass                           // they keep their progress through pauses
	backoffs  map[protocol.ImageID]imageBackoff // of the images that exist
	leftAlone string                            // why an image that needs a pass gets none
	compared  map[string]bool                   // see isCompared
	listedAt  time.Time                         // when compared was filled
}

// New returns the Defragmenter of a volume. It works only on request until Start.
func New(
	vol *mounted.Volume, maps *extentmap.Reader, clones *reflink.Registry, sharing *cleanup.Sharing,
	departures *departure.Table, host Host,
) *Defragmenter {
	return &Defragmenter{vol: vol, fs: vol.FS, term: vol.Term, maps: maps, clones: clones, sharing: sharing,
		departures: departures, host: host}
}

// imageBackoff is a pause after an error or a pass.
type imageBackoff struct {
	until time.Time
	why   string // may be empty
}

// Configure replaces the options. No pass may be running.
func (a *Defragmenter) Configure(o AutoDefragment) {
	a.AutoDefragment = o.withDefaults()
	a.pacer = pace.New(0)
	a.listedAt = time.Time{}
	a.backoffs = map[protocol.ImageID]imageBackoff{}
}

// Start starts background defragmentation, unless o has no Policy.
func (a *Defragmenter) Start(o AutoDefragment) {
	if o.Policy == nil {
		return
	}
	a.Configure(o)
	a.notBefore = time.Now().Add(a.Delay)
	a.term.Go(func() { a.run(a.term.Ctx) })
}

func (a *Defragmenter) run(ctx context.Context) {
	var nextSearch time.Time
	for {
		if why := a.whyPaused(a.window()); why != "" {
			a.status.Store(&DefragmentStatus{Waiting: why})
		} else {
			if time.Now().After(nextSearch) {
				a.search(ctx)
				nextSearch = time.Now().Add(a.Delay)
			}
			a.due = slices.DeleteFunc(a.due, func(p *Pass) bool { return a.try(ctx, p) })
			a.reportIdle()
		}
		if clock.Sleep(ctx, min(a.Delay, defragmentPoll)) != nil {
			return
		}
	}
}

// window returns how many bytes a pass allocates at a time. That is a multiple of a piece, and less on a small volume.
func (a *Defragmenter) window() int64 {
	const share = 32
	return min(maxPassWindow, max(1, a.fs.Size()/share/defragPiece)*defragPiece)
}

// whyPaused returns "" if a step may run that allocates up to need bytes.
func (a *Defragmenter) whyPaused(need int64) string {
	policy := a.Policy()
	a.pacer.SetRate(policy.Rate)
	switch {
	case policy.Pause != "":
		return policy.Pause
	case time.Now().Before(a.notBefore) || !a.term.BarrierPassed():
		return "the coordinator has started recently"
	case time.Now().Before(a.stopped.until):
		return a.stopped.why
	case a.term.ArrayDown():
		return "no node reaches the disk"
	case a.host.IsWithheld():
		return "the volume is held"
	case !a.maps.Admits(true):
		return "the volume is moving to another node"
	}
	if size, free, err := a.fs.Space(); err != nil || free-need < size/100*DefragmentHeadroom {
		return fmt.Sprintf("it leaves %d %% of the volume free", DefragmentHeadroom)
	}
	return ""
}

// pay waits until n more bytes are within the rate. It returns errPaused unless the next step may run.
func (a *Defragmenter) pay(ctx context.Context, n, need int64) error {
	if err := cmp.Or(a.pacer.Wait(ctx, n), ctx.Err()); err != nil {
		return err
	}
	if a.whyPaused(need) != "" {
		return errPaused
	}
	return nil
}

// try runs a pass, and reports whether it has ended. A pass that was interrupted is tried again.
func (a *Defragmenter) try(ctx context.Context, p *Pass) (ended bool) {
	if ctx.Err() != nil || a.whyPaused(a.window()) != "" {
		return false
	}
	err := p.Run(ctx)
	pause := imageBackoff{until: time.Now().Add(backoffDelays * a.Delay)}
	switch {
	case errors.Is(err, errPaused) || errors.Is(err, context.Canceled) || ctx.Err() != nil:
		return a.vol.Tree.IDAt(p.Path) != p.ID
	case errors.Is(err, context.DeadlineExceeded):
		pause = imageBackoff{time.Now().Add(a.Delay), "the I/O of " + p.Path + " is slow"}
	case err != nil:
		a.vol.Log.Warn("image not defragmented", "device", a.vol.Dev.Path, "image", p.Path, "err", err)
		pause.why = fmt.Sprintf("%s has failed: %v", p.Path, err)
		if errors.Is(err, unix.ENOSPC) && a.whyPaused(0) == "" { // the file system has room
			a.stopped = imageBackoff{pause.until, "the disk had no space for a write; the next try is a day later"}
		} else if errors.Is(err, unix.EUCLEAN) || errors.Is(err, unix.EBADMSG) {
			a.stopped = imageBackoff{time.Now().Add(retryDelays * a.Delay), "the file system is damaged"}
		}
	case a.fs.Type() == filesystem.XFS:
		return true
	}
	a.backoffs[p.ID] = pause
	a.leftAlone = cmp.Or(pause.why, a.leftAlone)
	return true
}

func (a *Defragmenter) reportIdle() {
	why := a.leftAlone
	if len(a.due) > 0 {
		why = cmp.Or(a.whyPaused(a.window()), "another operation uses "+a.due[0].Path)
	}
	a.status.Store(&DefragmentStatus{Waiting: why})
}

// search fills due: first with the unfinished passes, then by the number of extents. It reads only inodes.
func (a *Defragmenter) search(ctx context.Context) {
	files, err := a.fs.WalkUntil(".", ctx.Done())
	if err != nil && ctx.Err() == nil {
		a.vol.Log.Warn("not all images were searched for fragmentation", "device", a.vol.Dev.Path, "err", err)
	}
	queued := map[protocol.ImageID]bool{}
	for _, p := range a.due {
		queued[p.ID] = true
	}
	backoffs := a.backoffs
	a.backoffs = map[protocol.ImageID]imageBackoff{}
	a.leftAlone = ""
	for _, st := range files {
		if pause := backoffs[st.ID]; time.Now().Before(pause.until) {
			a.backoffs[st.ID] = pause
			a.leftAlone = cmp.Or(a.leftAlone, pause.why)
			continue
		}
		small := st.Used < int64(a.MinExtents)*a.fs.BlockSize()
		if ctx.Err() != nil || small || queued[st.ID] || protocol.IsWorkFile(st.Path) {
			continue
		}
		p := a.NewPass(st)
		isDue, obstacle := p.Examine(ctx)
		if isDue {
			queued[st.ID] = true
			a.due = append(a.due, p)
		}
		a.leftAlone = cmp.Or(a.leftAlone, obstacle)
	}
	slices.SortFunc(a.due, func(p, q *Pass) int {
		return cmp.Or(cmp.Compare(q.record.next, p.record.next), cmp.Compare(q.Extents, p.Extents))
	})
}

// isCompared reports whether a snapshot of the image may be compared with a later snapshot by the places of its blocks.
// Each block that is unshared or filled would then count as changed. The snapshots in the image's own chain are compared
// by their layers. A snapshot in another chain precedes a revert, and counts only if a backup or a replica builds on it.
func (a *Defragmenter) isCompared(ctx context.Context, st protocol.Stat) bool {
	if time.Since(a.listedAt) > a.Delay/10 {
		all, err := a.host.SnapshotEntries(ctx)
		if err != nil {
			return true
		}
		a.listedAt = time.Now()
		a.compared = map[string]bool{}
		for _, s := range all {
			isBase := protocol.OwnerOf(s.Name).Base
			chain, _ := a.vol.Chains.ChainOf(s.ID)
			if !s.CopyBeforeWrite || isBase && chain != a.vol.Tree.IDAt(s.Path) {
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
	retry   int64 // when to look again at what it has left, in seconds since 1970; 0 for never
}

func readPassRecord(f *os.File) (r passRecord) {
	buf := make([]byte, 80)
	n, err := filesystem.GetXattr(f, passAttribute, buf)
	if err == nil {
		_, err = fmt.Sscan(string(buf[:n]), &r.next, &r.extents, &r.moved, &r.limited, &r.retry)
	}
	if err != nil || r.next < 0 || r.next%defragPiece != 0 {
		return passRecord{}
	}
	return r
}

func (r passRecord) write(a *Defragmenter, id protocol.ImageID, f *os.File) error {
	value := fmt.Append(nil, r.next, r.extents, r.moved, r.limited, r.retry)
	set := func() error { return unix.Fsetxattr(int(f.Fd()), passAttribute, value, 0) }
	return filesystem.AsReadError(a.vol.Unsealed(id, set)) // it may concern one sector
}
