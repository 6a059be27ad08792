package records

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

func TestVolumes(t *testing.T) {
	t.Parallel()
	db, ctx := NewCatalog(etcdtest.Start(t)), t.Context()
	b, err := db.AddVolume(ctx, Volume{Name: "Volume2", WWID: "w2", FileSystem: "xfs"})
	must(t, err)
	a, err := db.AddVolume(ctx, Volume{Name: "Volume1", WWID: "w1", FileSystem: "ext4"})
	must(t, err)
	_, err = db.AddVolume(ctx, Volume{Name: "Volume1", WWID: "w3"})
	wantErr(t, err, store.ErrExists)
	_, err = db.AddVolume(ctx, Volume{Name: "Volume3", WWID: "w1"})
	wantErr(t, err, store.ErrExists)

	wantErr(t, db.RenameVolume(ctx, a.ID, "Volume2"), store.ErrExists)
	must(t, db.RenameVolume(ctx, a.ID, "Fast"))
	must(t, db.RenameVolume(ctx, a.ID, "Fast"))
	_, err = db.AddVolume(ctx, Volume{Name: "Volume1", WWID: "w3"})
	must(t, err)

	epoch, err := nextEpoch(ctx, db, b.ID)
	must(t, err)
	epoch2, err := nextEpoch(ctx, db, b.ID)
	must(t, err)
	if epoch != 1 || epoch2 != 2 {
		t.Fatalf("epochs %d, %d", epoch, epoch2)
	}
	volumes, err := db.Volumes(ctx)
	must(t, err)
	if len(volumes) != 3 || volumes[0].Name != "Fast" || volumes[2].Epoch != 2 {
		t.Fatalf("volumes %+v", volumes)
	}
	must(t, db.RemoveVolume(ctx, a.ID))
	wantErr(t, db.RemoveVolume(ctx, a.ID), store.ErrNotFound)
	_, err = db.AddVolume(ctx, Volume{Name: "Fast", WWID: "w1"})
	must(t, err)
}

func TestEpochsNeverRepeat(t *testing.T) {
	t.Parallel()
	db := NewCatalog(etcdtest.Start(t))
	v, err := db.AddVolume(t.Context(), Volume{Name: "V", WWID: "w"})
	must(t, err)
	var mu sync.Mutex // guards seen
	seen := map[uint64]bool{}
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 10 {
				epoch, err := nextEpoch(t.Context(), db, v.ID)
				if errors.Is(err, store.ErrConflict) {
					continue
				}
				mu.Lock()
				if err != nil || seen[epoch] {
					t.Errorf("epoch %d twice, or error %v", epoch, err)
				}
				seen[epoch] = true
				mu.Unlock()
			}
		})
	}
	wg.Wait()
}

func TestTargets(t *testing.T) {
	t.Parallel()
	db, ctx := NewCatalog(etcdtest.Start(t)), t.Context()
	const name = "iqn.2026-01.io.lunar:a"
	v, err := db.AddVolume(ctx, Volume{Name: "V", WWID: "w"})
	must(t, err)
	_, err = db.CreateTarget(ctx, name)
	must(t, err)
	_, err = db.CreateTarget(ctx, name)
	wantErr(t, err, store.ErrExists)

	numbers := []int{-1, 5, -1, -1}
	want := []uint16{0, 5, 1, 2}
	ids := map[string]bool{}
	for i, n := range numbers {
		lun, err := db.Map(ctx, name, Disk{VolumeID: v.ID, Path: fmt.Sprintf("d%d.img", i)}, n)
		must(t, err)
		if lun.Number != want[i] || len(lun.NAA) != 32 || !strings.HasPrefix(lun.NAA, "6024c55") || ids[lun.NAA] || ids[lun.Serial] {
			t.Fatalf("LUN %+v, want number %d", lun, want[i])
		}
		ids[lun.NAA], ids[lun.Serial] = true, true
	}
	_, err = db.Map(ctx, name, Disk{VolumeID: v.ID, Path: "x"}, 5)
	wantErr(t, err, store.ErrExists)
	_, err = db.Map(ctx, name, Disk{VolumeID: v.ID, Path: "x"}, MaxLUNs)
	wantErr(t, err, store.ErrFull)
	_, err = db.Map(ctx, name, Disk{VolumeID: "none", Path: "x"}, -1)
	wantErr(t, err, store.ErrNotFound)
	_, err = db.Map(ctx, "iqn.none", Disk{VolumeID: v.ID, Path: "x"}, -1)
	wantErr(t, err, store.ErrNotFound)

	got, err := db.Target(ctx, name)
	must(t, err)
	if lun, ok := got.LUN(5); !ok || lun.Path != "d1.img" {
		t.Fatalf("LUN 5: %+v", lun)
	}
	wantErr(t, db.RemoveVolume(ctx, v.ID), store.ErrInUse)
	for _, n := range want {
		_, err = db.Unmap(ctx, name, n)
		must(t, err)
	}
	_, err = db.Unmap(ctx, name, 0)
	wantErr(t, err, store.ErrNotFound)
	must(t, db.RemoveVolume(ctx, v.ID))
	must(t, db.DeleteTarget(ctx, name))
	wantErr(t, db.DeleteTarget(ctx, name), store.ErrNotFound)
}

