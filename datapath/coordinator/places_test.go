package coordinator_test

import (
	"bytes"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// keepReading makes four hosts read the block at off until stop is called.
func (o *attachedImage) keepReading(t *testing.T, off int64) (stop func()) {
	var stopped atomic.Bool
	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			for p := filesystem.AlignedBuffer(4096); !stopped.Load(); {
				if err := o.v.Read(ctx, o.call, p, off); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	return func() { stopped.Store(true); all.Wait() }
}

// On this disk, every try of another node's change waits longer for the reads than it may.
func TestRemoteChangesGetThroughOnASlowDisk(t *testing.T) {
	const block, maxTries = 8 * mib, 20
	disk, dev := newFaultyDisk(t, filesystem.XFS)
	v := mountWith(t, dev, coordinator.Options{Epoch: 1, SharedKernel: true})
	source, o := v.image(t, "source", mib), v.image(t, "a", 16*mib)
	source.write(t, pattern(mib, 1), 0)
	o.write(t, pattern(16*mib, 1), 0)
	must(t, v.Copy(ctx, o.call, 15*mib, source.call, layout.Range{Len: mib}))
	disk.Set(t, faultdisk.Faults{ReadLatency: 150 * time.Millisecond})
	defer disk.Set(t, faultdisk.Faults{})
	defer o.keepReading(t, block)()
	sector, serial := pattern(512, 2), uint64(0)
	for name, change := range map[string]func(protocol.Call) error{
		"a copy around the block": func(c protocol.Call) error {
			return v.Copy(ctx, c, 15*mib, c, layout.Range{Len: mib})
		},
		"a copy of the block within its image": func(c protocol.Call) error {
			return v.Copy(ctx, c, 14*mib, c, layout.Range{Off: block, Len: 4096})
		},
		"a copy from another image": func(c protocol.Call) error {
			return v.Copy(ctx, c, block, source.call, layout.Range{Len: 4096})
		},
		"COMPARE AND WRITE": func(c protocol.Call) error {
			_, err := v.CompareAndWrite(ctx, c, sector, sector, block, false)
			return err
		},
		"a write of one sector": func(c protocol.Call) error { return v.Write(ctx, c, sector, block, false) },
		"UNMAP":                 func(c protocol.Call) error { return v.Unmap(ctx, c, ranges(block-4096, 8192)) },
	} {
		o.write(t, pattern(4096, 1), block)
		remote, tries, err := o.call, 0, protocol.ErrUnsent
		for ; errors.Is(err, protocol.ErrUnsent) && tries < maxTries; tries++ {
			time.Sleep(5 * time.Millisecond) // the network
			serial++
			remote.Once = protocol.Once{Node: "n2", Serial: serial}
			err = change(remote)
		}
		if t.Logf("%s: %d tries", name, tries); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A change that gets its range too late is not executed, and its lock goes if no retry comes.
func TestKeptLockIsReleasedWithoutARetry(t *testing.T) {
	q := newStalledQueue(t)
	q.carry(t, 0, protocol.Limit{})
	q.awaitWaiting(t, 0)
	time.AfterFunc(time.Second, q.resume)
	remote := q.call
	remote.Once = protocol.Once{Node: "n2", Serial: 1}
	_, err := q.v.CompareAndWrite(ctx, remote, pattern(8192, 2)[:512], pattern(512, 3), 0, false)
	if !errors.Is(err, protocol.ErrUnsent) {
		t.Errorf("the late change: %v", err)
	}
	q.await(t, 1, true)
	if !bytes.Equal(q.read(t, 0, 8192), pattern(8192, 2)) {
		t.Error("the late change was executed")
	}
}

// Both ranges are being read, and a read takes longer than a lock is kept.
func TestCopyBetweenBusyImagesGetsThrough(t *testing.T) {
	const maxTries = 10
	disk, dev := newFaultyDisk(t, filesystem.XFS)
	v := mountWith(t, dev, coordinator.Options{Epoch: 1, SharedKernel: true})
	source, target := v.image(t, "source", mib), v.image(t, "target", mib)
	source.write(t, pattern(mib, 1), 0)
	target.write(t, pattern(mib, 2), 0)
	must(t, v.Copy(ctx, target.call, 8192, source.call, layout.Range{Off: 8192, Len: 4096}))
	disk.Set(t, faultdisk.Faults{ReadLatency: 450 * time.Millisecond})
	defer disk.Set(t, faultdisk.Faults{})
	defer source.keepReading(t, 0)()
	defer target.keepReading(t, 0)()
	time.Sleep(50 * time.Millisecond) // for the reads to begin
	remote, tries, err := target.call, uint64(0), protocol.ErrUnsent
	for ; errors.Is(err, protocol.ErrUnsent) && tries < maxTries; tries++ {
		time.Sleep(5 * time.Millisecond) // the network
		remote.Once = protocol.Once{Node: "n2", Serial: tries + 1}
		err = v.Copy(ctx, remote, 0, source.call, layout.Range{Len: 4096})
	}
	if t.Logf("%d tries", tries); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(target.read(t, 0, 4096), pattern(mib, 1)[:4096]) {
		t.Error("the target does not have the source's data")
	}
}
