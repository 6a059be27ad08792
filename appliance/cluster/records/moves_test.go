package records

import (
	"errors"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
)

// swapRig has a mapped image whose move is ready for its swap, in epoch 1.
type swapRig struct {
	*Catalog
	t    *testing.T
	move Move
}

const swapTarget = "iqn.2026-01.example:vms"

func newSwapRig(t *testing.T) *swapRig {
	r, ctx := &swapRig{Catalog: NewCatalog(etcdtest.Start(t)), t: t}, t.Context()
	from, err := r.AddVolume(ctx, Volume{Name: "V1", WWID: "w1", FolderLimits: map[string]IOLimit{"": {IOPS: 50}},
		Images: map[string]ImageSettings{"a": {Hook: Hook{Node: "n1"}}}})
	must(t, err)
	to, err := r.AddVolume(ctx, Volume{Name: "V2", WWID: "w2"})
	must(t, err)
	_, err = r.CreateTarget(ctx, swapTarget)
	must(t, err)
	_, err = r.Map(ctx, swapTarget, Disk{VolumeID: from.ID, Path: "a"}, 3)
	must(t, err)
	r.elect(from.ID, 1)
	r.move, err = r.MoveStore().Add(ctx, Move{From: ImagePlace{from.ID, "a"}, To: ImagePlace{to.ID, "b"}, File: 7})
	must(t, err)
	return r
}

func (r *swapRig) elect(volumeID string, epoch uint64) {
	op, err := store.PutOp(store.SuccessionKeys+volumeID, map[string]uint64{"epoch": epoch})
	must(r.t, err)
	_, err = r.kv.Commit(r.t.Context(), nil, op)
	must(r.t, err)
}

func (r *swapRig) change(fn func(*Move)) {
	var err error
	r.move, err = r.MoveStore().Update(r.t.Context(), &r.move, func(m *Move) error { fn(m); return nil })
	must(r.t, err)
}

func (r *swapRig) propose(epoch uint64) *SwapProposal {
	r.change(func(m *Move) { m.State, m.Arrival = MoveCopying, 9 })
	p, err := r.MoveStore().Propose(r.t.Context(), &r.move, epoch)
	must(r.t, err)
	return p
}

func (r *swapRig) settle(p *SwapProposal) uint64 {
	arrival, err := r.MoveStore().Settle(r.t.Context(), r.move.ID, r.move.From, p.Ballot)
	must(r.t, err)
	return arrival
}

func (r *swapRig) volumes() (from, to Volume) {
	all, err := r.Volumes(r.t.Context())
	must(r.t, err)
	return all[0], all[1]
}

func TestSwapIsRefused(t *testing.T) {
	t.Parallel()
	r, ctx := newSwapRig(t), t.Context()
	refusal := func() error {
		r.change(func(m *Move) { m.State, m.Arrival = MoveCopying, 9 })
		_, err := r.MoveStore().Propose(ctx, &r.move, 1)
		return err
	}
	r.change(func(m *Move) { m.ToCreated = m.ToCreated.Add(time.Hour) }) // as after a replacement
	wantErr(t, refusal(), store.ErrConflict)
	r.change(func(m *Move) { m.ToCreated = m.ToCreated.Add(-time.Hour) })

	r.kv.SpaceCheck = func(ops []clientv3.Op) error {
		if slices.ContainsFunc(ops, func(op clientv3.Op) bool { return string(op.KeyBytes()) == store.TargetKeys+swapTarget }) {
			return store.ErrFull
		}
		return nil
	}
	wantErr(t, refusal(), store.ErrFull)
	r.kv.SpaceCheck = nil

	const attached = store.AttachedPrefix + "a"
	op, err := store.PutOp(store.TargetKeys+attached,
		Target{Name: attached, LUNs: []LUN{{VolumeID: r.move.From.VolumeID, Path: "a"}}})
	must(t, err)
	_, err = r.kv.Commit(ctx, nil, op)
	must(t, err)
	wantErr(t, refusal(), store.ErrInUse)
}