func TestOneImageIsOneDisk(t *testing.T) {
	t.Parallel()
	db, ctx := NewCatalog(etcdtest.Start(t)), t.Context()
	v, err := db.AddVolume(ctx, Volume{Name: "V", WWID: "w"})
	must(t, err)
	for _, name := range []string{"a", "b"} {
		_, err := db.CreateTarget(ctx, name)
		must(t, err)
	}
	first, err := db.Map(ctx, "a", Disk{VolumeID: v.ID, Path: "x"}, 3)
	must(t, err)
	second, err := db.Map(ctx, "b", Disk{VolumeID: v.ID, Path: "x"}, -1)
	must(t, err)
	other, err := db.Map(ctx, "b", Disk{VolumeID: v.ID, Path: "y"}, -1)
	must(t, err)
	if first.NAA != second.NAA || first.Serial != second.Serial || second.Number != 0 || other.NAA == first.NAA {
		t.Fatalf("%+v, %+v, %+v", first, second, other)
	}
}

// A LUN of an older release keeps its identity, and new LUNs of its image get the same.
func TestIdentityStays(t *testing.T) {
	old := LUN{VolumeID: "v", Path: "x", NAA: "3123456789abcdef", Serial: "0123456789abcdef"}
	targets := []*store.Record[Target]{{Value: Target{Name: "a", LUNs: []LUN{old}}}}
	if id, err := (&Disk{VolumeID: "v", Path: "x", Stored: NewDiskID()}).identity(targets); id != old.DiskID() || err != nil {
		t.Errorf("%s, %v", id, err)
	}
}

func TestEvents(t *testing.T) {
	t.Parallel()
	db, ctx := NewCatalog(etcdtest.Start(t)), t.Context()
	for i := range 3 {
		must(t, db.Append(ctx, Event{Kind: "test", Text: fmt.Sprint(i)}))
	}
	events, revision, err := db.Events(ctx)
	must(t, err)
	if len(events) != 3 || events[0].Text != "0" || events[2].Text != "2" || events[0].Node != "n1" {
		t.Fatalf("events %+v", events)
	}
	done := errors.New("done")
	followed := make(chan error, 1)
	go func() {
		followed <- db.Follow(ctx, revision, func(e Event) error {
			if e.Text != "3" {
				t.Errorf("followed %+v", e)
			}
			return done
		})
	}()
	must(t, db.Append(ctx, Event{Kind: "test", Text: "3"}))
	wantErr(t, <-followed, done)
}

func TestEventsAreTrimmed(t *testing.T) {
	if testing.Short() {
		t.Skip("writes 4,300 events")
	}
	t.Parallel()
	db, ctx := NewCatalog(etcdtest.Start(t)), t.Context()
	var wg sync.WaitGroup
	for w := range 8 {
		wg.Go(func() {
			for i := range (MaxEvents + 3*trimStep) / 8 {
				if err := db.Append(ctx, Event{Text: fmt.Sprint(w, i)}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	events, _, err := db.Events(ctx)
	must(t, err)
	if len(events) >= MaxEvents+trimStep || len(events) < MaxEvents {
		t.Fatalf("%d events kept", len(events))
	}
	for range MaxEvents + trimStep - len(events) { // the last of these events causes a trim
		must(t, db.Append(ctx, Event{Text: "last"}))
	}
	kept, _, err := db.Events(ctx)
	must(t, err)
	if len(kept) != MaxEvents || kept[0].Text != events[trimStep].Text {
		t.Errorf("a trim has kept %d events, from %q on", len(kept), kept[0].Text)
	}
}

// A volume that returns skips an epoch. Package migrations tests one that was ejected without a history.
func TestEpochOfAVolumeThatReturns(t *testing.T) {
	t.Parallel()
	db, ctx := NewCatalog(etcdtest.Start(t)), t.Context()
	v, err := db.AddVolume(ctx, Volume{Name: "V", WWID: "w"})
	must(t, err)
	for range 2 {
		for range 3 {
			v, err = db.UpdateVolume(ctx, v.ID, func(v *Volume) error { v.Epoch++; return nil })
			must(t, err)
		}
		_, err = db.AddVolume(ctx, Volume{ID: v.ID, Name: "Clone", WWID: "x"})
		wantErr(t, err, store.ErrExists)
		must(t, db.RemoveVolume(ctx, v.ID))
		back, err := db.AddVolume(ctx, Volume{ID: v.ID, Name: "V", WWID: "w"})
		if err != nil || back.Epoch <= v.Epoch {
			t.Fatalf("epoch %d after %d, %v", back.Epoch, v.Epoch, err)
		}
	}
}
