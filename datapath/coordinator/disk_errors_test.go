package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"

	"lunar/datapath/coordinator"
	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

func TestMain(m *testing.M) {
	faultdisk.Main()
	os.Exit(m.Run())
}

const (
	sweepBlock = 4096
	// A sieve has data in every other block. Its extents fill several leaves of ext4's extent tree and, once they are
	// shared, of XFS's tree of reference counts.
	sieveSize = 1200 * 2 * sweepBlock
	// A sample shares a few blocks from all over the sieve, so its short extent list needs all those leaves.
	sampleExtents = 8
	sampleSize    = 2 * sampleExtents * sweepBlock
	scatteredSize = 1 << 20
)

// volumeContents has the content of images and snapshots by path. nil stands for a file that does not exist.
type volumeContents map[string][]byte

// errorSweep is a volume that starts from the same state for each disk error.
type errorSweep struct {
	disk     *faultdisk.Disk
	dev      *device.Device
	last     *volume
	baseline volumeContents
}

// sweptOperation is a long operation, and what it may leave behind.
type sweptOperation struct {
	name string
	// run returns the operation's error. It fails the test for a wrong answer.
	run func(t *testing.T, v *volume) error
	// result lists the files that differ from the baseline after a success. After an error each may have either content.
	result volumeContents
	// inParts means that after an error each sector may have either content.
	inParts bool
}

func newFaultyDisk(t *testing.T, fs filesystem.Type) (*faultdisk.Disk, *device.Device) {
	disk := faultdisk.New(t)
	dev := openDevice(t, disk.Path)
	must(t, filesystem.Format(ctx, dev, filesystem.FormatOptions{FS: fs}))
	return disk, dev
}

func newErrorSweep(t *testing.T, fs filesystem.Type) *errorSweep {
	s := &errorSweep{baseline: volumeContents{}}
	s.disk, s.dev = newFaultyDisk(t, fs)
	v := mountWith(t, s.dev, coordinator.Options{Epoch: 1}.FinishingOnDemand()).withUnit(sweepBlock)
	s.last = v
	sieve := v.image(t, "sieve", sieveSize)
	for off := int64(0); off < sieveSize; off += mib {
		sieve.write(t, pattern(int(min(mib, sieveSize-off)), byte(off/mib)), off)
	}
	var holes []layout.Range
	for off := int64(sweepBlock); off < sieveSize; off += 2 * sweepBlock {
		holes = append(holes, layout.Range{Off: off, Len: sweepBlock})
	}
	must(t, v.Unmap(ctx, sieve.call, holes))
	scattered := v.image(t, "scattered", scatteredSize)
	for _, piece := range []int64{3, 1, 2, 0} { // a first write allocates a whole piece
		scattered.write(t, pattern(sweepBlock, byte(piece)), piece*scatteredSize/4)
		scattered.write(t, pattern(sweepBlock, byte(piece+4)), (piece+1)*scatteredSize/4-sweepBlock)
	}
	// A shrink of this image meets an unwritten extent first, and then data, which is shared on XFS.
	must(t, v.Create(ctx, v.meta(), "thick", protocol.CreateOptions{Size: sampleSize, Thick: true}))
	thick := v.attach(t, "thick")
	if fs == filesystem.XFS {
		must(t, v.Copy(ctx, thick.call, sampleSize-sweepBlock, sieve.call, layout.Range{Len: sweepBlock}))
	} else {
		thick.write(t, pattern(sweepBlock, 1), sampleSize-sweepBlock)
	}
	must(t, v.Detach(ctx, thick.call, thick.id))
	addMixed(t, v)
	paths := []string{"scattered", "thick", "mixed"}
	if fs == filesystem.XFS {
		paths = append(paths, addSamples(t, v, sieve)...)
		paths = append(paths, addOrphans(t, v)...)
	}
	must(t, v.Detach(ctx, sieve.call, sieve.id), v.Detach(ctx, scattered.call, scattered.id))
	for _, path := range paths {
		s.baseline[path] = v.readWhole(t, path)
	}
	if fs == filesystem.XFS {
		v.takeSnapshot(t, "unfinished", "inherited")
		s.baseline[protocol.SnapshotPath("unfinished", "inherited")] = s.baseline["inherited"]
	}
	must(t, v.Handover(ctx))
	s.disk.Save(t)
	return s
}