func TestSwapIsOneTransaction(t *testing.T) {
	t.Parallel()
	r, ctx := newSwapRig(t), t.Context()
	_, err := r.MoveStore().Add(ctx, r.move)
	wantErr(t, err, store.ErrExists)
	for name, void := range map[string]func(*SwapProposal){
		"a node's question": func(p *SwapProposal) { r.settle(p) },
		"an election":       func(*SwapProposal) { r.elect(r.move.From.VolumeID, 1) },
		"a new LUN": func(*SwapProposal) {
			_, err := r.Map(ctx, swapTarget, Disk{VolumeID: r.move.From.VolumeID, Path: "a"}, 4)
			must(t, err)
		},
	} {
		p := r.propose(1)
		void(p)
		if made, err := p.Commit(ctx); made || err != nil || r.settle(p) != 0 {
			t.Fatalf("the swap is made after %s: %v", name, err)
		}
	}
	r.change(func(*Move) {})
	_, err = r.MoveStore().Propose(ctx, &r.move, 2)
	wantErr(t, err, ErrMoveSuperseded)

	before, err := r.Target(ctx, swapTarget)
	must(t, err)
	p := r.propose(1)
	if _, to := r.volumes(); !slices.Equal(to.Arriving, []uint64{9}) {
		t.Fatalf("arriving: %v", to.Arriving)
	}
	if made, err := p.Commit(ctx); !made || r.settle(p) != 9 {
		t.Fatalf("the swap is not made: %v", err)
	}
	after, err := r.Target(ctx, swapTarget)
	must(t, err)
	for i, l := range before.LUNs {
		if l.VolumeID, l.Path = r.move.To.VolumeID, "b"; after.LUNs[i] != l {
			t.Errorf("%+v, want %+v", after.LUNs[i], l)
		}
	}
	from, to := r.volumes()
	if len(from.Images)+len(to.Arriving) != 0 || !slices.Equal(from.Departed, []uint64{7}) ||
		!to.ImageSettings("b").HasHook() || to.IOLimit("b").IOPS != 50 {
		t.Fatalf("%+v\n%+v", from, to)
	}
	r.change(func(m *Move) { m.State = MoveDone })
	if from, _ := r.volumes(); len(from.Departed) != 0 {
		t.Fatalf("departed: %v", from.Departed)
	}
}

// A node that has missed the swap must not go back to the source, whatever has become of the destination.
func TestSwapStaysMadeWithoutItsDestination(t *testing.T) {
	t.Parallel()
	r := newSwapRig(t)
	p := r.propose(1)
	if made, err := p.Commit(t.Context()); !made {
		t.Fatalf("the swap is not made: %v", err)
	}
	r.change(func(m *Move) { m.State, m.Lost = MoveFailed, true })
	if got := r.settle(p); got != 9 {
		t.Errorf("the image is file %d of the destination", got)
	}
}

// Whichever of a swap and an eject comes first refuses the other.
func TestEjectAndSwapExcludeEachOther(t *testing.T) {
	t.Parallel()
	r, ctx := newSwapRig(t), t.Context()
	p := r.propose(1)
	_, err := r.BeginEjecting(ctx, r.move.To.VolumeID, false)
	must(t, err)
	if made, err := p.Commit(ctx); made || err != nil {
		t.Fatalf("a swap into a volume that is being ejected: %t, %v", made, err)
	}
	_, err = r.UpdateVolume(ctx, r.move.To.VolumeID, func(v *Volume) error { v.Ejecting = false; return nil })
	must(t, err)
	if made, err := r.propose(1).Commit(ctx); !made {
		t.Fatalf("the swap is not made: %v", err)
	}
	for _, id := range []string{r.move.From.VolumeID, r.move.To.VolumeID} {
		if _, err := r.BeginEjecting(ctx, id, false); !errors.Is(err, store.ErrInUse) {
			t.Errorf("an eject after the swap: %v", err)
		}
	}
	_, err = r.BeginEjecting(ctx, r.move.To.VolumeID, true)
	must(t, err)
}
