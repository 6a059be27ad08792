package coordinator_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/coordinator/internal/departure"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

func (v *volume) beginDeparture(t *testing.T, id protocol.ImageID) *coordinator.Departure {
	t.Helper()
	v.Parts().Departures.EndDeparture("move", id, false)
	d, err := v.Parts().Departures.BeginDeparture(ctx, "move", id)
	if err != nil {
		t.Fatal(err)
	}
	return d
}

// usesOf returns all that could change the image "a" or keep its content.
func (v *volume) usesOf() map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"open": func(ctx context.Context) error {
			_, _, err := v.Attach(ctx, "n9", "a", &holder{})
			return err
		},
		"resize": func(ctx context.Context) error { return v.Resize(ctx, v.meta(), "a", 8*mib, false) },
		"chmod": func(ctx context.Context) error {
			mode := uint32(0o640)
			return v.ChangeFile(ctx, v.meta(), "a", protocol.FileChange{Mode: &mode})
		},
		"clone": func(ctx context.Context) error { return v.Clone(ctx, v.meta(), "a", "b") },
		"snapshot": func(ctx context.Context) error {
			_, err := v.Snapshot(ctx, v.meta(), "late", []string{"a"})
			return err
		},
	}
}

func TestOnlyAnUndisturbedImageDeparts(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", mib)
	id := v.idOf(t, "a")
	for _, row := range []struct { // in this order, each size is larger than the last
		name    string
		disturb func()
	}{
		{"open", func() { other := v.attach(t, "a"); succeed(t, v.Detach(ctx, other.call, other.id)) }},
		{"resize", func() { succeed(t, v.Resize(ctx, v.meta(), "a", 2*mib, false)) }},
		{"chmod", func() { succeed(t, v.usesOf()["chmod"](ctx)) }},
		{"append", func() { succeed(t, v.WriteBytes(ctx, o.call, []byte{1}, 3*mib)) }},
	} {
		d := v.beginDeparture(t, id)
		v.takeSnapshot(t, row.name, "a")
		if succeed(t, d.Check()); len(d.Holders) != 1 {
			t.Fatalf("holders %v", d.Holders)
		}
		if row.disturb(); !errors.Is(d.Seal(ctx), departure.ErrDisturbed) {
			t.Errorf("SoleWriters: it is sealed after this: %s", row.name)
		}
	}
	succeed(t, v.beginDeparture(t, id).Seal(ctx))
	v.Parts().Departures.EndDeparture("another move of the file", id, false)
	for name, use := range v.usesOf() {
		brief, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
		if err := use(brief); err == nil {
			t.Errorf("SoleWriters: this does not wait for a sealed image: %s", name)
		}
		cancel()
	}
	v.Parts().Departures.EndDeparture("move", id, true)
	succeed(t, v.Detach(ctx, o.call, o.id))
	v.expectDeparted(t)
	succeed(t, v.Handover(ctx))
	next := mountWith(t, v.dev, coordinator.Options{Epoch: v.Epoch() + 1, Departed: []protocol.ImageID{id}})
	next.expectDeparted(t)
	m := next.meta()
	m.Image = id
	succeed(t, next.RemoveFile(ctx, m, "a"))
}

func (v *volume) expectDeparted(t *testing.T) {
	t.Helper()
	for name, use := range v.usesOf() {
		if err := use(ctx); !errors.Is(err, coordinator.ErrNotFound) {
			t.Errorf("%s of a departed image: %v", name, err)
		}
	}
	if all, err := v.List(ctx); err != nil || len(all) != 0 {
		t.Errorf("listed: %v, %v", all, err)
	}
}

func TestArrivingImageIsOnlyOpened(t *testing.T) {
	t.Parallel()
	first := scratch(t, filesystem.XFS)
	id := first.closedImage(t, "a", mib, 1)
	succeed(t, first.Handover(ctx))
	v := mountWith(t, first.dev, coordinator.Options{
		Epoch: first.Epoch() + 1, Arriving: func() []protocol.ImageID { return []protocol.ImageID{id} },
	})
	_, fileErr := v.File(ctx, "a")
	listed, _ := v.List(ctx)
	entries, _ := v.Folder(ctx, "")
	if fileErr == nil || len(listed)+len(entries) > 0 || v.usesOf()["snapshot"](ctx) == nil || !v.holds(t, "a", mib, 1) {
		t.Fatalf("it is shown, or not served: %v, %v, %v", fileErr, listed, entries)
	}
}

