package datapath

import (
	"bytes"
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

const copyBlock = 4096

// copyNode is a coordinator that may read a copy of its device.
type copyNode struct {
	*node
	revoke context.CancelFunc
	// catchNext makes the lane hand the next read of the copy to caught, instead of submitting it.
	catchNext atomic.Bool
	caught    chan func()
	// revokeNext makes the lane revoke the permit between the end of the next read of the copy and its report.
	revokeNext atomic.Bool
	copyReads  atomic.Int64
}

// copyLane recognizes the reads of a copy by their short deadline.
type copyLane struct {
	*uring.Ring
	n *copyNode
}

func (l copyLane) Submit(op *uring.Op) {
	if op.Code == uring.Read && op.Deadline > 0 && op.Deadline < time.Second && len(op.Buf) >= 2*copyBlock {
		l.n.copyReads.Add(1)
		if l.n.catchNext.Swap(false) {
			l.n.caught <- func() { l.n.must(l.Post(func() { l.Ring.Submit(op) })) }
			return
		}
		if done := op.Done; l.n.revokeNext.Swap(false) {
			op.Done = func(op *uring.Op) {
				op.Done = done
				l.n.revoke()
				done(op)
			}
		}
	}
	l.Ring.Submit(op)
}

// startWithCopy uses the volume's own device as its copy, unless copyPath names another.
func startWithCopy(t *testing.T, fs filesystem.Type, copyPath string) *copyNode {
	n := &copyNode{caught: make(chan func(), 1)}
	loop := scratchDevice(t, fs, faultdisk.Size)
	n.node = start(t, loop.Path, 1, wrapLanes(func(_ int, r *uring.Ring) volume.Lane { return copyLane{r, n} }))
	if copyPath == "" {
		copyPath = loop.Path
	}
	disk, err := device.Open(copyPath)
	n.must(err)
	permit, revoke := context.WithCancel(ctx)
	n.revoke = revoke
	ended := make(chan error)
	go func() { ended <- n.vol.ReadFromCopy(permit, disk) }()
	t.Cleanup(func() {
		revoke()
		n.must(<-ended)
		n.must(disk.Close())
	})
	return n
}

// awaitCopyRead reads at off until the copy is used, and returns that read's data.
func (n *copyNode) awaitCopyRead(im *volume.Image, off int64) (data []byte) {
	n.t.Helper()
	eventually.True(n.t, "a read of the copy", func() bool {
		before := n.copyReads.Load()
		data = read(n.t, im, off, 2*copyBlock)
		return n.copyReads.Load() > before
	})
	return data
}

// readAround lets do run after a read of the copy has been prepared, and before the disk executes it.
func (n *copyNode) readAround(im *volume.Image, do func()) []byte {
	n.catchNext.Store(true)
	data, result := make([]byte, 2*copyBlock), make(chan error)
	go func() {
		_, err := im.ReadAt(data, 0)
		result <- err
	}()
	submit := <-n.caught
	do()
	submit()
	n.must(<-result)
	return data
}

// TestReadsOfTheCopyFollowMovedBlocks gives each change a region of its own, whose address is known beforehand.
func TestReadsOfTheCopyFollowMovedBlocks(t *testing.T) {
	n := startWithCopy(t, filesystem.XFS, "")
	im, other := n.create("a", 8*mib), n.create("other", mib)
	model := pattern(8*mib, 1)
	write(t, im, model, 0)
	write(t, other, pattern(mib, 2), 0)
	n.must(n.vol.Clone(ctx, "a", "clone"))
	rewrite := func(off int64, size int) {
		copy(model[off:], pattern(size, byte(off/mib)+3))
		write(t, im, model[off:][:size], off)
	}
	for i, change := range []struct {
		name string
		do   func(off int64)
	}{
		{"a first write", func(off int64) { rewrite(off, 2*copyBlock) }},
		{"a partial block", func(off int64) { rewrite(off+512, 512) }},
		{"a copy", func(off int64) {
			copy(model[off:], pattern(mib, 2))
			n.copyRange(other, im, off)
		}},
		{"an unmap", func(off int64) {
			n.must(im.Discard(off, mib))
			clear(model[off:][:mib])
			if got := read(t, im, off, 2*copyBlock); !bytes.Equal(got, model[off:][:len(got)]) {
				t.Error("unmapped blocks are still read")
			}
			rewrite(off, mib)
		}},
	} {
		off := int64(i) * mib
		n.awaitCopyRead(im, off)
		change.do(off)
		want := model[off:][:2*copyBlock]
		if !bytes.Equal(read(t, im, off, len(want)), want) || !bytes.Equal(n.awaitCopyRead(im, off), want) {
			t.Errorf("wrong data after %s", change.name)
		}
	}
}

func (n *node) copyRange(from, to *volume.Image, off int64) {
	result := make(chan error, 1)
	n.must(n.engine.Ring(0).Post(func() { to.CopyFrom(0, from, 0, off, mib, func(err error) { result <- err }) }))
	n.must(<-result)
}

func TestReadOfTheCopySpansExtentsAndHoles(t *testing.T) {
	n := startWithCopy(t, filesystem.XFS, "")
	im := n.create("a", mib)
	model := make([]byte, mib)
	for _, off := range []int64{mib / 2, 0, mib - 2*copyBlock} {
		copy(model[off:], pattern(2*copyBlock, byte(off>>16)))
		write(t, im, model[off:][:2*copyBlock], off)
	}
	eventually.True(t, "a read of the copy for each extent", func() bool {
		before := n.copyReads.Load()
		if !bytes.Equal(read(t, im, 0, mib), model) {
			t.Fatal("wrong data")
		}
		return n.copyReads.Load()-before >= 3
	})
}

func TestReadOfTheCopyDoesNotLeakAReusedBlock(t *testing.T) {
	n := startWithCopy(t, filesystem.XFS, "")
	im := n.create("a", mib)
	write(t, im, pattern(mib, 1), 0)
	n.must(n.vol.Clone(ctx, "a", "b"))
	b := n.open("b")
	n.awaitCopyRead(im, 0)
	got := n.readAround(im, func() {
		write(t, im, pattern(mib, 2), 0) // the old blocks now belong to b alone, which overwrites them in place
		n.awaitUnshared("b", 0)
		write(t, b, pattern(mib, 3), 0)
	})
	if !bytes.Equal(got, pattern(len(got), 2)) {
		t.Error("the read has not been repeated")
	}
}

// TestReadsFallBackFromTheCopy has other data on the copy than on the device, to show which of them was read.
func TestReadsFallBackFromTheCopy(t *testing.T) {
	forEachFileSystem(t, func(t *testing.T, fs filesystem.Type) {
		disk := faultdisk.New(t)
		n := startWithCopy(t, fs, disk.Path)
		t.Cleanup(func() { disk.Heal(t) })
		im := n.create("a", mib)
		onDevice, onCopy := pattern(2*copyBlock, 1), bytes.Repeat([]byte("COPY"), copyBlock/2)
		write(t, im, onDevice, 0)
		address := n.putOnCopy(disk, "a", onCopy)

		for _, faults := range []faultdisk.Faults{{Unreadable: address}, {Hold: "COPY"}} {
			if !bytes.Equal(n.awaitCopyRead(im, 0), onCopy) {
				t.Fatal("the copy was not read")
			}
			disk.Set(t, faults)
			before := n.copyReads.Load()
			for range 3 {
				if !bytes.Equal(read(t, im, 0, len(onDevice)), onDevice) {
					t.Errorf("%+v: the device was not read", faults)
				}
			}
			if reads := n.copyReads.Load() - before; reads != 1 {
				t.Errorf("%+v: %d reads of the copy", faults, reads)
			}
			disk.Set(t, faultdisk.Faults{})
		}

		n.awaitCopyRead(im, 0)
		n.revokeNext.Store(true)
		if !bytes.Equal(read(t, im, 0, len(onDevice)), onDevice) {
			t.Error("a read has outlasted its permit")
		}
	})
}

// TestHeldReadOfAnInitiatorIsNotRepeatedInItsBuffer has a read that is large enough to use the request's buffer.
func TestHeldReadOfAnInitiatorIsNotRepeatedInItsBuffer(t *testing.T) {
	t.Run("later discard", func(t *testing.T) { holdReadOfInitiator(t, false) })
	t.Run("waiting discard", func(t *testing.T) { holdReadOfInitiator(t, true) })
}

// holdReadOfInitiator discards the blocks of a read that the copy holds, before or after the read has timed out.
func holdReadOfInitiator(t *testing.T, early bool) {
	const length = 256 << 10
	disk := faultdisk.New(t)
	n := startWithCopy(t, filesystem.XFS, disk.Path)
	t.Cleanup(func() { disk.Heal(t) })
	unit := volume.Unit{Image: n.create("a", mib)}
	onDevice, onCopy := pattern(length, 1), bytes.Repeat([]byte("COPY"), length/4)
	write(t, unit.Image, onDevice, 0)
	n.putOnCopy(disk, "a", onCopy)
	n.awaitCopyRead(unit.Image, 0)
	var unmapped <-chan error
	unmap := func() {
		unmapped = n.startChange(nil, func(lane int, _ []byte, done func(error)) { unit.Image.Unmap(lane, 0, length, done) })
	}
	expect := func(want []byte, wantErr error) {
		t.Helper()
		var got []byte
		result := n.startChange(make([]byte, length), func(lane int, p []byte, done func(error)) {
			unit.For(lane, new(atomic.Bool))
			unit.Read(lane, p, 0, func(err error) {
				if err == nil {
					got = bytes.Clone(p)
				}
				done(err)
			})
		})
		if early && wantErr != nil {
			unmap()
		}
		if err := <-result; !errors.Is(err, wantErr) || !bytes.Equal(got, want) {
			t.Fatalf("the read has returned %.8q, %v", got, err)
		}
	}
	expect(onCopy, nil)
	disk.Set(t, faultdisk.Faults{Hold: "COPY"})
	expect(nil, volume.ErrLate)
	if !early {
		expect(onDevice, nil)
		unmap()
	}
	select {
	case err := <-unmapped:
		t.Fatalf("the blocks of a held read were freed: %v", err)
	case <-time.After(300 * time.Millisecond):
	}
	if early { // otherwise the permit lasts, and the discard must go on all the same
		n.revoke()
	}
	n.must(<-unmapped)
}

// putOnCopy writes data to the copy alone, at the address of an image's first block, which it returns.
func (n *copyNode) putOnCopy(disk *faultdisk.Disk, path string, data []byte) (address int64) {
	address = n.addressOf(path)
	file, err := os.OpenFile(disk.File, os.O_WRONLY, 0)
	n.must(err)
	_, err = file.WriteAt(data, address)
	n.must(errors.Join(err, file.Close()))
	return address
}

func (n *node) addressOf(path string) (address int64) {
	n.inspect(path, func(f *os.File) error {
		extents, err := filesystem.Extents(f, layout.Range{Len: 1})
		if err == nil {
			address = extents[0].DevOff
		}
		return err
	})
	return address
}
