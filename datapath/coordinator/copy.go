package coordinator

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Errors of Copy after which nothing has changed.
var (
	errUnaligned = fmt.Errorf("a range that is not made of whole file system blocks: %w", unix.EINVAL)
	errOverlap   = fmt.Errorf("ranges that overlap: %w", unix.EINVAL)
)

// Copy copies r of the image from to off of the image to by sharing blocks. Both may be the same
// image. It is durable on return. An error that wraps EOPNOTSUPP or EINVAL means that the range
// cannot be shared and nothing has changed.
func (c *Coordinator) Copy(ctx context.Context, to protocol.Call, off int64, from protocol.Call, r layout.Range) (err error) {
	target, err := c.enterImage(to)
	if err != nil {
		return err
	}
	defer c.term.Exit(&err)
	source, err := c.enterImage(from)
	if err != nil {
		return err
	}
	defer c.term.Leave()
	if err := admitCopy(ctx, to, source, target); err != nil {
		return err
	}
	s := rangeCopy{target: target, source: source, r: r, at: layout.Range{Off: off, Len: r.Len}}
	s.remote = to.Once.Node != ""
	if err = s.check(); err == nil && r.Len > 0 {
		err = target.despiteSnapshots(ctx, s.at, s.remote, s.run)
	}
	return target.explain(err, "copy from "+source.name(), off, int(r.Len))
}

// rangeCopy is one call of Copy.
type rangeCopy struct {
	source, target *image
	r              layout.Range // of the source
	at             layout.Range // of the target
	remote         bool         // requested by another node: see maxRemoteWait
}

// check refuses what cannot be shared before anything is recalled for it.
func (s *rangeCopy) check() error {
	c := s.source.c
	switch {
	case c.noReflink.Load():
		return fmt.Errorf("%w: %s cannot share blocks here", ErrUnsupported, c.fs.Type())
	case s.source.view != nil:
		return fmt.Errorf("%w: a copy-before-write snapshot cannot share a range of its blocks", ErrUnsupported)
	case s.source.isMarkedThick() || s.target.isMarkedThick():
		return fmt.Errorf("%w: a thick image keeps its blocks to itself", ErrUnsupported)
	case (s.r.Off|s.at.Off|s.r.Len)&(c.fs.BlockSize()-1) != 0:
		return errUnaligned
	case s.source == s.target && s.r.Overlaps(s.at):
		return errOverlap
	}
	return errors.Join(s.target.checkWritable(), s.source.checkRange(s.r), s.target.checkRange(s.at))
}

// run holds both ranges exclusively during the copy. It acquires images in the order of their IDs
// to avoid deadlock.
func (s *rangeCopy) run(ctx context.Context) error {
	wait := waitOf(ctx).shortenedFor(s.remote)
	sourceDone, sourceErr := s.source.fork.prepareSharing(ctx)
	defer sourceDone()
	targetDone, targetErr := s.target.fork.prepareSharing(ctx)
	defer targetDone()
	if err := errors.Join(sourceErr, targetErr); err != nil {
		return err
	}
	if err := errors.Join(s.target.preserveAhead(ctx, s.at), s.source.completeRange(s.r)); err != nil {
		return err
	}
	if s.source != s.target {
		s.source.c.multiImageMu.RLock()
		defer s.source.c.multiImageMu.RUnlock()
	}
	if wait.over() {
		return errWriteWaited
	}
	if s.source == s.target {
		return s.runWithin(ctx, wait)
	}
	first, second := imageRange{s.source, s.r}, imageRange{s.target, s.at}
	if first.im.id > second.im.id {
		first, second = second, first
	}
	return s.runBetween(ctx, wait, first, second)
}

// runWithin copies within one image. It locks the two ranges, and nothing between them.
func (s *rangeCopy) runWithin(ctx context.Context, wait changeWait) error {
	im := s.target
	target := lockedRange{im, wait, &protocol.Op{Range: s.at}}
	source := lockedRange{im, wait, &protocol.Op{Range: s.r}}
	if err := errors.Join(im.prepareChange(ctx, target.op), im.prepareChange(ctx, source.op)); err != nil {
		return err
	}
	if err := im.places.acquireBothInTime(ctx, &target, &source); err != nil {
		return s.delayGrantsIfLate(err)
	}
	return s.runLocked(ctx, target, source)
}

