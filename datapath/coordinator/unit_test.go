package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

const (
	fsBlock     = 4096
	defaultUnit = protocol.DefaultAllocationUnit
)

// withUnit sets the volume's allocation unit.
func (v *volume) withUnit(unit int64) *volume {
	v.unit.Store(unit)
	return v
}

func (v *volume) layoutOf(t testing.TB, call protocol.Call) *layout.Layout {
	t.Helper()
	l, err := v.Layout(call)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// smallWrites are the ways to write a few bytes. old is what the image has there.
var smallWrites = map[string]struct {
	size  int
	write func(l *localNode, old, p []byte, off int64) error
}{
	"block": {fsBlock, func(l *localNode, _, p []byte, off int64) error { return l.do(aligned(p), off, true) }},
	"blocking block": {fsBlock, func(l *localNode, _, p []byte, off int64) error {
		return l.v.Write(ctx, l.call, p, off, false)
	}},
	"sector": {512, func(l *localNode, _, p []byte, off int64) error { return l.do(aligned(p), off, true) }},
	"bytes":  {100, func(l *localNode, _, p []byte, off int64) error { return l.v.WriteBytes(ctx, l.call, p, off) }},
	"compare and write": {512, func(l *localNode, old, p []byte, off int64) error {
		at, err := l.v.CompareAndWrite(ctx, l.call, old, p, off, false)
		if at >= 0 {
			return fmt.Errorf("byte %d at %d differs", at, off)
		}
		return err
	}},
}

// Small writes of every kind leave whole units, into holes and after a snapshot. The image ends
// within a unit and a block.
func TestFirstWritesLeaveAnExtentPerUnit(t *testing.T) {
	t.Parallel()
	const units, size = 8, 8*defaultUnit - fsBlock - 512
	v := scratch(t, filesystem.XFS)
	for name, way := range smallWrites {
		o := v.image(t, name, size)
		l, want := v.attachLocal(t, name), make([]byte, size)
		for round := range int64(3) {
			for u := range int64(units) {
				off := u*defaultUnit + (1+(u+4*round)%13)*fsBlock
				p := pattern(way.size, byte(1+round))
				if err := way.write(l, want[off:][:way.size], p, off); err != nil {
					t.Fatal(name, err)
				}
				copy(want[off:], p)
			}
			whole := layout.Range{Len: size &^ (fsBlock - 1)}
			if got := v.layoutOf(t, o.call); !got.Is(whole, layout.State.Writable) {
				t.Fatalf("%s, round %d: not all units are filled: %v", name, round, got.Extents())
			}
			if n := v.Extents(o.call); n > units+1 || !bytes.Equal(o.read(t, 0, size), want) {
				t.Fatalf("%s, round %d: %d extents, or another content", name, round, n)
			}
			v.takeSnapshot(t, fmt.Sprint("s", len(v.snapshots(t))), name)
		}
	}
}

func TestAllocationUnitChangesAtOnce(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		o := v.image(t, "a", 8*mib)
		for i, unit := range []int64{4096, 16 << 10, mib, defaultUnit} {
			before := v.withUnit(unit).layoutOf(t, o.call).Bytes(layout.Written)
			o.write(t, pattern(2*fsBlock, 1), int64(2*i+1)*mib-fsBlock) // in two units
			if got := v.layoutOf(t, o.call).Bytes(layout.Written) - before; got != 2*unit {
				t.Errorf("%d bytes are written with a unit of %d", got, unit)
			}
		}
	})
}

// neighbourRun has workers that each own some blocks of every unit, and know what those hold.
type neighbourRun struct {
	l    *localNode
	want []byte
}

const (
	neighbourWorkers = 8
	neighbourSize    = 6 * defaultUnit
	neighbourStripe  = 3 * fsBlock // a worker's blocks in a row; some rows cross into the next unit
)

