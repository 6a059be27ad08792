package coordinator_test

import (
	"bytes"
	"errors"
	"iter"
	"log/slog"
	"os"
	"slices"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/seeds"
)

const (
	// The chained image has data in every other block of its front. That is too many extents for an inode, also in the
	// layers, so a read error can hide a part of an extent map.
	chainedExtents = 48
	chainedFront   = 2 * chainedExtents * sweepBlock
	chainedSize    = chainedFront + 2*sweepBlock
	chainedPath    = "chained"
	// largePath is an image of which an UNMAP can be large. The other operations do not read it.
	largePath = "large"
)

func chainedSnapshot(name string) string { return protocol.SnapshotPath(name, chainedPath) }

// newChainedSweep makes an image with the copy-before-write snapshots "first", "middle" and "last", and the reflink
// snapshot "plain" between the latter two. After each snapshot, other blocks are written and unmapped.
func newChainedSweep(t *testing.T) *errorSweep {
	s := &errorSweep{baseline: volumeContents{}}
	s.disk, s.dev = newFaultyDisk(t, filesystem.XFS)
	v := mountWith(t, s.dev, coordinator.Options{Epoch: 1}.FinishingOnDemand()).withUnit(sweepBlock)
	s.last = v
	o := v.image(t, chainedPath, chainedSize)
	overwrite := func(first, step int64) {
		for i := first; i < chainedExtents; i += step {
			o.write(t, pattern(sweepBlock, byte(first*chainedExtents+i+1)), 2*i*sweepBlock)
		}
	}
	overwrite(0, 1)
	for i, name := range []string{"first", "middle", "plain", "last"} {
		v.withFormat(name != "plain").takeSnapshot(t, name, chainedPath)
		s.baseline[chainedSnapshot(name)] = o.read(t, 0, chainedSize)
		round := int64(i)
		overwrite(round+1, []int64{2, 2, 16, 5}[i])
		o.write(t, pattern(sweepBlock, byte(i)), (2*round+1)*sweepBlock) // fills a hole
		must(t, v.Unmap(ctx, o.call, ranges(2*(10+round)*sweepBlock, sweepBlock)))
	}
	s.baseline[chainedPath] = o.read(t, 0, chainedSize)

	large := v.image(t, largePath, largeChange)
	large.write(t, pattern(4*sweepBlock, 1), 0)
	large.write(t, pattern(sweepBlock, 2), largeChange-sweepBlock)
	v.takeSnapshot(t, "wide", largePath)
	large.write(t, pattern(sweepBlock, 3), sweepBlock)
	must(t, v.AwaitSnapshots(ctx), v.Handover(ctx))
	s.disk.Save(t)
	return s
}

// changeOfImage returns an operation that gives r of an image that data.
func (s *errorSweep) changeOfImage(
	name, path string, off int64, data []byte, change func(*volume, protocol.Call, layout.Range) error,
) sweptOperation {
	after := slices.Clone(s.baseline[path])
	copy(after[off:], data)
	run := func(_ *testing.T, v *volume) error {
		o, err := v.tryAttach(path)
		if err != nil {
			return err
		}
		return errors.Join(change(v, o.call, layout.Range{Off: off, Len: int64(len(data))}), v.Detach(ctx, o.call, o.id))
	}
	return sweptOperation{name: name, run: run, result: volumeContents{path: after}, inParts: true}
}

func unmapOnce(v *volume, call protocol.Call, r layout.Range) error {
	return v.Unmap(ctx, call, []layout.Range{r})
}

// chainedChanges change the image, and so have to save its data first.
func (s *errorSweep) chainedChanges() []sweptOperation {
	const at = 2 * 20 * sweepBlock
	image, data := s.baseline[chainedPath], pattern(3*sweepBlock, 0x55)
	write := func(v *volume, call protocol.Call, r layout.Range) error {
		return v.Write(ctx, call, data, r.Off, true)
	}
	copyFront := func(v *volume, call protocol.Call, r layout.Range) error {
		return v.Copy(ctx, call, r.Off, call, layout.Range{Len: r.Len})
	}
	return []sweptOperation{
		s.changeOfImage("write", chainedPath, at+layout.Sector, data, write),
		s.changeOfImage("unmap", chainedPath, at+layout.Sector, make([]byte, 4*sweepBlock), unmapOnce),
		s.changeOfImage("copy", chainedPath, at, image[:4*sweepBlock], copyFront),
		{name: "shrink", run: func(_ *testing.T, v *volume) error {
			return v.Resize(ctx, v.meta(), chainedPath, at+layout.Sector, true)
		}, result: volumeContents{chainedPath: image[:at+layout.Sector]}, inParts: true},
		{name: "defragment", run: func(_ *testing.T, v *volume) error {
			_, err := v.Parts().Defragmenter.DefragmentShared(ctx, "n1", chainedPath, noProgress)
			return err
		}},
	}
}

