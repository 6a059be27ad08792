package coordinator

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// XFS clones a file with one transaction per extent and locks it throughout, which takes seconds if
// it is fragmented. So an image is held only to mark its layout as shared. From that instant every
// write needs the coordinator, which clones the range first (CloneBeforeChange). The rest is cloned
// in short steps, while I/O and changes of the namespace continue.

const (
	cloneStep  = 256              // extents that are cloned under one lock of the file
	clonePause = time.Millisecond // between steps, for the I/O that waits for that lock
)

// liveClone makes a file equal to another as that was at one instant. Both files stay open until
// the clone has ended.
type liveClone struct {
	c              *Coordinator
	source, target *os.File
	from, into     protocol.ImageID // of source and target
	warm           atomic.Bool      // the kernel has the extent maps of both

	mu     *sourceLock // the source's, set by cloneRegistry.add; guards the fields below
	left   protocol.Uncloned
	pledge *clonePledge // nil unless a successor could finish the clone
	ended  bool
	err    error // why it has ended early, unless it was stopped
}

// newClone prepares a clone into the empty file target. The caller calls start and then stop.
func (c *Coordinator) newClone(source, target *os.File) (*liveClone, error) {
	from, fromErr := filesystem.StatAt(int(source.Fd()), "", "")
	into, intoErr := filesystem.StatAt(int(target.Fd()), "", "")
	k := &liveClone{c: c, source: source, target: target, from: from.ID, into: into.ID, mu: new(sourceLock)}
	return k, errors.Join(fromErr, intoErr, c.fs.RecordReflinkFlag(source), c.fs.RecordReflinkFlag(target))
}

// start sets the clone's instant. The source must not change meanwhile. A partial last page is
// cloned at once, since XFS refuses that after the source has grown.
func (k *liveClone) start() error {
	st, err := filesystem.StatAt(int(k.source.Fd()), "", "")
	if err != nil {
		return err
	}
	if err := errors.Join(k.cover(st.Size), k.target.Truncate(st.Size)); err != nil {
		return err
	}
	_ = unix.Fadvise(int(k.source.Fd()), 0, 0, unix.FADV_DONTNEED)
	if n := st.Size % k.c.fs.PageSize(); n > 0 {
		if err := k.share(layout.Range{Off: st.Size - n, Len: n}); err != nil {
			return err
		}
	}
	k.c.clones.add(k)
	return nil
}

// cover leaves all whole pages of a file of that size to be cloned.
func (k *liveClone) cover(size int64) (err error) {
	page := k.c.fs.PageSize()
	if k.left, err = protocol.NewUncloned(size - size%page); err == nil && k.pledge != nil {
		k.pledge.bare, err = protocol.NewUncloned(layout.Range{Len: size}.Align(page).Len)
	}
	return err
}

// finish clones all that is left, and may run on several goroutines. It returns nil also for a clone
// that was stopped.
func (k *liveClone) finish(ctx context.Context) error {
	k.c.fs.CrashPoint("cloning")
	return k.inSteps(func(budget int) (more bool, err error) {
		if k.ended {
			return false, k.err
		}
		if err := k.c.term.CheckActive(ctx); err != nil {
			return false, err
		}
		if more, err = k.stepApart(protocol.Everywhere, budget); !more && err == nil && k.pledge != nil {
			more, err = k.pledge.redeem(k, budget)
		}
		if !more && err == nil {
			k.end(nil)
		}
		return more, errors.Join(k.excuse(err), k.err)
	})
}

// inSteps calls step under mu while it reports more work, with a budget of extents. The first step
// runs at once. Later ones take turns with those of the source's other clones, each after a pause.
func (k *liveClone) inSteps(step func(budget int) (more bool, err error)) error {
	stepper := newCloneStepper()
	once := func() (bool, error) {
		k.mu.Lock()
		defer k.mu.Unlock()
		defer func(began time.Time) { stepper.record(time.Since(began)) }(time.Now())
		return step(stepper.budget())
	}
	more, err := once()
	for more && err == nil {
		if k.c.term.Ctx.Err() != nil {
			return term.ErrEnded
		}
		k.c.vol.Steps.Count(k.from, k.into)
		k.mu.turn.Lock()
		time.Sleep(clonePause)
		more, err = once()
		k.mu.turn.Unlock()
	}
	return err
}

