package daemon

import (
	"fmt"
	"reflect"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/filesystem"
	"lunar/internal/eventually"
	"lunar/internal/progress"
)

// Two snapshots share the blocks of a deleted image, so neither has them exclusively.
func TestSnapshotSpace(t *testing.T) {
	b, _ := newBackupNode(t)
	ctx, to := t.Context(), t.TempDir()
	const size = 4 << 20
	create := func(name string) {
		_, err := b.client.CreateImage(ctx, api.CreateImage{Image: name, Size: size, Thick: true})
		must(t, err)
	}
	create("Volume1/stays")
	create("Volume1/shared")
	r := nightlyBackup("s", "")
	r.Task = api.TaskSnapshot
	_, err := b.client.CreateSchedule(ctx, r)
	must(t, err)
	_, err = b.client.RunSchedule(ctx, "s")
	must(t, err)
	_, err = b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to})
	must(t, err)
	create("Volume1/own")
	_, err = b.client.CreateSnapshot(ctx, api.CreateSnapshot{Name: "mine", Images: []string{"Volume1/own"}, Wait: true})
	must(t, err)
	must(t, b.client.DeleteImage(ctx, "Volume1/shared", true))
	must(t, b.client.DeleteImage(ctx, "Volume1/own", true))

	space, err := b.client.SnapshotSpace(ctx, "Volume1")
	must(t, err)
	for i := range space.Owners {
		space.Owners[i].Snapshots = nil
	}
	want := []api.SnapshotOwner{
		{Kind: api.OwnerBackup, Destination: to},
		{Kind: api.OwnerUser, Held: size},
		{Kind: api.OwnerSchedule, Schedules: []string{"s"}},
	}
	if space.Snapshots != 3 || space.Held != 2*size || !reflect.DeepEqual(space.Owners, want) {
		t.Errorf("%+v", space)
	}
	b.awaitStatus("the snapshots' space", func(s *api.Status) bool {
		return len(s.Snapshots) == 1 && s.Snapshots[0].Held == 2*size
	})
}

func TestLargeSnapshotIsMeasuredOnRequest(t *testing.T) {
	const image, blocks = "Volume1/large", filesystem.FewExtents + 100
	b, _ := newBackupNode(t)
	b.useReflinks()
	ctx := t.Context()
	_, err := b.client.SetAllocationUnit(ctx, "Volume1", api.SetAllocationUnit{Bytes: 4 << 10})
	must(t, err)
	_, err = b.client.CreateImage(ctx, api.CreateImage{Image: image, Size: blocks * 8 << 10})
	must(t, err)
	_, err = b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(ctx, iqn, api.Map{Image: image})
	must(t, err)
	var writes []string
	for i := range blocks {
		writes = append(writes, fmt.Sprintf("aio_write -q -P 7 %dk 4k", 8*i))
	}
	must(t, qemuIO(t, b.portal(), "", append(writes, "aio_flush")...))
	_, err = b.client.CreateSnapshot(ctx, api.CreateSnapshot{Name: "s", Images: []string{image}, Wait: true})
	must(t, err)
	if im, err := b.client.Image(ctx, image); err != nil || im.Extents < blocks {
		t.Errorf("%+v, %v", im, err)
	}
	look := func() (api.Snapshot, api.SnapshotSpace) {
		all, err := b.client.Snapshots(ctx, "Volume1")
		must(t, err)
		space, err := b.client.SnapshotSpace(ctx, "Volume1")
		must(t, err)
		return all[0], space
	}
	if s, space := look(); !s.Unmeasured || s.Exclusive != s.Size || !space.Measured.IsZero() || space.Snapshots != 1 {
		t.Errorf("before a measurement: %+v, %+v", s, space)
	}
	must(t, qemuIO(t, b.portal(), "", "write -P 8 0 4k"))
	measured, err := b.client.MeasureSnapshots(ctx, "Volume1")
	must(t, err)
	s, space := look()
	if !s.Unmeasured || s.Exclusive != s.Size || s.LastExclusive != 4096 || !s.LastMeasured.Equal(measured.Measured) ||
		!space.Measured.IsZero() || space.Held != 0 || space.Owners[0].Held != 0 ||
		space.LastHeld != 4096 || !reflect.DeepEqual(space.Owners[0].LastHeld, new(int64(4096))) {
		t.Errorf("after a measurement: %+v, %+v", s, space)
	}
	if all, err := b.client.SnapshotEntries(ctx, "Volume1"); err != nil || !all[0].Unmeasured {
		t.Errorf("entries: %+v, %v", all, err)
	}
	if all, err := b.client.ExactSnapshots(ctx, "Volume1"); err != nil || all[0].Unmeasured || all[0].Exclusive != 4096 {
		t.Errorf("exact: %+v, %v", all, err)
	}
	b.compareUntilProgress(image + "@s")
	apitest.WantRefusal(t, b.client.DeleteSnapshot(ctx, "Volume1@s", false), api.Refused, "the only copy of some data")
	_, err = b.client.CreateSnapshot(ctx, api.CreateSnapshot{Name: "t", Images: []string{image}})
	must(t, err)
	must(t, b.client.DeleteSnapshot(ctx, "Volume1@t", false))

	r := nightlyBackup("later", "")
	r.Task = api.TaskSnapshot
	_, err = b.client.CreateSchedule(ctx, r)
	must(t, err)
	_, err = b.client.RunSchedule(ctx, r.Name)
	must(t, err)
	_, space = look()
	for _, o := range space.Owners {
		if len(space.Owners) != 2 || (o.LastHeld == nil) != (o.Kind == api.OwnerSchedule) {
			t.Errorf("with a later owner: %+v", space)
		}
	}
	must(t, b.client.DeleteSnapshot(ctx, "Volume1@s", true))
	if _, space = look(); !space.LastMeasured.IsZero() || space.LastHeld != 0 {
		t.Errorf("without the measured snapshot: %+v", space)
	}
}

// compareUntilProgress compares a large snapshot with itself until the node reports that as progress of long work.
func (b *testNode) compareUntilProgress(snapshot string) {
	v, err := b.daemon.parts.volumes.ByName("Volume1")
	must(b.t, err)
	var reported atomic.Bool
	ctx, cancel := v.WithProgressLimit(progress.OnReport(b.t.Context(), func() { reported.Store(true) }), time.Hour)
	defer cancel()
	eventually.True(b.t, "a report of progress", func() bool {
		_, err := b.client.Diff(ctx, snapshot, snapshot)
		must(b.t, err)
		return reported.Load()
	})
}