// andCleanUp returns a run that also waits for the background work after a change. A repeat may find it done.
func andCleanUp(change func(*volume) error) func(*testing.T, *volume) error {
	return func(_ *testing.T, v *volume) error {
		if err := change(v); err != nil {
			return err
		}
		return v.AwaitChainCleanup(ctx)
	}
}

// chainedOperations make, use and delete the snapshots.
func (s *errorSweep) chainedOperations() []sweptOperation {
	first := s.baseline[chainedSnapshot("first")]
	deletion := func(name string) sweptOperation {
		remove := func(v *volume) error { return v.DeleteSnapshot(ctx, v.meta(), name, "") }
		gone := volumeContents{chainedSnapshot(name): nil}
		return sweptOperation{name: "delete-" + name, run: andCleanUp(remove), result: gone}
	}
	return []sweptOperation{
		deletion("first"), deletion("middle"), deletion("last"),
		{name: "snapshot", run: func(_ *testing.T, v *volume) error {
			_, err := v.withFormat(true).Snapshot(ctx, v.meta(), "new", []string{chainedPath})
			return err
		}, result: volumeContents{chainedSnapshot("new"): s.baseline[chainedPath]}},
		{name: "delete-image", run: andCleanUp(func(v *volume) error {
			return v.Delete(ctx, v.meta(), chainedPath)
		}), result: volumeContents{chainedPath: nil}},
		{name: "revert", run: andCleanUp(func(v *volume) error {
			return v.Revert(ctx, v.meta(), "first", chainedPath)
		}), result: volumeContents{chainedPath: first}},
		{name: "clone-snapshot", run: func(_ *testing.T, v *volume) error {
			return v.CloneSnapshot(ctx, v.meta(), "first", chainedPath, "clone")
		}, result: volumeContents{"clone": first}},
		{name: "copy-snapshot", run: func(_ *testing.T, v *volume) error {
			if err := v.withFormat(true).Parts().Snapshots.CopySnapshot(ctx, v.meta(), "first", "copy"); err != nil {
				return err
			}
			return v.AwaitSnapshots(ctx)
		}, result: volumeContents{chainedSnapshot("copy"): first}},
		{name: "convert", run: func(_ *testing.T, v *volume) error { return v.convertToReflinks() }},
		{name: "read", run: func(t *testing.T, v *volume) error {
			got, err := v.tryReadWhole(chainedSnapshot("first"))
			if err == nil && !bytes.Equal(got, first) {
				t.Error("the snapshot has another content")
			}
			return err
		}},
		{name: "map-snapshot", run: s.mapChained}, // what a backup or replica reads
	}
}

func (s *errorSweep) mapChained(t *testing.T, v *volume) error {
	first, last := s.baseline[chainedSnapshot("first")], s.baseline[chainedSnapshot("last")]
	m, err := v.Parts().Comparer.MapSnapshot(ctx,
		protocol.Snapshot{Name: "last", Path: chainedPath}, protocol.Snapshot{Name: "first", Path: chainedPath})
	if err == nil && !bytes.Equal(copyByMap(nil, last, m.Data, m.Data), last) {
		t.Errorf("the map omits data: %v", m.Data)
	}
	if err == nil && !bytes.Equal(copyByMap(first, last, m.Changes, m.Data), last) {
		t.Errorf("the map omits changes: %v", m.Changes)
	}
	return err
}

