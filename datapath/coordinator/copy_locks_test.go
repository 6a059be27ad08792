package coordinator_test

import (
	"bytes"
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

var firstBlock = layout.Range{Len: 4096}

// copiedImage makes an image of 8 MiB with data in its first block. Its first copy, which recalls more, is over.
func (v *volume) copiedImage(t *testing.T, path string, seed byte) *attachedImage {
	o := v.image(t, path, 8*mib)
	o.write(t, pattern(4096, seed), 0)
	must(t, o.copyTo(o, mib, firstBlock))
	return o
}

func (o *attachedImage) hold(t *testing.T, off int64) (release func()) {
	release, err := o.v.HoldRange(o.call, layout.Range{Off: off, Len: 4096})
	must(t, err)
	t.Cleanup(release)
	return release
}

// An ESXi datastore is one image, so what lies between the two ranges belongs to other machines.
func TestCopyWithinAnImageLeavesTheRestAlone(t *testing.T) {
	t.Parallel()
	o := scratch(t, filesystem.XFS).copiedImage(t, "a", 1)
	o.grantedAll(t)
	release := o.hold(t, 4*mib)
	limited, cancel := context.WithTimeout(ctx, 10*shortWait)
	defer cancel()
	must(t, o.v.Copy(limited, o.call, 7*mib, o.call, firstBlock))
	release()
	l := o.layout()
	if l.Bytes(layout.Withheld) != 2*mib || !l.Is(layout.Range{Len: mib}, isWithheld) || o.waits() != 0 {
		t.Errorf("the holder has %v after %v", l.Extents(), o.recalls)
	}
	o.grantedAll(t)
	must(t, o.copyTo(o, 7*mib+8192, layout.Range{Off: 7 * mib, Len: 4096})) // within one region
	if !bytes.Equal(o.read(t, 7*mib+8192, 4096), pattern(4096, 1)) || o.waits() != 0 {
		t.Errorf("not copied, or %d recalls were never ended", o.waits())
	}
}

// A change of the whole image queues while the copy has one of its ranges, and waits for the other.
func TestCopyWithinAnImageQueuesForBothRangesAtOnce(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	o := v.copiedImage(t, "a", 1)
	waiters := v.RangeWaiters(o.call)
	limited, cancel := context.WithTimeout(ctx, 10*shortWait)
	defer cancel()
	for _, busy := range []int64{0, 7 * mib} {
		release, results := o.hold(t, busy), make(chan error, 2)
		go func() { results <- v.Copy(limited, o.call, 7*mib, o.call, firstBlock) }()
		eventually.True(t, "the copy waits", func() bool { return waiters() == 1 })
		go func() { results <- v.Withhold(limited) }()
		eventually.True(t, "the change waits", func() bool { return waiters() == 2 })
		release()
		must(t, <-results, <-results)
	}
}

// Each of the two ranges comes within the limit, but not both.
func TestRemoteCopyHasOneLimitForBothRanges(t *testing.T) {
	t.Parallel()
	const each = coordinator.MaxRemoteWait * 6 / 10
	v := scratch(t, filesystem.XFS)
	a, b := v.copiedImage(t, "a", 1), v.copiedImage(t, "b", 2)
	for i, pair := range [][2]*attachedImage{{a, b}, {b, a}, {a, a}} { // the order of their IDs must not matter
		source, target, at := pair[0], pair[1], int64(4+i)*mib
		releaseSource, releaseTarget := source.hold(t, 0), target.hold(t, at)
		waitersA, waitersB := v.RangeWaiters(a.call), v.RangeWaiters(b.call)
		remote, result := target.call, make(chan error, 1)
		remote.Once = protocol.Once{Node: "n2", Serial: uint64(i + 1)}
		go func() { result <- v.Copy(ctx, remote, at, source.call, firstBlock) }()
		eventually.True(t, "the copy waits", func() bool { return waitersA()+waitersB() > 0 || len(result) > 0 })
		for _, release := range []func(){releaseSource, releaseTarget} {
			time.Sleep(each)
			release()
		}
		err := <-result
		if !errors.Is(err, protocol.ErrUnsent) || !bytes.Equal(target.read(t, at, 4096), make([]byte, 4096)) {
			t.Errorf("copy %d was made after its limit: %v", i, err)
		}
	}
}

// If the other range were granted again before the next try, its recall could make that try late, and so on.
func TestLateCopyDelaysTheGrantsOfBothRanges(t *testing.T) {
	t.Parallel()
	const at = 4 * mib
	v := scratch(t, filesystem.XFS)
	a, b := v.copiedImage(t, "a", 1), v.copiedImage(t, "b", 2)
	var serial uint64
	for _, c := range []struct {
		name         string
		target, slow *attachedImage
		slowAt       int64
	}{{"source within", a, a, 0}, {"target within", a, a, at}, {"source", b, a, 0}, {"target", b, b, at}} {
		a.grantedAll(t)
		b.grantedAll(t)
		var recalled atomic.Pointer[time.Time]
		c.slow.mu.Lock()
		c.slow.onRecall = func(r protocol.Recall) {
			now := time.Now()
			if r.Range.Overlaps(layout.Range{Off: c.slowAt, Len: 1}) && recalled.CompareAndSwap(nil, &now) {
				time.Sleep(coordinator.MaxRemoteWait)
			}
		}
		c.slow.mu.Unlock()
		eventually.True(t, "a try that reaches the slow recall", func() bool {
			serial++
			remote := c.target.call
			remote.Once = protocol.Once{Node: "n2", Serial: serial}
			if err := v.Copy(ctx, remote, at, a.call, firstBlock); !errors.Is(err, protocol.ErrUnsent) {
				t.Fatalf("slow %s: the copy was not late: %v", c.name, err)
			}
			return recalled.Load() != nil
		})
		since := *recalled.Load()
		if !v.GrantDelayedSince(a.call, 0, since) || !v.GrantDelayedSince(c.target.call, at, since) {
			t.Errorf("slow %s: one range may be granted again at once", c.name)
		}
	}
}
