package coordinator_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// mapBlockMagic begins each block of an extent map on XFS.
const mapBlockMagic = "BMA3"

// coldDisk has an XFS with the fragmented image "aged", its snapshot "s", and the small image "small". The fragmented
// image "fed" has the snapshot "u", which is unfinished and has most of its extents.
type coldDisk struct {
	*faultdisk.Disk
	dev *device.Device
}

func newColdDisk(t *testing.T) coldDisk {
	disk, dev := newFaultyDisk(t, filesystem.XFS)
	v := mountWith(t, dev, coordinator.Options{Epoch: 1}.FinishingOnDemand()).withUnit(fsBlock)
	must(t, v.Create(ctx, v.meta(), "aged", protocol.CreateOptions{Size: agedEnd}))
	readOnly := v.openFile(t, "aged")
	f, err := os.OpenFile(filesystem.ProcPath(readOnly), os.O_WRONLY, 0)
	must(t, err, readOnly.Close())
	for off := int64(0); off < agedEnd; off += agedStride {
		_, err := f.WriteAt(pattern(4096, 1), off)
		must(t, err)
	}
	must(t, f.Sync(), f.Close(),
		v.ChangeAttribute(ctx, v.meta(), "aged", protocol.AttributeChange{Name: "user.a", Value: []byte("b")}),
		v.Clone(ctx, v.meta(), "aged", "fed"))
	v.takeSnapshot(t, "s", "aged")
	must(t, v.AwaitSnapshots(ctx))
	v.takeSnapshot(t, "u", "fed")
	v.closedImage(t, "small", mib, 2)
	must(t, v.AdvanceSnapshots(agedExtents-50), v.Handover(ctx))
	disk.Save(t)
	return coldDisk{disk, dev}
}

// mountHeld starts a term in which no extent map can be read until Heal.
func (d coldDisk) mountHeld(t *testing.T, o coordinator.Options) *volume {
	d.RollBack(t)
	d.Set(t, faultdisk.Faults{Hold: mapBlockMagic})
	o.Epoch = 2
	v := mountWith(t, d.dev, o.FinishingOnDemand())
	t.Cleanup(func() {
		d.Heal(t)
		_ = v.Handover(ctx) // the test may have done it
	})
	return v
}

// awaitHeld waits until XFS is stuck in that many extent maps.
func (d coldDisk) awaitHeld(t *testing.T, maps int) {
	t.Helper()
	eventually.True(t, "held reads of extent maps", func() bool { return d.Outcome(t).Matched >= maps })
}

// begin runs fn in the background.
func begin(fn func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- fn() }()
	return result
}

// await returns the result of begin. If that does not come, it heals the disk and ends the test.
func (d coldDisk) await(t *testing.T, what string, result <-chan error) error {
	t.Helper()
	select {
	case err := <-result:
		return err
	case <-time.After(eventually.Limit):
		d.Heal(t)
		t.Fatalf("%s waits for an extent map; afterwards: %v", what, <-result)
		return nil
	}
}

func (d coldDisk) completes(t *testing.T, what string, fn func() error) {
	t.Helper()
	if err := d.await(t, what, begin(fn)); err != nil {
		t.Fatalf("%s: %v", what, err)
	}
}

// attachAs attaches an image for a node. The term's end closes it.
func (d coldDisk) attachAs(t *testing.T, v *volume, node protocol.NodeID, path string) (g protocol.Grant) {
	t.Helper()
	d.completes(t, "the attach of "+path, func() (err error) {
		g, _, err = v.Attach(ctx, node, path, deafHolder{})
		return err
	})
	return g
}

// deafHolder ignores its grants.
type deafHolder struct{}

func (deafHolder) Recall(context.Context, protocol.Recall) error { return nil }
func (deafHolder) Publish(protocol.Grant)                        {}

// useOthers lists and changes everything that needs no extent map.
func useOthers(v *volume) error {
	_, listErr := v.List(ctx)
	_, folderErr := v.Folder(ctx, "")
	_, snapshotsErr := v.SnapshotEntries(ctx)
	_, statErr := v.Stat(ctx, "aged")
	_, ownErr := v.Parts().Snapshots.OwnSnapshots(ctx, "aged")
	return errors.Join(listErr, folderErr, snapshotsErr, statErr, ownErr,
		v.Create(ctx, v.meta(), "new", protocol.CreateOptions{Size: mib}),
		v.Rename(ctx, v.meta(), "new", "renamed"), v.Delete(ctx, v.meta(), "renamed"))
}