// goingOn returns an operation after whose error the term goes on with a healthy disk, if it can. What the coordinator
// remembers of the failed try must then neither let a repeat overwrite unsaved data, nor show in a snapshot.
func (s *errorSweep) goingOn(op sweptOperation) sweptOperation {
	run := op.run
	op.run = func(t *testing.T, v *volume) error {
		err := run(t, v)
		if err == nil {
			return nil
		}
		s.disk.Heal(t)
		_ = run(t, v) // the term may have ended, or the first try may have had its effect
		for path, want := range s.baseline {
			if _, changes := op.result[path]; !changes {
				if got, err := v.tryReadWhole(path); err == nil && !bytes.Equal(got, want) {
					t.Errorf("%s has changed in the term of the error", path)
				}
			}
		}
		return err
	}
	return op
}

// sampleOrAll selects every request with LUNAR_LONG, and otherwise every seventh from a seeded start.
func sampleOrAll(t *testing.T) faultdisk.Selection {
	if os.Getenv("LUNAR_LONG") != "" {
		return faultdisk.EveryRequest
	}
	const stride = 7
	first := 1 + int(seeds.One(t)%stride)
	return func(faultdisk.Request) iter.Seq[int] {
		return func(yield func(int) bool) {
			for n := first; yield(n); n += stride {
			}
		}
	}
}

// sweepChained fails the selected requests of an operation, and then cuts the power at the selected writes and flushes.
func (s *errorSweep) sweepChained(t *testing.T, op sweptOperation) {
	selection := sampleOrAll(t)
	injected, _ := faultdisk.Sweep(t, selection, func(f faultdisk.Faults) (bool, error) {
		return s.trial(t, s.goingOn(op), f)
	})
	if injected == 0 {
		t.Error("no fault has reached the operation")
	}
	for cut := range selection(faultdisk.Write) {
		_, err := s.trial(t, op, faultdisk.Faults{CutAt: cut, Seed: uint64(cut)})
		if t.Failed() {
			t.Fatalf("the power was cut at request %d; the operation returns %v", cut, err)
		}
		if err == nil {
			return
		}
		if cut > 1000 {
			t.Fatalf("the operation fails without a power cut: %v", err)
		}
	}
}

// TestDiskErrorsAmongChains is TestDiskErrors for copy-before-write snapshots, and adds a power cut at each request.
// No snapshot may change, or count as damaged once the disk is healthy.
func TestDiskErrorsAmongChains(t *testing.T) {
	loopdev.NeedsDirect(t)
	s := newChainedSweep(t)
	for _, op := range slices.Concat(s.chainedChanges(), s.chainedOperations()) {
		t.Run(op.name, func(t *testing.T) { s.sweepChained(t, op) })
	}
	t.Run("mount", s.sweepMount)
	t.Run("large-unmap", func(t *testing.T) {
		s.disk.RollBack(t)
		v := s.mount(t)
		s.baseline = volumeContents{}
		for _, path := range []string{largePath, protocol.SnapshotPath("wide", largePath)} {
			s.baseline[path] = v.readWhole(t, path)
		}
		must(t, v.Handover(ctx))
		zeroes := make([]byte, largeChange-2*layout.Sector)
		s.sweepChained(t, s.changeOfImage("", largePath, layout.Sector, zeroes, unmapOnce))
	})
}

// sweepMount fails the requests of a mount. A chain that cannot be read must be neither dropped nor overlooked by the
// next write.
func (s *errorSweep) sweepMount(t *testing.T) {
	write := s.chainedChanges()[0]
	faultdisk.Sweep(t, sampleOrAll(t), func(fault faultdisk.Faults) (injected bool, err error) {
		s.disk.RollBack(t)
		fault.WholePages = true
		s.disk.Set(t, fault)
		c, err := coordinator.Open(ctx, s.dev, coordinator.Options{
			Epoch: s.last.Epoch() + 1, Engine: s.last.engine, Log: slog.New(slog.DiscardHandler),
		})
		if err == nil {
			v := &volume{Coordinator: c}
			s.disk.Heal(t)
			err = errors.Join(v.AwaitChainCleanup(ctx), write.run(t, v))
			s.disk.CutPower(t)
			v.endOnDeadDisk(t)
		}
		injected = s.disk.Set(t, faultdisk.Faults{}).Failed
		must(t, s.dev.WaitUnused(ctx))
		v := s.mount(t)
		must(t, s.compare(t, v, write, err == nil), v.Handover(ctx))
		return injected, err
	})
}