// stop ends the use of both files, whether the clone is complete or not.
func (k *liveClone) stop() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.end(nil)
}

// end lets the source change freely. The caller holds mu.
func (k *liveClone) end(cause error) {
	if !k.ended {
		k.ended, k.err, k.left, k.pledge = true, cause, protocol.Uncloned{}, nil
		k.c.clones.remove(k)
	}
}

// excuse fails the clone instead of the change that met err, and returns nil. If the clone must not
// fail, it returns err. The caller holds mu.
func (k *liveClone) excuse(err error) error {
	if err == nil || k.pledge != nil && !k.pledge.revoke(k) {
		return err
	}
	k.end(err)
	return nil
}

// preserve is one step towards a change of r. filling means that the change may put data into holes.
// The caller holds mu.
func (k *liveClone) preserve(r layout.Range, filling bool, budget int) (more bool, err error) {
	r = r.Align(k.c.fs.PageSize())
	k.c.fs.Allocate(func() {
		if more, err = k.step(r, budget); !more && err == nil && filling && k.pledge != nil {
			err = k.pledge.markHoles(k, r)
		}
	})
	// Not within Allocate: releasing the source locks its chain, whose cleanup may hold that lock and wait for the reserve.
	return more, k.excuse(err)
}

// step clones about budget extents of r and reports whether more are left. The caller holds mu.
func (k *liveClone) step(r layout.Range, budget int) (more bool, err error) {
	for {
		run, ok := k.left.First(r)
		if !ok || budget <= 0 {
			return ok, nil
		}
		n, err := k.cloneFront(run, budget)
		if err != nil {
			return false, filesystem.AsReadError(err) // it may concern this file alone
		}
		budget -= max(1, n)
	}
}

// stepApart is step for a caller outside of Mount.Allocate.
func (k *liveClone) stepApart(r layout.Range, budget int) (more bool, err error) {
	k.c.fs.Allocate(func() { more, err = k.step(r, budget) })
	return more, err
}

// cloneFront clones up to limit extents at the start of run, and returns their number.
func (k *liveClone) cloneFront(run layout.Range, limit int) (int, error) {
	if n, err := k.pledge.skipInherited(k, run, limit); n > 0 || err != nil {
		return n, err
	}
	extents, front, err := filesystem.FirstExtents(k.source, run, limit)
	if err != nil {
		return 0, err
	}
	data := slices.DeleteFunc(slices.Clone(extents), func(e layout.Extent) bool { return e.State.Zero() })
	var shared layout.Range
	if n := len(data); n > 0 { // the source may have been cut off in the hole that follows
		shared = front.Intersect(layout.Range{Len: data[n-1].End()})
		if err := k.share(shared); err != nil {
			return 0, err
		}
	}
	// The kernel finds the holes within a shared range by itself. Only the rest is skipped on FIEMAP's word.
	skipped := max(front.Off, shared.End())
	if err := k.c.fs.ConfirmZeroes(k.source, layout.Range{Off: skipped, Len: front.End() - skipped}); err != nil {
		return 0, err
	}
	k.left.Remove(front)
	k.pledge.recordCloned(front, data)
	return len(extents), nil
}

func (k *liveClone) share(r layout.Range) error {
	return k.c.fs.CloneOver(k.target, k.source, r)
}

// cloneFile makes the empty target of BuildFile a clone of source, which may be open as an image. The caller
// holds NamesMu, which is released meanwhile. The work goes on if the caller has given up,
// whose retry then finds the result, but not beyond the term.
func (c *Coordinator) cloneFile(ctx context.Context, source, target *os.File) error {
	k, err := c.newClone(source, target)
	if err = errors.Join(err, c.fs.ProbeReflink()); err != nil {
		return err
	}
	defer k.stop()
	if many, _ := c.fs.HasManyExtents(source); many {
		c.vol.Tree.Stage(target)
	}
	if im := c.images.find(k.from); im != nil && !im.readOnly {
		start := func() (effect.Kind, error) { return effect.Shared, k.start() }
		err = c.besideNamespace(ctx, im, func() error { return im.change(ctx, protocol.Everywhere, start) })
	} else {
		err = k.start()
	}
	if err == nil {
		protocol.ReportLongWork(ctx)
		err = c.vol.WithoutNames(func() error { return k.finishWhenWarm(c.term.Ctx) })
	}
	return err
}