// Whether the kernel has an extent map is asked by a read with RWF_NOWAIT, which must also hold on Linux 6.1.
func TestColdExtentMapsInUserMode(t *testing.T) {
	loopdev.NeedsDirect(t)
	testColdExtentMaps(t)
}

func TestColdExtentMaps(t *testing.T) { testColdExtentMaps(t) }

// treatReadsAsLong lasts until the end of the test.
func treatReadsAsLong(t *testing.T) {
	coordinator.AllMapReadsAreLong.Store(true)
	t.Cleanup(func() { coordinator.AllMapReadsAreLong.Store(false) })
}

func testColdExtentMaps(t *testing.T) {
	d := newColdDisk(t)
	t.Run("full log", d.testFullLog)
	t.Run("handover before writeback", d.testHandoverBeforeWriteback)
	t.Run("handover called off", d.testHandoverCalledOff)
	t.Run("short read during a handover", d.testShortReadDuringHandover)
	t.Run("unreadable snapshot", d.testUnreadableSnapshotMap)
	t.Run("takeover", d.testTakeover)
	t.Run("inherited snapshot", d.testInheritedSnapshot)
	t.Run("planned handover", d.testPlannedHandover)
	t.Run("urgent handover", d.testUrgentHandover)
	t.Run("unreadable", d.testUnreadableMap)
	t.Run("trash", d.testTrash)
	d.testChanges(t)
}

func (d coldDisk) testTakeover(t *testing.T) {
	v := d.mountHeld(t, coordinator.Options{Members: []protocol.NodeID{"n1", "n2"}})
	aged := d.attachAs(t, v, "n1", "aged")
	d.awaitHeld(t, 1)
	if g := d.attachAs(t, v, "n2", "aged"); g.Size != agedEnd || g.Extents[0].State != layout.Withheld {
		t.Errorf("the second node gets %+v", g)
	}
	small := d.attachAs(t, v, "n2", "small")
	d.completes(t, "the barrier", func() error {
		return errors.Join(v.Acknowledge(ctx, "n1", 2), v.Acknowledge(ctx, "n2", 2), v.Followed(ctx))
	})
	d.completes(t, "another image", func() error {
		_, err := v.Snapshot(ctx, v.meta(), "t", []string{"small"})
		return errors.Join(err, v.Write(ctx, small.Call, pattern(4096, 3), 0, false))
	})
	d.completes(t, "the namespace", func() error { return useOthers(v) })
	d.completes(t, "a recall of all images", func() error { return errors.Join(v.Withhold(ctx), v.Grant(ctx)) })
	d.completes(t, "the image's attributes", func() error {
		value, err := v.Attribute(ctx, "aged", "user.a")
		names, listErr := v.Attributes(ctx, "aged")
		_, missing := v.Attribute(ctx, "aged", "user.c")
		if string(value) != "b" || !slices.Equal(names, []string{"user.a"}) || !errors.Is(missing, unix.ENODATA) {
			t.Errorf("value %q, names %q, a missing one: %v", value, names, missing)
		}
		return errors.Join(err, listErr)
	})
	if err := d.await(t, "a refusal", begin(func() error { return v.Delete(ctx, v.meta(), "aged") })); !errors.Is(
		err, coordinator.ErrInUse) {
		t.Errorf("the deletion of the open image: %v", err)
	}
	d.checkRefusals(t, v, aged.Call, small.Call)
	if waiting := v.WaitingImages(); len(waiting) != 1 || waiting["aged"].IsZero() {
		t.Errorf("waiting images: %v", waiting)
	}

	p := make([]byte, 4096)
	read := begin(func() error { return v.Read(ctx, aged.Call, p, agedStride) })
	d.Heal(t)
	if err := d.await(t, "the read", read); err != nil || !bytes.Equal(p, pattern(4096, 1)) {
		t.Errorf("wrong data after the wait: %v", err)
	}
	if waiting := v.WaitingImages(); len(waiting) > 0 {
		t.Errorf("waiting images: %v", waiting)
	}
}

