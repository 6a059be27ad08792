package reflink

import (
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// The pace of a clone.
const (
	StepExtents = 256              // extents that are cloned under one lock of the file
	clonePause  = time.Millisecond // between steps, for the I/O that waits for that lock
)

// Clone makes a file equal to another as that was at one instant. Both files stay open until
// the clone has ended.
type Clone struct {
	reg            *Registry
	Source, Target *os.File
	From, Into     protocol.ImageID // of Source and Target
	warm           atomic.Bool      // the kernel has the extent maps of both

	mu     *sourceLock // the source's, set by Registry.Add; guards the fields below
	left   protocol.Uncloned
	pledge *clonePledge // nil unless a successor could finish the clone
	ended  bool
	err    error // why it has ended early, unless it was stopped
}

// New prepares a clone into the empty file target. The caller calls Start and then Stop.
func (reg *Registry) New(source, target *os.File) (*Clone, error) {
	from, fromErr := filesystem.StatAt(int(source.Fd()), "", "")
	into, intoErr := filesystem.StatAt(int(target.Fd()), "", "")
	k := &Clone{reg: reg, Source: source, Target: target, From: from.ID, Into: into.ID, mu: new(sourceLock)}
	return k, errors.Join(fromErr, intoErr, reg.fs.RecordReflinkFlag(source), reg.fs.RecordReflinkFlag(target))
}

// Start sets the clone's instant. The source must not change meanwhile. A partial last page is
// cloned at once, since XFS refuses that after the source has grown.
func (k *Clone) Start() error {
	st, err := filesystem.StatAt(int(k.Source.Fd()), "", "")
	if err != nil {
		return err
	}
	if err := errors.Join(k.cover(st.Size), k.Target.Truncate(st.Size)); err != nil {
		return err
	}
	_ = unix.Fadvise(int(k.Source.Fd()), 0, 0, unix.FADV_DONTNEED)
	if n := st.Size % k.reg.fs.PageSize(); n > 0 {
		if err := k.share(layout.Range{Off: st.Size - n, Len: n}); err != nil {
			return err
		}
	}
	k.reg.Add(k)
	return nil
}

// cover leaves all whole pages of a file of that size to be cloned.
func (k *Clone) cover(size int64) (err error) {
	page := k.reg.fs.PageSize()
	if k.left, err = protocol.NewUncloned(size - size%page); err == nil && k.pledge != nil {
		k.pledge.bare, err = protocol.NewUncloned(layout.Range{Len: size}.Align(page).Len)
	}
	return err
}

// Finish clones all that is left, and may run on several goroutines. It returns nil also for a clone
// that was stopped.
func (k *Clone) Finish(ctx context.Context) error {
	k.reg.fs.CrashPoint("cloning")
	return k.inSteps(func(budget int) (more bool, err error) {
		if k.ended {
			return false, k.err
		}
		if err := k.reg.term.CheckActive(ctx); err != nil {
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
func (k *Clone) inSteps(step func(budget int) (more bool, err error)) error {
	stepper := newCloneStepper()
	once := func() (bool, error) {
		k.mu.Lock()
		defer k.mu.Unlock()
		defer func(began time.Time) { stepper.record(time.Since(began)) }(time.Now())
		return step(stepper.budget())
	}
	more, err := once()
	for more && err == nil {
		if k.reg.term.Ctx.Err() != nil {
			return term.ErrEnded
		}
		k.reg.vol.Steps.Count(k.From, k.Into)
		k.mu.turn.Lock()
		time.Sleep(clonePause)
		more, err = once()
		k.mu.turn.Unlock()
	}
	return err
}

// Stop ends the use of both files, whether the clone is complete or not.
func (k *Clone) Stop() { k.Abort(nil) }

// Abort is Stop, after which Finish returns cause.
func (k *Clone) Abort(cause error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.end(cause)
}

// end lets the source change freely. The caller holds mu.
func (k *Clone) end(cause error) {
	if !k.ended {
		k.ended, k.err, k.left, k.pledge = true, cause, protocol.Uncloned{}, nil
		k.reg.remove(k)
	}
}

// excuse fails the clone instead of the change that met err, and returns nil. If the clone must not
// fail, it returns err. The caller holds mu.
func (k *Clone) excuse(err error) error {
	if err == nil || k.pledge != nil && !k.pledge.revoke(k) {
		return err
	}
	k.end(err)
	return nil
}

// preserve is one step towards a change of r. filling means that the change may put data into holes.
// The caller holds mu.
func (k *Clone) preserve(r layout.Range, filling bool, budget int) (more bool, err error) {
	r = r.Align(k.reg.fs.PageSize())
	k.reg.fs.Allocate(func() {
		if more, err = k.step(r, budget); !more && err == nil && filling && k.pledge != nil {
			err = k.pledge.markHoles(k, r)
		}
	})
	// Not within Allocate: releasing the source locks its chain, whose cleanup may hold that lock and wait for the reserve.
	return more, k.excuse(err)
}

// step clones about budget extents of r and reports whether more are left. The caller holds mu.
func (k *Clone) step(r layout.Range, budget int) (more bool, err error) {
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
func (k *Clone) stepApart(r layout.Range, budget int) (more bool, err error) {
	k.reg.fs.Allocate(func() { more, err = k.step(r, budget) })
	return more, err
}

// cloneFront clones up to limit extents at the start of run, and returns their number.
func (k *Clone) cloneFront(run layout.Range, limit int) (int, error) {
	if n, err := k.pledge.skipInherited(k, run, limit); n > 0 || err != nil {
		return n, err
	}
	extents, front, err := filesystem.FirstExtents(k.Source, run, limit)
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
	if err := k.reg.fs.ConfirmZeroes(k.Source, layout.Range{Off: skipped, Len: front.End() - skipped}); err != nil {
		return 0, err
	}
	k.left.Remove(front)
	k.pledge.recordCloned(front, data)
	return len(extents), nil
}

func (k *Clone) share(r layout.Range) error {
	return k.reg.fs.CloneOver(k.Target, k.Source, r)
}

// Close stops a snapshot's clone and closes its files. It may be repeated.
func (k *Clone) Close() {
	k.Stop()
	_, _ = k.Source.Close(), k.Target.Close()
}

// HasMaps reports whether the kernel has the extent maps of both files, and does not wait for them.
func (k *Clone) HasMaps() bool {
	return k.warm.Load() || k.reg.maps.Has(k.Source) && k.reg.maps.Has(k.Target)
}

// AwaitMaps must precede the steps of a clone whose source may be closed. The caller holds no lock.
func (k *Clone) AwaitMaps(ctx context.Context) error {
	if k.warm.Load() {
		return nil
	}
	err := cmp.Or(k.reg.maps.AwaitAll(ctx, nil, k.Source, k.Target)...)
	if err == nil {
		k.warm.Store(true)
	}
	return err
}

// FinishWhenWarm is AwaitMaps and Finish.
func (k *Clone) FinishWhenWarm(ctx context.Context) error {
	if err := k.AwaitMaps(ctx); err != nil {
		return err
	}
	return k.Finish(ctx)
}

// CompleteFront clones about budget extents of r, and returns the start of r that is readable in the target then.
func (k *Clone) CompleteFront(r layout.Range, budget int) (front layout.Range, err error) {
	pages, front := r.Align(k.reg.fs.PageSize()), r
	k.mu.Lock()
	_, err = k.stepApart(pages, budget)
	if rest, more := k.left.First(pages); more {
		front.Len = max(0, rest.Off-r.Off)
	}
	err = errors.Join(err, k.err)
	k.mu.Unlock()
	if front != r {
		time.Sleep(clonePause)
	}
	return front, err
}

// MaxFlagExtents bounds the extents of an open image whose reflink flag is cleared. XFS holds all
// I/O to the file while it examines them.
const MaxFlagExtents = 32 << 10