// addMixed makes the closed image "mixed". A background pass moves its first two pieces, and fills its last in place.
func addMixed(t *testing.T, v *volume) {
	o := v.image(t, "mixed", 4*thinPiece)
	for _, piece := range []int64{3, 1, 0} {
		o.write(t, pattern(thinPiece/2, byte(piece)), piece*thinPiece)
	}
	must(t, v.Detach(ctx, o.call, o.id))
}

// addSamples makes the closed images "image" and "inherited", and the snapshot "old" of the first.
func addSamples(t *testing.T, v *volume, sieve *attachedImage) (paths []string) {
	must(t, v.Clone(ctx, v.meta(), "sieve", "sieve-clone"))
	for _, path := range []string{"inherited", "image"} {
		o := v.image(t, path, sampleSize)
		for i := range int64(sampleExtents) {
			from := layout.Range{Off: i * sieveSize / sampleExtents, Len: sweepBlock}
			must(t, v.Copy(ctx, o.call, 2*i*sweepBlock, sieve.call, from))
		}
		if path == "image" {
			v.takeSnapshot(t, "old", path)
			must(t, v.AwaitSnapshots(ctx))
			o.write(t, pattern(sweepBlock, 0x77), sweepBlock)
		}
		must(t, v.Detach(ctx, o.call, o.id))
	}
	return []string{"inherited", "image", protocol.SnapshotPath("old", "image")}
}

// addOrphans makes the image "reborn", and two snapshots of its path: "orphan" of an earlier image, and "own".
func addOrphans(t *testing.T, v *volume) (paths []string) {
	for i, name := range []string{"orphan", "own"} {
		o := v.image(t, "reborn", sweepBlock)
		o.write(t, pattern(sweepBlock, byte(i)), 0)
		v.takeSnapshot(t, name, "reborn")
		must(t, v.AwaitSnapshots(ctx), v.Detach(ctx, o.call, o.id))
		if name == "orphan" {
			must(t, v.EvictAttributes(name, "reborn"), v.Delete(ctx, v.meta(), "reborn"))
		}
	}
	return []string{"reborn", protocol.SnapshotPath("orphan", "reborn"), protocol.SnapshotPath("own", "reborn")}
}

// mount begins a new term, whose caches are as cold as after a failover.
func (s *errorSweep) mount(t *testing.T) *volume {
	o := coordinator.Options{Epoch: s.last.Epoch() + 1, Engine: s.last.engine}
	s.last = mountWith(t, s.dev, o.FinishingOnDemand())
	return s.last
}

// trial runs the operation under one fault. See faultdisk.Trial.
func (s *errorSweep) trial(t *testing.T, op sweptOperation, fault faultdisk.Faults) (injected bool, err error) {
	s.disk.RollBack(t)
	v := s.mount(t)
	fault.WholePages = true
	s.disk.Set(t, fault)
	err = op.run(t, v)
	s.disk.CutPower(t) // which a success must survive
	v.endOnDeadDisk(t)
	injected = s.disk.Set(t, faultdisk.Faults{}).Failed
	v = s.mount(t)
	if wrong := s.compare(t, v, op, err == nil); wrong != nil {
		t.Error(wrong)
	}
	must(t, v.Handover(ctx))
	return injected, err
}

// endOnDeadDisk ends the term after a power cut.
func (v *volume) endOnDeadDisk(t *testing.T) {
	must(t, v.Shutdown())
	if err := v.Handover(ctx); err != nil && !errors.Is(err, coordinator.ErrUnclean) {
		t.Fatal(err)
	}
}