// checkRefusals checks that no call of a node waits at the coordinator.
func (d coldDisk) checkRefusals(t *testing.T, v *volume, cold, warm protocol.Call) {
	cold.Once.Node, warm.Once.Node = "n2", "n2"
	p, block := aligned(make([]byte, 4096)), layout.Range{Len: 4096}
	for name, call := range map[string]func() error{
		"read":    func() error { return v.Read(ctx, cold, p, 0) },
		"write":   func() error { return v.Write(ctx, cold, p, 0, false) },
		"bytes":   func() error { return v.WriteBytes(ctx, cold, p, 1) },
		"flush":   func() error { return v.Flush(ctx, cold) },
		"unmap":   func() error { return v.Unmap(ctx, cold, []layout.Range{block}) },
		"mapped":  func() error { _, _, err := v.Mapped(ctx, cold, 0); return err },
		"compare": func() error { _, err := v.CompareAndWrite(ctx, cold, p, p, 0, false); return err },
		"copy":    func() error { return v.Copy(ctx, cold, 0, warm, block) },
	} {
		if err := d.await(t, name, begin(call)); !errors.Is(err, protocol.ErrLoading) {
			t.Errorf("%s: %v", name, err)
		}
	}
	err := d.await(t, "a copy from it", begin(func() error { return v.Copy(ctx, warm, 0, cold, block) }))
	if !errors.Is(err, protocol.ErrUnsent) || errors.Is(err, protocol.ErrLoading) {
		t.Errorf("a copy from the cold image: %v", err)
	}
	if rest := v.Carrier(cold, protocol.AnyLane, func([]*protocol.Transfer) {}).Start([]*protocol.Transfer{{Buf: p}}); len(rest) != 1 {
		t.Error("a lane has taken a read of the cold image")
	}
}

// A write needs the extent map of the snapshot's file too.
func (d coldDisk) testInheritedSnapshot(t *testing.T) {
	v := d.mountHeld(t, coordinator.Options{})
	fed := d.attachAs(t, v, "n1", "fed")
	d.awaitHeld(t, 2)
	v.FinishInBackground()
	write := begin(func() error { return v.Write(ctx, fed.Call, pattern(4096, 9), agedEnd-agedStride, false) })
	d.attachAs(t, v, "n2", "fed")
	d.attachAs(t, v, "n2", protocol.SnapshotPath("u", "fed"))
	d.completes(t, "the namespace", func() error { return useOthers(v) })
	if n := d.Heal(t).Matched; n != 2 {
		t.Errorf("%d extent maps are being read", n)
	}
	must(t, d.await(t, "the write", write), v.AwaitSnapshots(ctx))
	if got := v.content(t, "u", "fed", agedEnd); !bytes.Equal(got[agedEnd-agedStride:][:4096], pattern(4096, 1)) {
		t.Error("the snapshot has the later write")
	}
}