// runBetween copies between two images. It locks both ranges before it recalls either, so that the next try can take
// both locks over if the second comes late.
func (s *rangeCopy) runBetween(ctx context.Context, wait changeWait, first, second imageRange) error {
	firstWait, secondWait := wait, wait // maxRemoteWait bounds the whole copy
	firstOp, err := first.im.lockInTime(ctx, &firstWait, &protocol.Op{Range: first.r})
	if err != nil {
		return s.delayGrantsIfLate(err)
	}
	secondOp, err := second.im.lockInTime(ctx, &secondWait, &protocol.Op{Range: second.r})
	if errors.Is(err, errWriteWaited) && !secondWait.abandoned() {
		first.im.places.keep(firstOp)
		return s.delayGrantsIfLate(err)
	}
	if err != nil {
		first.im.locks.release(firstOp)
		return err
	}
	target, source := lockedRange{first.im, firstWait, firstOp}, lockedRange{second.im, secondWait, secondOp}
	if target.im != s.target {
		target, source = source, target
	}
	return s.runLocked(ctx, target, source)
}

// runLocked recalls both ranges, copies, and releases them.
//
// It recalls the target first. Until that recall, this node's hosts write to the target directly. A copy that waited
// for the source's slow I/O could otherwise outlast its deadline, and replace what a host has written after giving it
// up.
func (s *rangeCopy) runLocked(ctx context.Context, target, source lockedRange) error {
	reached := false
	err := target.im.runChange(ctx, target.op, func() (effect.Kind, error) {
		if target.wait.overAfterRecall() {
			return effect.None, s.delayGrantsIfLate(errWriteWaited)
		}
		reached = true
		did := effect.None // a late try needs no commit
		err := source.im.runChange(ctx, source.op, func() (effect.Kind, error) {
			if source.wait.overAfterRecall() {
				return effect.None, s.delayGrantsIfLate(errWriteWaited)
			}
			did = effect.Remapped
			return s.clone(ctx)
		})
		return did, err
	})
	if !reached {
		source.im.locks.release(source.op)
	}
	return err
}

// delayGrantsIfLate returns err. After a late try it keeps both ranges from being granted for settleTime. Otherwise one
// range could be granted again while the other is recalled, and every try would be late.
func (s *rangeCopy) delayGrantsIfLate(err error) error {
	if errors.Is(err, errWriteWaited) {
		s.target.remote.recordAllocation(s.at)
		s.source.remote.recordAllocation(s.r)
	}
	return err
}

// lockedRange is what lockInTime has returned for an image.
type lockedRange struct {
	im   *image
	wait changeWait
	op   *protocol.Op
}

// imageRange is a range of an image.
type imageRange struct {
	im *image
	r  layout.Range
}

// clone makes the target share the source's blocks.
func (s *rangeCopy) clone(ctx context.Context) (effect.Kind, error) {
	if err := errors.Join(s.source.c.fs.RecordReflinkFlag(s.source.file), s.target.c.fs.RecordReflinkFlag(s.target.file)); err != nil {
		return effect.None, err
	}
	if err := s.target.saver.saveData(ctx, s.at, true); err != nil {
		return effect.None, err
	}
	if err := s.target.preserveForWrite(s.at); err != nil {
		return effect.None, err
	}
	source, target := s.source.fd(), s.target.fd()
	_ = unix.Fadvise(source, s.r.Off, s.r.Len, unix.FADV_DONTNEED)
	_ = unix.Fadvise(target, s.at.Off, s.at.Len, unix.FADV_DONTNEED)
	err := s.target.giveUp(s.at, func() error { return filesystem.CloneRange(target, s.at.Off, source, s.r) })
	if errors.Is(err, unix.EOPNOTSUPP) {
		s.source.c.noReflink.Store(true)
		return effect.None, fmt.Errorf("%w: %s cannot share blocks here", ErrUnsupported, s.source.c.fs.Type())
	}
	return effect.Remapped, err
}
