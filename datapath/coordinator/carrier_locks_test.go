package coordinator_test

import (
	"bytes"
	"fmt"
	"sync"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/uring/uringtest"
	"lunar/internal/eventually"
)

// withoutLock holds lock during work, and fails if work waits for it.
func withoutLock(t *testing.T, lock *sync.Mutex, work func()) {
	t.Helper()
	lock.Lock()
	timeout := time.AfterFunc(eventually.Limit, lock.Unlock)
	work()
	if !timeout.Stop() {
		t.Fatal("the work has waited for the lock")
	}
	lock.Unlock()
}

func TestCarriersTakeNoLockOfTheVolume(t *testing.T) {
	const lanes = 4
	engine := uringtest.Open(t, uring.Options{Rings: lanes, Deadline: eventually.Limit})
	o := coordinator.Options{Epoch: 1, Quiet: time.Millisecond, Engine: engine, SharedKernel: true}
	v := mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
	var images []*attachedImage
	for lane := range lanes {
		images = append(images, v.image(t, fmt.Sprint("disk", lane), mib))
		images[lane].write(t, make([]byte, mib), 0)
	}
	carry := func(lane int) {
		done := make(chan bool, 1)
		k := v.Carrier(images[lane].call, lane, func(all []*protocol.Transfer) { done <- all[0].Done })
		want, read := pattern(4096, byte(lane+1)), &protocol.Transfer{Buf: aligned(make([]byte, 4096))}
		for _, tr := range []*protocol.Transfer{writeTransfer(want, 0), read} {
			if len(k.Start([]*protocol.Transfer{tr})) != 0 || !<-done {
				t.Errorf("lane %d has not done a transfer", lane)
			}
		}
		if !bytes.Equal(read.Buf, want) {
			t.Errorf("lane %d reads other data", lane)
		}
	}
	withoutLock(t, v.TermLock(), func() {
		var all sync.WaitGroup
		for lane := range lanes {
			all.Go(func() { carry(lane) })
		}
		all.Wait()
	})
}

// TestCompletionsShareTheImageLock lets 32 writes complete in one batch while the image is locked. Only the report
// of that batch needs the lock, and it releases all their ranges.
func TestCompletionsShareTheImageLock(t *testing.T) {
	const depth = 32
	x := newCarrierFixture(t, filesystem.XFS, coordinator.Options{}, nil)
	x.gate.set(true)
	var batch []*protocol.Transfer
	for i := range depth {
		batch = append(batch, writeTransfer(pattern(4096, byte(i)), int64(i)<<16))
	}
	if len(x.k.Start(batch)) != 0 {
		t.Fatal("not begun")
	}
	eventually.True(t, "all wait", func() bool { return x.gate.held() == depth })
	completions := make(chan func(), depth)
	for _, op := range x.gate.waiting {
		done := op.Done
		op.Done = func(*uring.Op) { completions <- func() { done(op) } }
	}
	x.gate.set(false)
	eventually.True(t, "all are written", func() bool { return len(completions) == depth })
	withoutLock(t, x.v.ImageLock(x.call), func() {
		handled := make(chan struct{})
		err := x.gate.Post(func() {
			defer close(handled)
			for range depth {
				(<-completions)()
			}
		})
		if err == nil {
			<-handled
		}
	})
	x.await(t, depth, true)
	must(t, x.v.Unmap(ctx, x.call, ranges(0, carriedSize)))
}