// testChanges changes a file while its extent map is being read, or while that is cold.
func (d coldDisk) testChanges(t *testing.T) {
	snapshot, size := protocol.SnapshotPath("s", "aged"), protocol.CreateOptions{Size: mib}
	for _, c := range []struct {
		name, loading string // the file whose map is being read; "" if the change itself needs a map
		change        func(v *volume) error
	}{
		{"delete", "aged", func(v *volume) error { return v.Delete(ctx, v.meta(), "aged") }},
		{"remove", "aged", func(v *volume) error { return v.RemoveFile(ctx, v.meta(), "aged") }},
		{"rename", "aged", func(v *volume) error { return v.Rename(ctx, v.meta(), "aged", "b") }},
		{"move over", "aged", func(v *volume) error { return v.MoveFile(ctx, v.meta(), "small", "aged", true) }},
		{"rename with snapshot", snapshot, func(v *volume) error { return v.Rename(ctx, v.meta(), "aged", "b") }},
		{"attribute", "aged", func(v *volume) error {
			return v.ChangeAttribute(ctx, v.meta(), "aged", protocol.AttributeChange{Name: "user.a", Remove: true})
		}},
		{"snapshot", "aged", func(v *volume) error {
			_, err := v.Snapshot(ctx, v.meta(), "t", []string{"aged"})
			return err
		}},
		{"copy snapshot", snapshot, func(v *volume) error {
			return v.Parts().Snapshots.CopySnapshot(ctx, v.meta(), "s", "t")
		}},
		{"delete snapshot", snapshot, func(v *volume) error { return v.DeleteSnapshot(ctx, v.meta(), "s", "") }},
		{"delete unfinished", "fed", func(v *volume) error { return v.DeleteSnapshot(ctx, v.meta(), "u", "") }},
		{"orphan", snapshot, func(v *volume) error {
			return errors.Join(v.RenameUnlocked("aged", "b"), v.Create(ctx, v.meta(), "aged", size))
		}},
		{"grow", "", func(v *volume) error { return v.Resize(ctx, v.meta(), "aged", 2*agedEnd, false) }},
		{"clone", "", func(v *volume) error { return v.Clone(ctx, v.meta(), "aged", "b") }},
		{"find data", "", func(v *volume) error {
			st, err := v.Stat(ctx, "aged")
			if err == nil {
				_, err = v.Parts().Comparer.FindData(ctx, coordinator.FileRef{Path: "aged", ID: st.ID},
					[]layout.Range{{Len: 4096}})
			}
			return err
		}},
		{"compare", "", func(v *volume) error {
			st, err := v.Stat(ctx, "aged")
			if err == nil {
				_, err = v.Parts().Comparer.Compare(ctx, coordinator.FileRef{Path: "aged", ID: st.ID},
					coordinator.FileRef{})
			}
			return err
		}},
		{"defragment", "", func(v *volume) error {
			stopped, stop := context.WithCancel(ctx)
			defer stop()
			_, err := v.Parts().Defragmenter.Defragment(stopped, "n1", "aged",
				func(coordinator.DefragmentProgress) { stop() })
			if errors.Is(err, context.Canceled) {
				return nil
			}
			return err
		}},
		{"revert", "", func(v *volume) error { return v.Revert(ctx, v.meta(), "s", "aged") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			v := d.mountHeld(t, coordinator.Options{})
			if c.loading != "" {
				d.startReading(t, v, c.loading)
			}
			change := begin(func() error { return c.change(v) })
			eventually.True(t, "the change waits without a lock", func() bool { return v.WaitsForMap() })
			d.completes(t, "the namespace", func() error {
				_, listErr := v.List(ctx)
				_, statErr := v.Stat(ctx, "small")
				return errors.Join(listErr, statErr, v.Create(ctx, v.meta(), "new", size))
			})
			d.Heal(t)
			must(t, d.await(t, "the change", change))
		})
	}
}

// startReading has the extent map of a closed file read, by a caller that gives up.
func (d coldDisk) startReading(t *testing.T, v *volume, path string) {
	limited, cancel := context.WithCancel(ctx)
	defer cancel()
	wait := begin(func() error { return v.AwaitExtentMap(limited, path) })
	d.awaitHeld(t, 1)
	cancel()
	if err := d.await(t, "a cancelled call", wait); !errors.Is(err, context.Canceled) {
		t.Fatalf("a cancelled wait: %v", err)
	}
}

func (d coldDisk) testTrash(t *testing.T) {
	v := d.mountHeld(t, coordinator.Options{})
	d.completes(t, "the deletion", func() error { return v.DeleteSnapshot(ctx, v.meta(), "s", "") })
	d.awaitHeld(t, 1)
	d.completes(t, "the namespace", func() error { return errors.Join(useOthers(v), v.Delete(ctx, v.meta(), "aged")) })
	if v.Parts().ExtentMaps.StopMapReads(coordinator.StopLongReads) == nil ||
		!slices.Equal(v.Parts().ExtentMaps.AwaitedMapReads(), []string{"a deleted file"}) {
		t.Errorf("a handover would wait for %q", v.Parts().ExtentMaps.AwaitedMapReads())
	}
}

// A changed inode whose extent map is being read would keep XFS from reusing its log.
func (d coldDisk) testFullLog(t *testing.T) {
	treatReadsAsLong(t)
	v := d.mountHeld(t, coordinator.Options{})
	before, err := v.NeedsWriteback("aged")
	must(t, err, v.ChangeAttribute(ctx, v.meta(), "aged", protocol.AttributeChange{Name: "user.a", Remove: true}))
	if after, err := v.NeedsWriteback("aged"); before || !after || err != nil {
		t.Errorf("a read waits before a change: %v; after it: %v, %v", before, after, err)
	}
	must(t, v.DeleteSnapshot(ctx, v.meta(), "s", ""))
	eventually.True(t, "the sweep of the trash", v.WaitsForMap)
	f := v.openFile(t, "small")
	defer f.Close()
	d.completes(t, "a transaction", func() error {
		const logSize, attributes, valueSize = 64 * mib, 64, 2900 // XFS does not log larger values
		for round := range logSize/(attributes*valueSize) + 1 {
			value := bytes.Repeat([]byte{byte(round)}, valueSize)
			for i := range attributes {
				if err := unix.Fsetxattr(int(f.Fd()), fmt.Sprint("user.", i), value, 0); err != nil {
					return err
				}
			}
			if err := f.Sync(); err != nil {
				return err
			}
		}
		return nil
	})
	d.awaitHeld(t, 1)
}