func (s *errorSweep) compare(t *testing.T, v *volume, op sweptOperation, succeeded bool) error {
	result := op.result
	v.countChained(t)
	for path, want := range s.baseline {
		if _, changes := result[path]; !changes && !bytes.Equal(v.readIfPresent(t, path), want) {
			return fmt.Errorf("%s has changed", path)
		}
	}
	if _, renames := result["renamed"]; renames {
		succeeded = v.readIfPresent(t, "renamed") != nil || succeeded // the snapshots must then have followed
	}
	for path, want := range result {
		got := v.readIfPresent(t, path)
		if op.inParts && !succeeded && isSectorMix(got, s.baseline[path], want) {
			continue
		}
		if !bytes.Equal(got, want) && (succeeded || !bytes.Equal(got, s.baseline[path])) {
			return fmt.Errorf("%s has %d bytes, of which %d are zero; want %d and %d",
				path, len(got), bytes.Count(got, []byte{0}), len(want), bytes.Count(want, []byte{0}))
		}
	}
	return nil
}

// isSectorMix reports whether got is on the way from before to after, which is not longer.
func isSectorMix(got, before, after []byte) bool {
	if len(got) < len(after) || len(got) > len(before) {
		return false
	}
	for off := int64(0); off < int64(len(got)); off += layout.Sector {
		r := layout.Range{Off: off, Len: layout.Sector}
		if sector := bytesIn(got, r); !bytes.Equal(sector, bytesIn(before, r)) && !bytes.Equal(sector, bytesIn(after, r)) {
			return false
		}
	}
	return true
}

func (v *volume) readIfPresent(t *testing.T, path string) []byte {
	p, err := v.tryReadWhole(path)
	if isMissing(err) {
		return nil
	}
	must(t, err)
	return p
}

func (v *volume) tryReadWhole(path string) ([]byte, error) {
	g, id, err := v.Attach(ctx, "n1", path, noopHolder{})
	if err != nil {
		return nil, err
	}
	p := make([]byte, g.Size)
	return p, errors.Join(v.Read(ctx, g.Call, p, 0), v.Detach(ctx, g.Call, id))
}

// mapsAllData fails the test if a map that came without an error omits data.
func mapsAllData(t *testing.T, m coordinator.SnapshotMap, err error, want int64) error {
	var got int64
	for _, c := range m.Data {
		got += c.Len
	}
	if err == nil && got != want {
		t.Errorf("the map has %d of %d bytes", got, want)
	}
	return err
}

// commonOperations work on both file systems. They examine an image whose extent list needs several reads.
func (s *errorSweep) commonOperations(path string, data, lastData int64) []sweptOperation {
	return []sweptOperation{
		{name: "compare", run: func(t *testing.T, v *volume) error { // what a move copies
			f, err := v.File(ctx, path)
			if err != nil {
				return err
			}
			m, err := v.Parts().Comparer.Compare(ctx, coordinator.FileRef{Path: path, ID: f.ID}, coordinator.FileRef{})
			return mapsAllData(t, m, err, data)
		}},
		{name: "find-data", run: func(t *testing.T, v *volume) error { // what a move checks its copy by
			f, err := v.File(ctx, path)
			if err != nil {
				return err
			}
			r := layout.Range{Off: lastData - sweepBlock, Len: 3 * sweepBlock}
			found, err := v.Parts().Comparer.FindData(ctx, coordinator.FileRef{Path: path, ID: f.ID}, []layout.Range{r})
			if err == nil && !slices.ContainsFunc(found, layout.Range{Off: lastData, Len: sweepBlock}.Overlaps) {
				t.Errorf("the data at %d is not among %v", lastData, found)
			}
			return err
		}},
		{name: "mapped", run: func(t *testing.T, v *volume) error { // what hosts and exports skip
			g, id, err := v.Attach(ctx, "n1", path, noopHolder{})
			if err != nil {
				return err
			}
			mapped, _, err := v.Mapped(ctx, g.Call, lastData)
			if err == nil && !mapped {
				t.Error("data is reported as a hole")
			}
			return errors.Join(err, v.Detach(ctx, g.Call, id))
		}},
		{name: "shrink", run: func(t *testing.T, v *volume) error {
			err := v.Resize(ctx, v.meta(), "thick", sweepBlock, false)
			if err == nil {
				t.Error("data was cut off")
			}
			if errors.Is(err, coordinator.ErrHoldsData) {
				return nil
			}
			return err
		}},
		{name: "grow", run: func(_ *testing.T, v *volume) error {
			return v.Resize(ctx, v.meta(), "scattered", scatteredSize+sweepBlock, false)
		}, result: volumeContents{"scattered": slices.Concat(s.baseline["scattered"], make([]byte, sweepBlock))}},
		{name: "defragment", run: func(_ *testing.T, v *volume) error {
			p, err := v.Parts().Defragmenter.Defragment(ctx, "n1", "scattered", noProgress)
			if err == nil && p.Moved == 0 {
				return fmt.Errorf("nothing was moved: %+v", p)
			}
			return err
		}},
		{name: "background-pass", run: func(_ *testing.T, v *volume) error {
			p, err := v.DefragmentOnce(ctx, "mixed")
			if err == nil && p.Moved != 3*thinPiece {
				return fmt.Errorf("not all was rewritten: %+v", p)
			}
			return err
		}},
	}
}

