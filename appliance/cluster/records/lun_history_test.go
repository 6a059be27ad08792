package records

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
	"lunar/internal/limittest"
)

// numberRig has the target "t". A disk's identity follows from its name.
type numberRig struct {
	t      *testing.T
	db     *Catalog
	volume string
}

func newNumberRig(t *testing.T) *numberRig {
	t.Parallel()
	r := &numberRig{t: t, db: NewCatalog(etcdtest.Start(t))}
	v, err := r.db.AddVolume(t.Context(), Volume{Name: "V", WWID: "w"})
	must(t, err)
	r.volume = v.ID
	r.create("t")
	return r
}

func (r *numberRig) create(name string) {
	_, err := r.db.CreateTarget(r.t.Context(), name)
	must(r.t, err)
}

func (r *numberRig) lun(disk string, number uint16) LUN {
	id := DeriveDiskID(disk)
	return LUN{Number: number, VolumeID: r.volume, Path: disk, NAA: id.NAA, Serial: id.Serial}
}

func (r *numberRig) tryMap(disk string, number int, reuse bool) (NewLUN, error) {
	d := Disk{VolumeID: r.volume, Path: disk, Stored: DeriveDiskID(disk), Reuse: reuse}
	return r.db.Map(r.t.Context(), "t", d, number)
}

func (r *numberRig) wantNumber(disk string, want uint16) {
	r.t.Helper()
	if l, err := r.tryMap(disk, -1, false); err != nil || l.Number != want {
		r.t.Fatalf("%s got LUN %d, not %d: %v", disk, l.Number, want, err)
	}
}

func (r *numberRig) wantRetired(disk string, number int) *RetiredError {
	r.t.Helper()
	l, err := r.tryMap(disk, number, false)
	retired, ok := errors.AsType[*RetiredError](err)
	if !ok {
		r.t.Fatalf("%s got LUN %d: %v", disk, l.Number, err)
	}
	return retired
}

func (r *numberRig) unmap(numbers ...uint16) {
	r.t.Helper()
	for _, n := range numbers {
		_, err := r.db.Unmap(r.t.Context(), "t", n)
		must(r.t, err)
	}
}

// setLUNs changes the LUNs as release 0.8 does, which keeps the history without updating it.
func (r *numberRig) setLUNs(luns ...LUN) {
	_, err := store.Update(r.t.Context(), r.db.kv, store.TargetKeys+"t", func(t *Target) ([]clientv3.Cmp, error) {
		t.LUNs = luns
		return nil, nil
	})
	must(r.t, err)
}

func TestNumbersStayWithTheirDisks(t *testing.T) {
	r := newNumberRig(t)
	r.wantNumber("a", 0)
	r.wantNumber("b", 1)
	r.unmap(0, 1)
	r.wantNumber("c", 2)
	r.wantNumber("b", 1)
	r.wantRetired("d", 0)
	failed, err := r.tryMap("d", 0, true)
	must(t, err)
	must(t, r.db.UndoMap(t.Context(), "t", failed))
	failed, err = r.tryMap("d", -1, false)
	must(t, err)
	must(t, r.db.UndoMap(t.Context(), "t", failed))
	r.wantNumber("a", 0)
	r.wantNumber("e", 3)

	for range 2 { // the second target has no LUN before it is deleted
		must(t, r.db.DeleteTarget(t.Context(), "t"))
		r.create("t")
	}
	r.wantRetired("f", 0)
	r.wantNumber("f", 4)
	r.wantNumber("b", 1)
	_, err = r.tryMap("g", 0, true)
	must(t, err)
	_, err = r.tryMap("c", 9, false)
	must(t, err)
	r.unmap(0, 9)
	r.wantNumber("a", 5)
	r.wantNumber("c", 9)
}

func TestNumbersOfThePreviousRelease(t *testing.T) {
	r := newNumberRig(t)
	r.setLUNs(r.lun("a", 0), r.lun("b", 2))
	if e := r.wantRetired("c", 1); e.NAA != "" {
		t.Errorf("the gap belonged to %s", e.NAA)
	}
	r.wantNumber("c", 3)
	if stored, err := r.db.Target(t.Context(), "t"); err != nil || !slices.Equal(stored.Released, []uint16{0, 1, 2, 3}) {
		t.Errorf("release 0.8 avoids the numbers %v: %v", stored.Released, err)
	}
	r.setLUNs(r.lun("a", 0), r.lun("d", 2)) // c is unmapped, and d replaces b
	r.wantNumber("e", 4)
	r.wantNumber("c", 3)
	r.unmap(2)
	r.wantRetired("b", 2)
	r.wantNumber("d", 2)
}