// A read that still waits for its inode's writeback neither postpones a handover nor needs a shutdown.
func (d coldDisk) testHandoverBeforeWriteback(t *testing.T) {
	treatReadsAsLong(t)
	v := d.mountHeld(t, coordinator.Options{})
	must(t, v.DeleteSnapshot(ctx, v.meta(), "s", ""))
	eventually.True(t, "the sweep of the trash", v.WaitsForMap)
	if wait := v.Parts().ExtentMaps.StopMapReads(coordinator.StopLongReads); wait != nil {
		d.completes(t, "the wait", func() error { return wait(ctx) })
	}
	d.completes(t, "the handover", func() error { return v.Handover(ctx) })
	if n := d.Outcome(t).Matched; n > 0 || v.IsShutDown() {
		t.Errorf("%d blocks of the extent map were read; shut down: %v", n, v.IsShutDown())
	}
}

// beginHandover returns the wait of a handover for the extent map of a closed snapshot.
func (d coldDisk) beginHandover(t *testing.T, v *volume) <-chan error {
	d.startReading(t, v, protocol.SnapshotPath("s", "aged"))
	wait := v.Parts().ExtentMaps.StopMapReads(coordinator.StopLongReads)
	if got := v.Parts().ExtentMaps.AwaitedMapReads(); wait == nil || !slices.Equal(got, []string{"aged@s"}) {
		t.Fatalf("the handover waits for %q", got)
	}
	return begin(func() error { return wait(ctx) })
}

func (d coldDisk) testPlannedHandover(t *testing.T) {
	treatReadsAsLong(t)
	v := d.mountHeld(t, coordinator.Options{})
	waited := d.beginHandover(t, v)
	small := d.attachAs(t, v, "n1", "small")
	read := begin(func() error { return v.AwaitExtentMap(ctx, "aged") })
	eventually.True(t, "the stopped read", v.WaitsForResume)
	d.completes(t, "a write", func() error { return v.Write(ctx, small.Call, pattern(4096, 3), 0, false) })
	if len(waited) > 0 {
		t.Error("the wait has ended before the read")
	}
	d.Heal(t)
	must(t, d.await(t, "the wait", waited))
	d.Set(t, faultdisk.Faults{Hold: mapBlockMagic})
	d.completes(t, "the handover", func() error { return v.Handover(ctx) })
	if err := <-read; !errors.Is(err, coordinator.ErrStaleEpoch) || v.IsShutDown() {
		t.Errorf("shut down: %v; the read that was left to the successor: %v", v.IsShutDown(), err)
	}
}

// An open image that needs a long read ends the wait. Its read begins if the handover is called off.
func (d coldDisk) testHandoverCalledOff(t *testing.T) {
	treatReadsAsLong(t)
	v := d.mountHeld(t, coordinator.Options{})
	waited := d.beginHandover(t, v)
	d.attachAs(t, v, "n1", "aged")
	must(t, d.await(t, "the handover beside an open image", waited))
	v.Parts().ExtentMaps.ResumeMapReads()
	d.awaitHeld(t, 2)
	if v.Parts().ExtentMaps.StopMapReads(coordinator.StopLongReads) != nil {
		t.Error("the hosts of the open image would wait twice")
	}
}

func (d coldDisk) testShortReadDuringHandover(t *testing.T) {
	v := d.mountHeld(t, coordinator.Options{})
	waited := d.beginHandover(t, v)
	d.attachAs(t, v, "n1", "aged")
	d.awaitHeld(t, 2)
	if len(waited) > 0 {
		t.Error("a short read has ended the wait")
	}
}

