package coordinator

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// CompareAndWrite writes data at off if the present content equals expect, atomically against every
// other operation on any node. miscompare is the first byte that differs, or -1.
//
// Once: a call that call.Once names is executed once in a term, and a retry gets the same result.
// It returns protocol.ErrOutcome if the result is unknown: the write failed or was cut off by the
// end of the term, or the retry has no name.
//
// Atomic: afterwards only the coordinator accesses the range, until it has been idle for
// Options.Quiet.
func (c *Coordinator) CompareAndWrite(
	ctx context.Context, call protocol.Call, expect, data []byte, off int64, fua bool,
) (miscompare int, err error) {
	t, again, err := c.term.BeginCAS(ctx, call)
	switch {
	case err != nil:
		return -1, fmt.Errorf("compare and write: %w", err)
	case again:
		return t.Miscompare, t.Err
	}
	t.Miscompare, t.Err = c.compareAndWrite(ctx, t, call, expect, data, off, fua)
	// the blocks may hold all or part of the data
	if t.Decided && t.Err != nil && (t.Partial || !errors.Is(t.Err, ErrNoSpace)) {
		t.Err = fmt.Errorf("%w: %s", protocol.ErrOutcome, t.Err.Error())
	}
	t.Finish()
	return t.Miscompare, t.Err
}

func (c *Coordinator) compareAndWrite(
	ctx context.Context, t *term.CASResult, call protocol.Call, expect, data []byte, off int64, fua bool,
) (miscompare int, err error) {
	im, err := c.enterIO(ctx, call)
	if err != nil {
		return -1, err
	}
	defer c.term.Exit(&err)
	r := layout.Range{Off: off, Len: int64(len(data))}
	if err = errors.Join(im.checkWritable(), im.checkRange(r)); err == nil && len(expect) != len(data) {
		err = fmt.Errorf("%w: compare %d bytes, write %d", ErrSize, len(expect), len(data))
	}
	if err != nil {
		return -1, im.explain(err, "compare and write", off, len(data))
	}
	miscompare = -1
	remote := call.Once.Node != ""
	err = im.despiteSnapshots(ctx, r, remote, func(ctx context.Context) error {
		if t.Partial { // the earlier try has changed what would be compared
			return errPartlyWritten
		}
		t.Decided = false
		wait := waitOf(ctx).shortenedFor(remote)
		if err := im.forgetting.describeForgotten(ctx, wait, r); err != nil {
			return err
		}
		around, held := im.pageRange(r), im.pageRange(im.rangeToHold(r))
		return im.runInTime(ctx, wait, &protocol.Op{Range: held}, func() (effect.Kind, error) {
			at, did, err := im.compareAndWrite(t, expect, data, r, held, fua)
			miscompare = at
			im.kept.keep(around)
			return did, err
		})
	})
	if r, many := im.kept.idleRange(time.Time{}); many {
		im.kept.releaseRange(r, time.Time{})
	}
	return miscompare, im.explain(err, "compare and write", off, len(data))
}

func (im *image) compareAndWrite(
	t *term.CASResult, expect, data []byte, r, held layout.Range, fua bool,
) (int, effect.Kind, error) {
	present := filesystem.AlignedBuffer(len(expect))
	if err := im.pread(present, r.Off); err != nil {
		return -1, effect.None, err
	}
	t.Decided = true
	if at := firstDifference(present, expect); at >= 0 {
		return at, effect.None, nil
	}
	did, err := im.writeExclusive(data, r, held, fua)
	t.Partial = errors.Is(err, errPartlyWritten)
	return -1, did, err
}

// firstDifference returns the index of the first byte that differs, or -1.
func firstDifference(present, expect []byte) int {
	if bytes.Equal(present, expect) {
		return -1
	}
	for i := range present {
		if present[i] != expect[i] {
			return i
		}
	}
	return -1
}

// keptRanges withholds the ranges of an image that COMPARE AND WRITE has used.
type keptRanges struct {
	im        *image
	releasing bool // releaseIdleRanges is running; guarded by image.mu
}

// keep withholds r from the holders until it is idle. The caller has r exclusively.
func (kr *keptRanges) keep(r layout.Range) {
	kr.im.mu.Lock()
	defer kr.im.mu.Unlock()
	kr.im.table.Keep(r, time.Now())
	if !kr.releasing {
		kr.releasing = true
		kr.im.c.term.Go(kr.releaseIdleRanges)
	}
}

// releaseIdleRanges releases kept ranges as they become idle, and returns after the last. It also
// ends with the image or the term, after which no range can be released.
func (kr *keptRanges) releaseIdleRanges() {
	for quiet := kr.im.c.opts.Quiet; ; {
		kr.im.mu.Lock()
		used, some := kr.im.table.OldestUse()
		kr.releasing = some && !kr.im.closed && kr.im.c.term.Ctx.Err() == nil
		on := kr.releasing
		kr.im.mu.Unlock()
		if !on {
			return
		}
		_ = clock.Sleep(kr.im.c.term.Ctx, time.Until(used.Add(quiet)))
		before := time.Now().Add(-quiet)
		for r, ok := kr.idleRange(before); ok; r, ok = kr.idleRange(before) {
			if !kr.releaseRange(r, before) {
				break
			}
		}
	}
}

func (kr *keptRanges) idleRange(before time.Time) (layout.Range, bool) {
	kr.im.mu.Lock()
	defer kr.im.mu.Unlock()
	return kr.im.table.IdleRange(before)
}

// releaseRange grants r again, unless its last use is later than before.
func (kr *keptRanges) releaseRange(r layout.Range, before time.Time) (ok bool) {
	_ = kr.im.locks.withShared(kr.im.c.term.Ctx, r, func() error {
		kr.im.mu.Lock()
		defer kr.im.mu.Unlock()
		if ok = kr.im.table.Release(r, before); ok {
			kr.im.grantLocal(r)
		}
		return nil
	})
	return ok
}
