package fence

import (
	"context"
	"errors"
	"testing"

	"lunar/datapath/device"
)

// interruptedLUN lets another node act between this node's first read and its registration.
type interruptedLUN struct {
	LUN
	meanwhile func()
}

func (l interruptedLUN) RegisterIgnore(ctx context.Context, key device.ReservationKey) (device.PathErrors, error) {
	l.meanwhile()
	return l.LUN.RegisterIgnore(ctx, key)
}

func TestClaimAdmitsOneNode(t *testing.T) {
	ctx, l := t.Context(), newLUN()
	a := Claim{LUN: &initiator{fakeLUN: l, name: "a"}, Owner: "a"}
	b := Claim{Owner: "b", LUN: interruptedLUN{&initiator{fakeLUN: l, name: "b"}, func() {
		if err := a.Take(ctx, false); err != nil {
			t.Error(err)
		}
	}}}
	if err := b.Take(ctx, false); !errors.Is(err, ErrForeign) {
		t.Errorf("the second claim: %v", err)
	}
	if err := errors.Join(a.Release(ctx), b.Release(ctx)); err != nil || len(l.keys) != 0 {
		t.Errorf("keys %v, %v", l.keys, err)
	}
}

func TestClaimOfReservedLUN(t *testing.T) {
	ctx, l := t.Context(), newLUN()
	member := &initiator{fakeLUN: l, name: "member"}
	fencer := openTestFencer(t, member, testNode(1), &fakeAdmission{})
	own := Claim{LUN: member, Owner: "o", Cluster: "c"}
	if err := errors.Join(fencer.Admit(ctx), own.Take(ctx, false), own.Release(ctx), fencer.Check(ctx)); err != nil {
		t.Fatalf("a member's claim: %v", err)
	}
	other := Claim{LUN: &initiator{fakeLUN: l, name: "other"}, Owner: "other"}
	if err := other.Take(ctx, false); !errors.Is(err, ErrForeign) {
		t.Fatal(err)
	}
	if err := errors.Join(other.Take(ctx, true), other.Release(ctx)); err != nil || len(l.keys) != 0 {
		t.Fatalf("after a take-over: keys %v, %v", l.keys, err)
	}
}