func (s *errorSweep) snapshotOperations() []sweptOperation {
	image, old := s.baseline["image"], s.baseline[protocol.SnapshotPath("old", "image")]
	return []sweptOperation{
		{name: "snapshot", run: func(_ *testing.T, v *volume) error {
			if _, err := v.Snapshot(ctx, v.meta(), "new", []string{"image"}); err != nil {
				return err
			}
			return v.AwaitSnapshots(ctx)
		}, result: volumeContents{protocol.SnapshotPath("new", "image"): image}},
		{name: "finish", run: func(_ *testing.T, v *volume) error { return v.AwaitSnapshots(ctx) }},
		{name: "revert", run: func(_ *testing.T, v *volume) error {
			return v.Revert(ctx, v.meta(), "old", "image")
		}, result: volumeContents{"image": old}},
		{name: "revert-orphan", run: func(t *testing.T, v *volume) error {
			err := v.Revert(ctx, v.meta(), "orphan", "reborn")
			if err == nil {
				t.Error("an image was reverted to the snapshot of another image")
			}
			if errors.Is(err, coordinator.ErrNotFound) {
				return nil
			}
			return err
		}},
		{name: "rename", run: func(_ *testing.T, v *volume) error {
			return v.Rename(ctx, v.meta(), "reborn", "renamed")
		}, result: volumeContents{
			"reborn": nil, "renamed": s.baseline["reborn"], protocol.SnapshotPath("orphan", "renamed"): nil,
			protocol.SnapshotPath("own", "reborn"): nil, protocol.SnapshotPath("own", "renamed"): s.baseline["reborn"],
		}},
		{name: "clone", run: func(_ *testing.T, v *volume) error {
			return v.Clone(ctx, v.meta(), "image", "clone")
		}, result: volumeContents{"clone": image}},
		{name: "clone-snapshot", run: func(_ *testing.T, v *volume) error {
			return v.CloneSnapshot(ctx, v.meta(), "old", "image", "clone")
		}, result: volumeContents{"clone": old}},
		{name: "copy-snapshot", run: func(_ *testing.T, v *volume) error {
			return v.Parts().Snapshots.CopySnapshot(ctx, v.meta(), "old", "copy")
		}, result: volumeContents{protocol.SnapshotPath("copy", "image"): old}},
		{name: "map-snapshot", run: func(t *testing.T, v *volume) error { // what a backup or replica reads
			m, err := v.Parts().Comparer.MapSnapshot(ctx, protocol.Snapshot{Name: "old", Path: "image"},
				protocol.Snapshot{})
			return mapsAllData(t, m, err, sampleExtents*sweepBlock)
		}},
	}
}

