package coordinator_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// drainingHolder answers every recall by saying that its I/O is still with the disk.
type drainingHolder struct{}

func (drainingHolder) Recall(context.Context, protocol.Recall) error { return protocol.ErrDraining }
func (drainingHolder) Publish(protocol.Grant)                        {}

// A node that waits for its disk is fenced after SlowDiskTimeout, but not for a time in which the array is down.
func TestArrayPauseFencesNobody(t *testing.T) {
	t.Parallel()
	const slowDisk = 300 * time.Millisecond
	for _, wait := range []string{"barrier", "recall"} {
		t.Run(wait, func(t *testing.T) {
			var back, fenced atomic.Bool
			o := coordinator.Options{
				Epoch: 1, RecallTimeout: 8 * time.Second, SlowDiskTimeout: slowDisk,
				ArrayDown: func() bool { return !back.Load() },
				Fence:     func(context.Context, protocol.NodeID) error { fenced.Store(true); return nil },
			}
			if wait == "barrier" {
				o.Members = []protocol.NodeID{"n2"}
			}
			v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
			changed := make(chan error, 1)
			if wait == "recall" {
				v.image(t, "a", mib)
				_, _, err := v.Attach(ctx, "n2", "a", drainingHolder{})
				must(t, err)
				go func() { changed <- v.Resize(ctx, protocol.Meta{Epoch: 1}, "a", 2*mib, false) }()
			} else {
				changed <- nil
			}
			for range 25 {
				_, _ = v.ClaimLocks(ctx, "n2", 0, protocol.Claim{}) // each try to follow begins with this
				time.Sleep(100 * time.Millisecond)
			}
			if fenced.Load() {
				t.Error("the node was fenced during the pause")
			}
			back.Store(true)
			eventually.True(t, "the node is fenced after the pause", fenced.Load)
			must(t, <-changed)
		})
	}
}

func TestAwaitIOWaitsForAWriteInFlight(t *testing.T) {
	q := newStalledQueue(t)
	q.carry(t, 0, protocol.Limit{})
	q.awaitWaiting(t, 0)
	brief, cancel := context.WithTimeout(ctx, 50*time.Millisecond)
	defer cancel()
	if err := q.v.AwaitIO(brief); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("beside the write: %v", err)
	}
	q.resume()
	must(t, q.v.AwaitIO(ctx))
	q.await(t, 1, true)
}
