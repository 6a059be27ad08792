package coordinator_test

import (
	"fmt"
	"os"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

// bitmapPage is what one page of a layer's bitmap covers.
const bitmapPage = 128 * mib

// wantOnLane reads a block through a Carrier, and fails if that leaves it to the blocking call.
func (o *attachedImage) wantOnLane(t *testing.T, off int64, want []byte) {
	t.Helper()
	read := &protocol.Transfer{Buf: aligned(pattern(fsBlock, 9)), Off: off}
	if !o.tryCarrier(read) {
		t.Fatalf("the lane has not read offset %d", off)
	}
	wantBytes(t, fmt.Sprint("the block at ", off), read.Buf, want)
}

// In each of two pages, every layer has one unit of data and a bitmap. A lane does no I/O but the read itself.
func TestChainReadsAnOldSnapshotOnALane(t *testing.T) {
	t.Parallel()
	const depth, unchanged, holes = 12, mib - savedUnit, mib
	v := &chainVolume{}
	o := v.options(1)
	o.SharedKernel = true // a grant would have the range to itself for a moment
	v.volume = mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
	a, pages := v.image(t, "a", 2*bitmapPage), []int64{0, bitmapPage}
	data, zeroes := pattern(fsBlock, 1), make([]byte, fsBlock)
	for _, page := range pages {
		a.write(t, pattern(mib, 1), page)
	}
	for i := range int64(depth) {
		v.takeSnapshot(t, fmt.Sprint("s", i), "a")
		for _, page := range pages {
			a.write(t, pattern(fsBlock, 2), page+i*savedUnit)
			a.write(t, pattern(fsBlock, 2), page+holes+i*savedUnit)
		}
	}
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	s := v.attach(t, protocol.SnapshotPath("s0", "a"))
	for _, page := range pages {
		before := v.diskReads(t)
		wantBytes(t, "the first read", s.read(t, page+unchanged, fsBlock), data)
		if n := v.diskReads(t) - before; n > depth/2 {
			t.Errorf("the first read of a region has taken %d disk reads", n)
		}
		for i := range int64(depth) {
			s.wantOnLane(t, page+i*savedUnit, data)
			s.wantOnLane(t, page+holes+i*savedUnit, zeroes)
		}
		s.wantOnLane(t, page+unchanged, data)
		a.write(t, pattern(fsBlock, 3), page+unchanged)
		s.wantOnLane(t, page+unchanged, data)
	}
}

// LayersAfterBase on a lane: a unit is saved and overwritten while the read of base waits.
func TestChainLaneReadIsOvertakenByAWrite(t *testing.T) {
	t.Parallel()
	engine := newEngine(t, uring.Options{Deadline: eventually.Limit})
	gate := &gatedLane{Ring: engine.Ring(0), to: engine.Ring(0)}
	v := &chainVolume{}
	o := v.options(1)
	o.Engine, o.Lanes, o.SharedKernel = engine, []coordinator.Lane{gate}, true
	v.volume = mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	s := v.attach(t, protocol.SnapshotPath("s", "a"))
	for _, off := range []int64{0, 4 * savedUnit} { // the first write makes the layer, and the second adds to it
		s.read(t, off, fsBlock)
		gate.set(true)
		read, done := &protocol.Transfer{Buf: filesystem.AlignedBuffer(fsBlock), Off: off}, make(chan bool, 1)
		go func() { done <- s.tryCarrier(read) }()
		eventually.True(t, "the read waits", func() bool { return gate.held() == 1 })
		a.write(t, pattern(fsBlock, 2), off)
		gate.set(false)
		if <-done {
			wantBytes(t, "the overtaken read", read.Buf, pattern(fsBlock, 1))
		}
	}
}

// The index has only the first layer when that is merged with the second, and has all layers at the later merges.
func TestChainIndexOutlivesMerges(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	v.deepChain(t, 5)
	s := v.attach(t, protocol.SnapshotPath("s0", "a"))
	s.read(t, 0, fsBlock)
	for _, name := range []string{"s1", "s3", "s2"} {
		v.dropSnapshot(t, name)
		wantBytes(t, "the snapshot without "+name, s.read(t, 0, mib), pattern(mib, 1))
	}
}

// The bitmap of the second layer cannot be read for a while.
func TestChainIndexKeepsNoReadError(t *testing.T) {
	v, disk := newFaultyChainVolume(t)
	a := v.image(t, "a", 2*mib)
	a.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(fsBlock, 2), 0)
	v.takeSnapshot(t, "middle", "a")
	a.write(t, pattern(2*savedUnit, 2), mib-savedUnit)
	v.takeSnapshot(t, "last", "a")
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	v.inRoot(t, func(root string) error {
		f, err := os.Open(root + v.chainFiles(t, "layer-1-*")[0])
		if err != nil {
			return err
		}
		defer f.Close()
		extents, err := filesystem.Extents(f, layout.Range{Off: bitmapPage, Len: fsBlock})
		if err == nil {
			disk.Set(t, faultdisk.Faults{Unreadable: extents[0].DevOff})
		}
		return err
	})
	s := v.attach(t, protocol.SnapshotPath("s", "a"))
	if v.Read(ctx, s.call, make([]byte, fsBlock), mib) == nil {
		t.Error("a block that only the bitmap describes can be read")
	}
	for _, off := range []int64{0, mib - savedUnit} {
		wantBytes(t, "saved data", s.read(t, off, savedUnit), pattern(savedUnit, 1))
	}
	disk.Set(t, faultdisk.Faults{})
	wantBytes(t, "the snapshot", s.read(t, 0, 2*mib), append(pattern(mib, 1), make([]byte, mib)...))
}

func TestChainIndexesKeepTheirLimit(t *testing.T) { // not parallel: the limit is that of the process
	defer chain.IndexBudget.SetLimit(chain.MaxIndexBytes)
	const regions, limit = 64, 2048
	v := newChainVolume(t)
	a := v.image(t, "a", regions*bitmapPage)
	for i := range int64(regions) {
		a.write(t, pattern(fsBlock, byte(i)), i*bitmapPage)
	}
	v.takeSnapshot(t, "s", "a")
	mustSucceed(t, v.Unmap(ctx, a.call, ranges(0, regions*bitmapPage)))
	v.takeSnapshot(t, "next", "a")
	before := chain.IndexBudget.Layouts()
	chain.IndexBudget.SetLimit(before + limit)
	s := v.attach(t, protocol.SnapshotPath("s", "a"))
	for n := range int64(20 * regions) {
		i := n % regions
		wantBytes(t, "the snapshot", s.read(t, i*bitmapPage, fsBlock), pattern(fsBlock, byte(i)))
	}
	eventually.True(t, "the limit is kept", func() bool { return chain.IndexBudget.Layouts() <= before+limit })
	if chain.IndexBudget.Layouts() == before {
		t.Error("nothing is indexed")
	}
	if v.detach(t, s); chain.IndexBudget.Layouts() > before {
		t.Error("the index has outlived its snapshot")
	}
}

// LayersAfterBase for reads that ask the layers themselves.
func TestChainReadWithoutAnIndexIsOvertaken(t *testing.T) { // not parallel: the limit is that of the process
	chain.IndexBudget.SetLimit(0)
	defer chain.IndexBudget.SetLimit(chain.MaxIndexBytes)
	v := newChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(fsBlock, 2), mib-savedUnit)
	v.takeSnapshot(t, "next", "a")
	v.overtakeReads(t, a)
}