// The move deletes its old file by name. Under another name, that would come back as a stale image.
func TestDepartedFileKeepsItsName(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	id := v.closedImage(t, "vms/d/a", mib, 1)
	v.closedImage(t, "other/b", mib, 2)
	_, err := v.Snapshot(ctx, v.meta(), "s", []string{"vms/d/a"})
	succeed(t, err)
	v.Parts().Departures.EndDeparture("move", id, true)
	replacing := v.meta()
	replacing.Image = id
	for name, err := range map[string]error{
		"revert":      v.Revert(ctx, v.meta(), "s", "vms/d/a"),
		"restore":     v.ReplaceImage(ctx, replacing, "other/b", "vms/d/a", "replaced"),
		"rename":      v.Rename(ctx, v.meta(), "vms/d/a", "c"),
		"its folder":  v.MoveFile(ctx, v.meta(), "vms", "old", false),
		"replacement": v.MoveFile(ctx, v.meta(), "other/b", "vms/d/a", true),
	} {
		if !errors.Is(err, coordinator.ErrInUse) {
			t.Errorf("%s: %v", name, err)
		}
	}
	succeed(t, v.MoveFile(ctx, v.meta(), "other", "another", false))
}

// TestAdoptSnapshot cuts the power half way, and then joins images to a snapshot of their time only.
func TestAdoptSnapshot(t *testing.T) {
	t.Parallel()
	const taken = 1_700_000_000_000_000_123
	adopt := func(v *volume, from, p string, at int64) error {
		m := v.meta()
		m.Image = v.idOf(t, from)
		if err := v.AdoptSnapshot(ctx, m, from, "s", p, at); err != nil {
			return err
		}
		m.Retry, m.Key = true, protocol.NewKey()
		return v.AdoptSnapshot(ctx, m, from, "s", p, at)
	}
	first := scratch(t, filesystem.XFS)
	first.closedImage(t, "lost", mib, 9)
	var cut atomic.Bool
	first.OnStep(func(step string) {
		if step == "file moved" && !cut.Swap(true) {
			first.Shutdown()
		}
	})
	if adopt(first, "lost", "d/a", taken) == nil {
		t.Fatal("it has not noticed the cut")
	}
	first.OnStep(nil)
	succeed(t, first.Handover(ctx))
	v := mountAt(t, first.dev, first.Epoch()+1)
	for i, p := range []string{"d/a", "one", "two", "three"} {
		v.closedImage(t, p, mib, byte(i))
	}
	succeed(t, adopt(v, "one", "d/a", taken), adopt(v, "two", "b", taken))
	for _, err := range []error{adopt(v, "three", "c", taken+1), adopt(v, "three", "b", taken)} {
		if !errors.Is(err, coordinator.ErrExists) {
			t.Errorf("another time or a taken path: %v", err)
		}
	}
	own, err := v.Parts().Snapshots.OwnSnapshots(ctx, "d/a")
	if err != nil || len(own) != 1 || own[0].Taken != taken || !v.holds(t, protocol.SnapshotPath("s", "b"), mib, 2) {
		t.Fatalf("%v, %v", own, err)
	}
	if succeed(t, v.Revert(ctx, v.meta(), "s", "d/a")); !v.holds(t, "d/a", mib, 1) {
		t.Fatal("the snapshot has other content")
	}
}

func TestCompareImageWithItsSnapshot(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	o := v.image(t, "a", 4*mib)
	o.write(t, pattern(2*mib, 1), 0)
	v.takeSnapshot(t, "s", "a")
	succeed(t, v.Resize(ctx, v.meta(), "a", 8*mib, false), v.Unmap(ctx, o.call, []layout.Range{{Len: mib}}))
	o.write(t, pattern(mib, 2), 6*mib)
	own, err := v.Parts().Snapshots.OwnSnapshots(ctx, "a")
	succeed(t, err)
	m, err := v.Parts().Comparer.Compare(ctx, coordinator.FileRef{Path: "a", ID: v.idOf(t, "a")},
		coordinator.FileRef{Path: protocol.SnapshotPath("s", "a"), ID: own[0].ID})
	var changed []layout.Range
	for _, c := range m.Changes {
		changed = append(changed, c.Range)
	}
	if err != nil || !slices.Equal(changed, []layout.Range{{Len: mib}, {Off: 6 * mib, Len: mib}}) {
		t.Fatalf("%v, %v", changed, err)
	}
}