// TestDiskErrors fails each read, write and flush of each long operation in turn. The operation must give the right
// result, or an error with its source intact. It needs Linux 6.1, whose FIEMAP hides a failed read.
func TestDiskErrors(t *testing.T) {
	loopdev.NeedsDirect(t)
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) {
			s := newErrorSweep(t, fs)
			operations := s.commonOperations("sieve", sieveSize/2, sieveSize-2*sweepBlock)
			if fs == filesystem.XFS {
				operations = slices.Concat(s.snapshotOperations(),
					s.commonOperations("image", (sampleExtents+1)*sweepBlock, sampleSize-2*sweepBlock))
			}
			for _, op := range operations {
				t.Run(op.name, func(t *testing.T) {
					_, refused := faultdisk.Sweep(t, faultdisk.EveryRequest, func(f faultdisk.Faults) (bool, error) {
						return s.trial(t, op, f)
					})
					if refused == 0 && (op.name != "shrink" || fs == filesystem.XFS) { // ext4 has that map in the inode
						t.Error("no fault has reached the operation")
					}
				})
			}
		})
	}
	t.Run("interrupted-rename", sweepInterruptedRename)
}

const (
	renameRecord = filesystem.HiddenFolder + "/renaming"
	savedRecord  = filesystem.HiddenFolder + "/saved"
)

// newInterruptedRename renames "reborn" to "renamed", a path at which a deleted image has left the snapshot "stranger".
// The snapshots have not followed, and the rename's record is at savedRecord, where no mount finds it.
func newInterruptedRename(t *testing.T) *errorSweep {
	s := &errorSweep{}
	s.disk, s.dev = newFaultyDisk(t, filesystem.XFS)
	v := mountWith(t, s.dev, coordinator.Options{Epoch: 1}.FinishingOnDemand())
	s.last = v
	addOrphans(t, v)
	o := v.image(t, "renamed", sweepBlock)
	v.takeSnapshot(t, "stranger", "renamed")
	must(t, v.AwaitSnapshots(ctx), v.Detach(ctx, o.call, o.id), v.Delete(ctx, v.meta(), "renamed"))
	v.OnStep(func(step string) {
		if step == "rename recorded" {
			must(t, v.RenameUnlocked(renameRecord, savedRecord))
		}
	})
	must(t, v.Rename(ctx, v.meta(), "reborn", "renamed"), v.Handover(ctx))
	s.disk.Save(t)
	return s
}

// sweepInterruptedRename fails each request of a revert that finds a rename which the mount could not complete.
func sweepInterruptedRename(t *testing.T) {
	s := newInterruptedRename(t)
	revert := func(v *volume) error {
		err := v.Revert(ctx, v.meta(), "stranger", "renamed")
		if err == nil {
			t.Error("an image was reverted to the snapshot of another image")
		}
		if errors.Is(err, coordinator.ErrNotFound) {
			return nil
		}
		return err
	}
	discards := 0
	faultdisk.Sweep(t, faultdisk.EveryRequest, func(fault faultdisk.Faults) (injected bool, err error) {
		s.disk.RollBack(t)
		v := s.mount(t)
		must(t, v.RenameUnlocked(savedRecord, renameRecord))
		fault.WholePages = true
		s.disk.Set(t, fault)
		err = revert(v)
		if fault.BadSector && errors.Is(err, catalog.ErrRenameRecord) {
			discards++
			s.wantRecordDiscarded(t, err)
			return true, err
		}
		s.disk.CutPower(t)
		v.endOnDeadDisk(t)
		injected = s.disk.Set(t, faultdisk.Faults{}).Failed
		v = s.mount(t)
		if v.readIfPresent(t, protocol.SnapshotPath("own", "renamed")) == nil {
			t.Error("the snapshot has not followed its image")
		}
		must(t, revert(v), v.Handover(ctx))
		return injected, err
	})
	if discards == 0 {
		t.Error("no bad sector has hit the record")
	}
}

// wantRecordDiscarded checks that a bad sector under the rename record ends no term, and that the operator can get rid
// of the record.
func (s *errorSweep) wantRecordDiscarded(t *testing.T, cause error) {
	if !filesystem.IsReadError(cause) {
		t.Errorf("this error would end every term: %v", cause)
	}
	must(t, s.last.Handover(ctx))
	o := coordinator.Options{Epoch: s.last.Epoch() + 1, Engine: s.last.engine, ChangedUnmounted: true}
	v := mountWith(t, s.dev, o)
	s.last = v
	must(t, v.Rename(ctx, v.meta(), "renamed", "again"), v.Handover(ctx))
}