// Only changes need the extent map of an unfinished snapshot.
func (d coldDisk) testUnreadableSnapshotMap(t *testing.T) {
	v := d.mountHeld(t, coordinator.Options{})
	d.Heal(t)
	f := v.openFile(t, "fed")
	defer f.Close()
	must(t, v.AwaitExtentMap(ctx, "fed"))
	d.Set(t, faultdisk.Faults{Hold: mapBlockMagic})
	call := d.attachAs(t, v, "n1", "fed").Call
	d.awaitHeld(t, 1)
	d.Set(t, faultdisk.Faults{Fail: faultdisk.Read, FailAt: 2, BadSector: true})
	call.Once.Node = "n1"
	p := aligned(make([]byte, 4096))
	var err error
	eventually.True(t, "an answer", func() bool {
		err = v.Write(ctx, call, p, 0, false)
		return !errors.Is(err, protocol.ErrLoading)
	})
	if !errors.Is(err, unix.EIO) || !strings.Contains(err.Error(), "snapshot u ") {
		t.Errorf("the write: %v", err)
	}
	mapped, _, err := v.Mapped(ctx, call, 0)
	must(t, err, v.Read(ctx, call, p, 0), v.Flush(ctx, call))
	if !mapped || !bytes.Equal(p, pattern(4096, 1)) {
		t.Errorf("wrong data; mapped: %v", mapped)
	}
	d.Heal(t)
	eventually.True(t, "a successful write", func() bool { return v.Write(ctx, call, p, 0, false) == nil })
}

// A handover that cannot wait interrupts the read, loses nothing, and reports no error, which would get it fenced.
func (d coldDisk) testUrgentHandover(t *testing.T) {
	v := d.mountHeld(t, coordinator.Options{})
	d.attachAs(t, v, "n1", "aged")
	d.awaitHeld(t, 1)
	must(t, v.Write(ctx, d.attachAs(t, v, "n1", "small").Call, pattern(mib, 3), 0, false))
	handover := begin(func() error { return v.Handover(ctx) })
	eventually.True(t, "the shutdown", v.IsShutDown)
	d.Heal(t)
	must(t, d.await(t, "the handover", handover))
	if n := d.Outcome(t).Matched; n != 1 {
		t.Errorf("%d blocks of the extent map were read", n)
	}
	d.CutPower(t)
	d.Set(t, faultdisk.Faults{})
	if next := mountAt(t, d.dev, 3); !bytes.Equal(next.readWhole(t, "small"), pattern(mib, 3)) {
		t.Error("a write is lost")
	}
}

// The I/O of nodes gets the error of an extent map, which is read again later.
func (d coldDisk) testUnreadableMap(t *testing.T) {
	v := d.mountHeld(t, coordinator.Options{})
	call := d.attachAs(t, v, "n1", "aged").Call
	d.awaitHeld(t, 1)
	d.Set(t, faultdisk.Faults{Fail: faultdisk.Read, FailAt: 2, BadSector: true})
	call.Once.Node = "n1"
	var err error
	read := func() bool {
		err = v.Read(ctx, call, make([]byte, 4096), 0)
		return !errors.Is(err, protocol.ErrLoading)
	}
	if eventually.True(t, "an answer", read); !errors.Is(err, unix.EIO) {
		t.Fatalf("the first answer: %v", err)
	}
	d.Heal(t)
	eventually.True(t, "a successful read", func() bool { return read() && err == nil })
}

// A node is not fenced for the time that the coordinator takes to attach its images.
func TestLateAttachFencesNobody(t *testing.T) {
	_, dev := newFaultyDisk(t, filesystem.XFS)
	v := mountAt(t, dev, 1)
	v.createEmpty(t, "a")
	must(t, v.Handover(ctx))
	fenced := make(chan protocol.NodeID, 2)
	v = mountWith(t, dev, coordinator.Options{
		Epoch: 2, Members: []protocol.NodeID{"attaching", "silent"}, RecallTimeout: time.Second,
		Fence: func(_ context.Context, node protocol.NodeID) error { fenced <- node; return nil },
	})
	unlock := v.LockNames()
	attach := begin(func() error { _, _, err := v.Attach(ctx, "attaching", "a", deafHolder{}); return err })
	first := <-fenced
	time.Sleep(500 * time.Millisecond) // several checks of the barrier
	early := len(fenced)
	unlock()
	if err := <-attach; first != "silent" || early > 0 || err != nil {
		t.Errorf("%s and %d more were fenced during the attach: %v", first, early, err)
	} else if node := <-fenced; node != "attaching" { // it never acknowledges
		t.Errorf("%s was fenced afterwards", node)
	}
	must(t, v.Handover(ctx))
}