func TestNumbersOfAMergedTarget(t *testing.T) {
	r := newNumberRig(t)
	r.wantNumber("a", 0)
	must(t, r.db.DeleteTarget(t.Context(), "t"))
	must(t, r.db.MergeTarget(t.Context(), "t", r.volume, func([]Target) (Target, error) {
		history := []UsedNumber{{0, "other"}, {3, DeriveDiskID("c").NAA}}
		return Target{Name: "t", LUNs: []LUN{r.lun("b", 2)}, History: history}, nil
	}))
	r.wantNumber("d", 4)
	r.wantNumber("c", 3)
	r.wantNumber("a", 0)
}

func TestNumbersOutlastTheirHost(t *testing.T) {
	r := newNumberRig(t)
	r.wantNumber("a", 0)
	r.unmap(0)
	_, err := r.db.ChangeHosts(t.Context(), func(x *HostChange) error {
		x.Delete(&HostEntry{Kind: KindHost, Name: "h", Target: "t"})
		return nil
	})
	must(t, err)
	r.create("t")
	r.wantRetired("b", 0)
}

func TestNumbersFromAnotherDatabase(t *testing.T) {
	r, ctx := newNumberRig(t), t.Context()
	r.wantNumber("a", 0)
	must(t, r.db.RetireNumbers(ctx, "t", []UsedNumber{{0, "other"}, {1, DeriveDiskID("b").NAA}}))
	r.wantNumber("c", 2)
	must(t, r.db.DeleteTarget(ctx, "t"))
	must(t, r.db.RetireNumbers(ctx, "t", []UsedNumber{{3, "other"}}))
	if all, err := r.db.DeletedTargets(ctx); err != nil || len(all) != 1 || len(all["t"]) != 4 {
		t.Errorf("%v, %v", all, err)
	}
	r.create("t")
	r.wantNumber("d", 4)
	r.wantNumber("b", 1)
	r.wantNumber("a", 0)
}

func TestAllNumbersAreRetired(t *testing.T) {
	r := newNumberRig(t)
	r.setLUNs(r.lun("a", MaxLUNs-1))
	r.unmap(MaxLUNs - 1)
	if e := r.wantRetired("b", -1); !e.Exhausted || e.Number != 0 {
		t.Errorf("%+v", e)
	}
	for want := range uint16(2) { // the number that has been retired longest
		if l, err := r.tryMap(fmt.Sprint("new", want), -1, true); err != nil || l.Number != want {
			t.Fatalf("LUN %d, not %d: %v", l.Number, want, err)
		}
		r.unmap(want)
	}
	r.wantNumber("a", MaxLUNs-1)
}

func TestAttachmentsRetireNoNumbers(t *testing.T) {
	r := newNumberRig(t)
	const name = store.AttachedPrefix + "x"
	for range 3 { // each image of that name has a new identity
		stored, err := r.db.Attach(t.Context(), name, Disk{VolumeID: r.volume, Path: "x"}, func(t *Target) error {
			t.AddHost("h", Host{})
			return nil
		})
		if _, ok := stored.LUN(0); !ok {
			t.Fatalf("%+v, %v", stored, err)
		}
		_, err = r.db.Detach(t.Context(), name, func(t *Target) error { t.RemoveHost("h"); return nil })
		must(t, err)
	}
	if used, err := r.db.UsedNumbers(t.Context(), name); err != nil || len(used) > 0 {
		t.Errorf("%v, %v", used, err)
	}
}

func TestLimitOfDeletedTargets(t *testing.T) {
	r, ctx := newNumberRig(t), t.Context()
	r.wantNumber("a", 0)
	must(t, r.db.DeleteTarget(ctx, "t"))
	for batch := range slices.Chunk(limittest.Names("old", MaxDeletedTargets-2, 10), 100) {
		var ops []clientv3.Op
		for _, name := range batch {
			ops = append(ops, clientv3.OpPut(store.DeletedTargetKeys+name, `{"history":[{"number":0}]}`))
		}
		_, err := r.db.kv.Commit(ctx, nil, ops...)
		must(t, err)
	}
	for i, name := range []string{"last", "beyond"} {
		r.create(name)
		_, err := r.db.Map(ctx, name, Disk{VolumeID: r.volume, Path: name}, -1)
		must(t, err)
		must(t, r.db.DeleteTarget(ctx, name))
		all, _, err := store.List[deletedTarget](ctx, r.db.kv, store.DeletedTargetKeys)
		must(t, err)
		if oldest, err := r.db.UsedNumbers(ctx, "t"); err != nil || len(oldest) != 1-i || len(all) != MaxDeletedTargets {
			t.Errorf("after %s: %d targets, the oldest has %v, %v", name, len(all), oldest, err)
		}
	}
}
