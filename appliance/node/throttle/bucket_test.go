package throttle

import (
	"context"
	"encoding/json"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/iscsi/scsi"
)

const mib = 1 << 20

func wholeBucket(limit records.IOLimit) *bucket { return newBucket(limit, 1, time.Now, func() {}) }

// waitAll returns the time that so many requests of n bytes take, which arrive together.
func waitAll(b *bucket, requests int, n int64) time.Duration {
	began := time.Now()
	var all sync.WaitGroup
	for range requests {
		all.Go(func() { b.wait(context.Background(), n) })
	}
	all.Wait()
	return time.Since(began).Round(100 * time.Millisecond)
}

func (b *bucket) wait(ctx context.Context, n int64) { b.await(ctx, b.Charge(n)) }

func TestFewRequestsForFilesWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := NewLimiter(Deps{})
		for range 2 { // the places become free again
			var running atomic.Int32
			var all sync.WaitGroup
			for range 2 {
				f := &FileLimit{limiter: l}
				f.bucket.Store(wholeBucket(records.IOLimit{Bandwidth: mib}))
				for range 64 {
					running.Add(1)
					all.Go(func() { f.Wait(t.Context(), mib); running.Add(-1) })
					synctest.Wait()
				}
				if b := f.bucket.Load(); b.Delay(b.Charge(0)) < scsi.MaxThrottleWait/2 {
					t.Error("the requests that ran at once were not charged")
				}
			}
			if n := running.Load(); n != maxFileSleepers {
				t.Errorf("%d requests wait, want %d", n, maxFileSleepers)
			}
			all.Wait()
		}
	})
}

func TestLargeCommandDelaysTheNext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := wholeBucket(records.IOLimit{Bandwidth: mib})
		if first, next := waitAll(b, 1, 4*mib), waitAll(b, 1, 512); first != 0 || next != 4*time.Second-bucketDepth {
			t.Errorf("they took %v and %v", first, next)
		}
	})
}

func TestOverloadLeavesNoDebt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := wholeBucket(records.IOLimit{Bandwidth: mib})
		if took := waitAll(b, 100, mib); took != scsi.MaxThrottleWait {
			t.Errorf("the overload took %v", took)
		}
		if took, counts := waitAll(b, 1, 512), b.waitCounts(); took > time.Second || counts.Overdue == 0 {
			t.Errorf("the next request took %v; %+v", took, counts)
		}
	})
}

func TestChangeReachesWaitingRequests(t *testing.T) {
	for limit, want := range map[records.IOLimit]time.Duration{
		{}: time.Second, {IOPS: 20}: 3 * time.Second, {IOPS: 1}: scsi.MaxThrottleWait,
	} {
		synctest.Test(t, func(t *testing.T) {
			b := wholeBucket(records.IOLimit{IOPS: 10})
			time.AfterFunc(time.Second-time.Millisecond, func() { b.setLimit(limit) })
			if took := waitAll(b, 52, 512); took != want {
				t.Errorf("with %+v they took %v, want %v", limit, took, want)
			}
		})
	}
}

func TestIdleBucketIsNotReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wakes, reports := 0, 0
		b := newBucket(records.IOLimit{IOPS: 100}, 1, time.Now, func() { wakes++ })
		b.Charge(0)
		b.Charge(0)
		for u, busy := b.report(); busy && reports < 100; u, busy = b.report() {
			b.setShare(&u, both(1), 0.5)
			reports++
			time.Sleep(reportInterval)
		}
		if wakes != 1 || reports != int(idleAfter/reportInterval)+1 || b.share != both(0.5) {
			t.Errorf("%d wakes, %d reports, then the share %v", wakes, reports, b.share)
		}
	})
}

// FuzzReport checks that no report makes the ledger answer with a share that stops an image.
func FuzzReport(f *testing.F) {
	f.Add(`{"node":"a","images":[{"path":"p","span":200000000,"used":[0.2,0],"wants":[true,false],"burst":5}]}`)
	f.Add(`{"node":"c","images":[{"span":-1,"used":[1e308,-1e308],"burst":9223372036854775807},{"burst":-9}]}`)
	f.Fuzz(func(t *testing.T, text string) {
		var r usageReport
		if json.Unmarshal([]byte(text), &r) != nil {
			return
		}
		l := &Limiter{}
		for _, r.Node = range []string{r.Node, "b", r.Node} {
			for _, share := range l.settle(r, []string{"a", "b"}) {
				if sum := share[0] + share[1]; share.lacksOne() || math.IsNaN(sum) || math.IsInf(sum, 0) {
					t.Fatalf("the share is %v", share)
				}
			}
		}
	})
}
