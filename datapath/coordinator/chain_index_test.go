package coordinator_test

import (
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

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
	if coordinator.RefersToView(read) {
		t.Errorf("the transfer for offset %d still refers to the View", off)
	}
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

// newGatedChainVolume returns a volume with one lane.
func newGatedChainVolume(t *testing.T) (*chainVolume, *gatedLane) {
	engine := newEngine(t, uring.Options{Deadline: eventually.Limit})
	gate := &gatedLane{Ring: engine.Ring(0), to: engine.Ring(0)}
	v := &chainVolume{}
	o := v.options(1)
	o.Engine, o.Lanes, o.SharedKernel = engine, []coordinator.Lane{gate}, true
	v.volume = mountWith(t, format(t, filesystem.XFS, 400*mib, loopdev.Options{}), o)
	return v, gate
}

// holdRead shuts the gate, and returns when a read of a block waits there. finish opens the gate and awaits the read.
func (o *attachedImage) holdRead(t *testing.T, gate *gatedLane, off int64) (finish func() *protocol.Transfer) {
	gate.set(true)
	read, done := &protocol.Transfer{Buf: filesystem.AlignedBuffer(fsBlock), Off: off}, make(chan bool, 1)
	go func() { done <- o.tryCarrier(read) }()
	eventually.True(t, "the read waits", func() bool { return gate.held() == 1 })
	return func() *protocol.Transfer {
		gate.set(false)
		<-done
		return read
	}
}

// LayersAfterBase on a lane: a unit is saved and overwritten while the read of base waits.
func TestChainLaneReadIsOvertakenByAWrite(t *testing.T) {
	t.Parallel()
	v, gate := newGatedChainVolume(t)
	a := v.filledImage(t, pattern(mib, 1))
	v.takeSnapshot(t, "s", "a")
	s := v.attach(t, protocol.SnapshotPath("s", "a"))
	for _, off := range []int64{0, 4 * savedUnit} { // the first write makes the layer, and the second adds to it
		s.read(t, off, fsBlock)
		finish := s.holdRead(t, gate, off)
		a.write(t, pattern(fsBlock, 2), off)
		if read := finish(); read.Done {
			wantBytes(t, "the overtaken read", read.Buf, pattern(fsBlock, 1))
		}
	}
}

// The read is the last user of its layer, and so has to close that.
func TestChainLaneReadOutlivesItsView(t *testing.T) { // not parallel: it counts the descriptors of the process
	before := openLayerFiles(t)
	v, gate := newGatedChainVolume(t)
	v.detach(t, v.deepChain(t, 2))
	mustSucceed(t, v.AwaitChainCleanup(ctx))
	v.awaitIdleCleaner(t)
	s := v.attach(t, protocol.SnapshotPath("s0", "a"))
	s.read(t, 0, fsBlock)
	finish := s.holdRead(t, gate, 0)
	v.RevokeReaders(s.call.Image, filesystem.ErrNotFound)
	if n := openLayerFiles(t) - before; n != 1 {
		t.Errorf("%d layers are open during the read of one", n)
	}
	if finish().Done {
		t.Error("a closed View has confirmed the read")
	}
	eventually.True(t, "the layer is closed", func() bool { return openLayerFiles(t) == before })
	v.nextTerm(t) // the handover waits for all calls of the term
}

// Another program makes a hole in a page whose bitmap the first layer has already. Only the second layer has that hole.
func TestChainIndexReadsAllBitmapsOfAnUnverifiedSnapshot(t *testing.T) {
	t.Parallel()
	v := newChainVolume(t)
	a := v.image(t, "a", 2*mib)
	a.write(t, pattern(mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	a.write(t, pattern(fsBlock, 2), mib)
	v.takeSnapshot(t, "middle", "a") // it keeps the layers from being merged
	v.detach(t, a)
	v.inRoot(t, func(root string) error {
		f, err := os.OpenFile(root+"/a", os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		mustSucceed(t, unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 0, savedUnit))
		return unix.Setxattr(root, ownerAttribute, []byte("c 1"), 0)
	})
	v.nextTerm(t)
	v.attach(t, "a").write(t, pattern(fsBlock, 3), 0)
	v.takeSnapshot(t, "later", "a")
	want := append(pattern(mib, 1), make([]byte, mib)...)
	clear(want[:savedUnit])
	v.wantUnverified(t, "s", want)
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
	v.wantRareIndexRetries(t, "s", mib-savedUnit)
	v.wantRareIndexRetries(t, "middle", mib-savedUnit) // its first layer is the unreadable one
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

// wantRareIndexRetries reads a block that a layer with an unreadable bitmap has as data.
func (v *chainVolume) wantRareIndexRetries(t *testing.T, snapshot string, off int64) {
	view, err := v.OpenView(protocol.SnapshotPath(snapshot, "a"))
	mustSucceed(t, err)
	defer view.Close()
	mustSucceed(t, view.AwaitMaps(ctx))
	synctest.Test(t, func(t *testing.T) {
		cost := func() int {
			block, before := filesystem.AlignedBuffer(fsBlock), v.diskReads(t)
			mustSucceed(t, view.ReadAt(ctx, block, off))
			wantBytes(t, "saved data", block, pattern(mib, 1)[off:][:fsBlock])
			return v.diskReads(t) - before
		}
		for minute := range 2 {
			if first, second := cost(), cost(); first == 1 || second != 1 {
				t.Errorf("two reads of %s in minute %d have taken %d and %d disk reads", snapshot, minute, first, second)
			}
			time.Sleep(time.Minute)
		}
	})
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