// step changes a random part of a random stripe of the worker, after checking the stripe.
func (r *neighbourRun) step(rng *rand.Rand, worker int) error {
	l := r.l
	off := int64(worker+neighbourWorkers*rng.IntN(neighbourSize/neighbourStripe/neighbourWorkers)) * neighbourStripe
	got := alignedFor(neighbourStripe)
	if err := l.do(got, off, false); err != nil || !bytes.Equal(got, r.want[off:][:neighbourStripe]) {
		return errors.Join(err, fmt.Errorf("NeighboursStay: the stripe at %d has changed", off))
	}
	skip := rng.IntN(3)
	off += int64(skip) * fsBlock
	p := pattern((1+rng.IntN(3-skip))*fsBlock, byte(rng.Uint32()))
	var err error
	switch rng.IntN(16) {
	case 0:
		clear(p)
		err = l.v.Unmap(ctx, l.call, ranges(off, int64(len(p))))
	case 1:
		p = p[:512]
		err = smallWrites["sector"].write(l, nil, p, off)
	case 2:
		p = p[:512]
		err = smallWrites["compare and write"].write(l, r.want[off:][:512], p, off)
	default:
		err = l.do(aligned(p), off, true)
	}
	copy(r.want[off:], p)
	return err
}

// Neighbours in one unit are written, overwritten, unmapped and read at once, after snapshots and in holes.
func TestNeighboursStay(t *testing.T) {
	t.Parallel()
	seed, v := seeds.One(t), scratch(t, filesystem.XFS)
	o := v.image(t, "a", neighbourSize)
	r := &neighbourRun{l: v.attachLocal(t, "a"), want: make([]byte, neighbourSize)}
	for round := range uint64(24) {
		name, before := fmt.Sprint("s", round), bytes.Clone(r.want)
		v.takeSnapshot(t, name, "a")
		if round%3 == 2 {
			clear(r.want)
			if err := v.Unmap(ctx, o.call, ranges(0, neighbourSize)); err != nil {
				t.Fatal(err)
			}
		}
		var workers sync.WaitGroup
		for worker := range neighbourWorkers {
			workers.Go(func() {
				rng := rand.New(rand.NewPCG(seed, round<<8|uint64(worker)))
				for range 8 {
					if err := r.step(rng, worker); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		workers.Wait()
		if !bytes.Equal(o.read(t, 0, neighbourSize), r.want) ||
			!bytes.Equal(v.content(t, name, "a", neighbourSize), before) {
			t.Fatalf("round %d: the image or its snapshot has another content", round)
		}
	}
}

// sharedFixture returns an image of shared blocks, and what it holds.
func sharedFixture(t *testing.T) (*carrierFixture, []byte) {
	x := newCarrierFixture(t, filesystem.XFS, coordinator.Options{}, nil)
	want := pattern(carriedSize, 1)
	x.write(t, want, 0)
	x.v.takeSnapshot(t, "s", "disk")
	return x, want
}

func (x *carrierFixture) start(t *testing.T, all ...*protocol.Transfer) {
	t.Helper()
	if len(x.k.Start(all)) != 0 {
		t.Fatal("not begun")
	}
}

// A unit is committed, granted and overwritten while the next batch writes another of its blocks.
func TestUncommittedUnitIsNotFilledAgain(t *testing.T) {
	t.Parallel()
	x, want := sharedFixture(t)
	var reads, commits atomic.Int32
	second, overwritten := make(chan struct{}), make(chan struct{})
	large := pattern(mib+fsBlock, 3) // the first commit does not wait for it
	x.v.OnStep(func(step string) {
		switch {
		case step == "units read" && reads.Add(1) == 1:
			x.start(t, writeTransfer(pattern(fsBlock, 3), fsBlock), writeTransfer(large, mib))
		case step == "units read":
			close(second)
			<-overwritten
		case step == "batch written" && commits.Add(1) == 1:
			<-second
		}
	})
	x.write(t, pattern(fsBlock, 2), 0)
	x.write(t, pattern(fsBlock, 4), 2*fsBlock)
	close(overwritten)
	x.await(t, 2, true)
	copy(want[mib:], large)
	for off, seed := range map[int]byte{0: 2, fsBlock: 3, 2 * fsBlock: 4} {
		copy(want[off:], pattern(fsBlock, seed))
	}
	if !bytes.Equal(x.read(t, 0, carriedSize), want) {
		t.Error("NeighboursStay: a write is lost")
	}
}

// One batch has writes that share units, one that covers a unit which another is in, and one that is
// aborted after its unit was read.
func TestWritesOfABatchAreMerged(t *testing.T) {
	t.Parallel()
	x, want := sharedFixture(t)
	var batch []*protocol.Transfer
	add := func(off, n int, seed byte) {
		batch = append(batch, writeTransfer(pattern(n, seed), int64(off)))
		copy(want[off:], pattern(n, seed))
	}
	add(0, fsBlock, 2)
	add(2*fsBlock, 3*defaultUnit, 3)
	add(3*defaultUnit+3*fsBlock, fsBlock, 4)
	batch = append(batch, writeTransfer(want[defaultUnit:][:fsBlock], defaultUnit)) // the same bytes, so in any order
	aborted, late := new(atomic.Bool), writeTransfer(pattern(fsBlock, 5), fsBlock)
	late.Limit.Aborted = aborted
	var reads atomic.Int32
	x.v.OnStep(func(step string) {
		if step == "units read" && reads.Add(1) == 1 {
			x.start(t, append(batch, late)...)
		} else if step == "units read" {
			aborted.Store(true)
		}
	})
	x.write(t, want[mib:][:fsBlock], mib)
	for range len(batch) + 1 {
		if tr := <-x.back; tr.Done == (tr == late) {
			t.Errorf("at %d: done is %v", tr.Off, tr.Done)
		}
	}
	if !bytes.Equal(x.read(t, 0, carriedSize), want) {
		t.Error("the image is not what was acknowledged")
	}
	if l := x.v.layoutOf(t, x.call); !l.Is(layout.Range{Len: 4 * defaultUnit}, layout.State.Writable) {
		t.Errorf("not all units are filled: %v", l.Extents())
	}
}

// The old block of a filled unit may belong to somebody else by the time a slow read reaches it.
func TestReadBesideAFillIsRepeated(t *testing.T) {
	t.Parallel()
	x, _ := sharedFixture(t)
	x.gate.set(true)
	beside := &protocol.Transfer{Buf: alignedFor(fsBlock), Off: fsBlock}
	far := &protocol.Transfer{Buf: alignedFor(fsBlock), Off: mib}
	x.start(t, beside, far)
	eventually.True(t, "the reads on the lane", func() bool { return x.gate.held() == 2 })
	x.write(t, pattern(fsBlock, 2), 0)
	x.gate.set(false)
	if _, _ = <-x.back, <-x.back; beside.Done || !far.Done {
		t.Errorf("done beside the write: %v, far from it: %v", beside.Done, far.Done)
	}
}

// A volume without room for a unit still takes a block.
func TestWriteWithoutRoomForItsUnit(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS).withUnit(mib)
	o := v.image(t, "a", 4*mib)
	want := pattern(4*mib, 1)
	o.write(t, want, 0)
	v.takeSnapshot(t, "s", "a")
	room := v.image(t, "room", mib/2)
	room.write(t, want[:mib/2], 0)
	v.exhaust(t)
	if err := v.Unmap(ctx, room.call, ranges(0, mib/2)); err != nil {
		t.Fatal(err)
	}
	o.write(t, pattern(fsBlock, 2), mib+fsBlock)
	if !bytes.Equal(v.attach(t, protocol.SnapshotPath("s", "a")).read(t, 0, 4*mib), want) {
		t.Error("SnapshotFixed: the snapshot changed")
	}
	copy(want[mib+fsBlock:], pattern(fsBlock, 2))
	if l := v.layoutOf(t, o.call); l.Bytes(layout.Written) != fsBlock || !bytes.Equal(o.read(t, 0, 4*mib), want) {
		t.Errorf("more than the block is writable, or the content is another: %v", l.Extents())
	}
}

// The power is cut before and after units are written. A block has what was acknowledged, or else what
// it had or what was being written to it.
func TestPowerCutKeepsNeighbours(t *testing.T) {
	t.Parallel()
	const size, step = 2 * mib, 5 * fsBlock
	dev, epoch := format(t, filesystem.XFS, 400*mib, loopdev.Options{}), uint64(1)
	v := mountAt(t, dev, epoch)
	for _, at := range []string{"units read", "batch written"} {
		o, old, block := v.image(t, at, size), pattern(size, 1), pattern(fsBlock, 2)
		o.write(t, old[:size/2], 0)
		clear(old[size/2:])
		v.takeSnapshot(t, fmt.Sprint("s", epoch), at)
		var reached atomic.Int32
		v.OnStep(func(step string) {
			if step == at && reached.Add(1) == 3 {
				_ = v.Shutdown()
			}
		})
		var stored [size / step]bool
		var writers sync.WaitGroup
		for first := range 8 {
			writers.Go(func() {
				for i := first * len(stored) / 8; i < (first+1)*len(stored)/8; i++ {
					stored[i] = v.Write(ctx, o.call, block, int64(i*step), false) == nil
				}
			})
		}
		writers.Wait()
		_ = v.Handover(ctx) // it complains of the shutdown
		epoch++
		v = mountAt(t, dev, epoch)
		got := v.attach(t, at).read(t, 0, size)
		for i, ok := range stored {
			if ok || bytes.Equal(got[i*step:][:fsBlock], block) {
				copy(old[i*step:], block)
			}
		}
		if reached.Load() < 3 || !bytes.Equal(got, old) {
			t.Errorf("%s was reached %d times; the content is right: %v", at, reached.Load(), bytes.Equal(got, old))
		}
	}
}

// Near the end of the space no fill is tried, so nothing is withheld.
func TestNothingIsFilledOnANearlyFullVolume(t *testing.T) {
	t.Parallel()
	x, _ := sharedFixture(t)
	space, _ := x.v.Space(ctx)
	most := protocol.CreateOptions{Size: space.Free - 32*mib, Thick: true}
	if err := x.v.Create(ctx, x.v.meta(), "thick", most); err != nil {
		t.Fatal(err)
	}
	x.write(t, pattern(fsBlock, 2), 0)
	if l := x.v.layoutOf(t, x.call); l.Bytes(layout.Written) != fsBlock || l.Bytes(layout.Withheld) != 0 {
		t.Errorf("more than the block has changed: %v", l.Extents())
	}
}

// shrinkingVolume returns an image of two shared units of 1 MiB. Once the first units have been read,
// the volume has only room bytes free.
func shrinkingVolume(t *testing.T, room int64) (*volume, *attachedImage) {
	v := scratch(t, filesystem.XFS).withUnit(mib)
	o, spare := v.image(t, "a", 2*mib), v.image(t, "spare", room)
	o.write(t, pattern(2*mib, 1), 0)
	spare.write(t, pattern(int(room), 1), 0)
	v.takeSnapshot(t, "s", "a")
	var reached atomic.Bool
	v.OnStep(func(step string) {
		if step == "units read" && !reached.Swap(true) {
			if err := v.ExhaustBut(spare.call, func() { v.exhaust(t) }); err != nil {
				t.Error(err)
			}
		}
	})
	return v, o
}

func TestFailedFillIsDescribedAgain(t *testing.T) {
	t.Parallel()
	v, o := shrinkingVolume(t, mib/2)
	o.write(t, pattern(fsBlock, 2), 0)
	eventually.True(t, "nothing is withheld", func() bool { return v.layoutOf(t, o.call).Bytes(layout.Withheld) == 0 })
	if l := v.layoutOf(t, o.call); l.Bytes(layout.Written) != fsBlock {
		t.Errorf("not just the block is writable: %v", l.Extents())
	}
}

// The volume has room for one of the two units of a COMPARE AND WRITE, and not for its other half.
func TestHalfStoredCompareAndWriteHasNoOutcome(t *testing.T) {
	t.Parallel()
	v, o := shrinkingVolume(t, mib+mib/4)
	old, p := pattern(mib, 1), pattern(mib, 2)
	_, err := v.CompareAndWrite(ctx, o.call, old, p, mib/2, false)
	if got := o.read(t, mib/2, mib); bytes.Equal(got, old) || bytes.Equal(got, p) || !errors.Is(err, protocol.ErrOutcome) {
		t.Errorf("unchanged: %v, stored: %v, error: %v", bytes.Equal(got, old), bytes.Equal(got, p), err)
	}
}

func TestUnalignedUnmapFillsItsUnits(t *testing.T) {
	t.Parallel()
	x, want := sharedFixture(t)
	const off, n = defaultUnit - 512, 1024
	if err := x.v.Unmap(ctx, x.call, ranges(off, n)); err != nil {
		t.Fatal(err)
	}
	clear(want[off:][:n])
	l := x.v.layoutOf(t, x.call)
	if l.Bytes(layout.Written) != 2*defaultUnit || !bytes.Equal(x.read(t, 0, carriedSize), want) {
		t.Errorf("not both units are filled, or the content is another: %v", l.Extents())
	}
}
