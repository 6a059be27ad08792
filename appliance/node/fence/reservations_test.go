package fence

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"lunar/datapath/device"
)

func TestLUNThatKeepsNothing(t *testing.T) {
	for name, forget := range map[string]func(*fakeLUN){
		"registration": func(l *fakeLUN) { clear(l.keys) },
		"reservation":  func(l *fakeLUN) { l.kind = 0 },
	} {
		l := newLUN()
		i := &initiator{fakeLUN: l, name: "a", after: func(string) error { forget(l); return nil }}
		if err := openTestFencer(t, i, testNode(1), &fakeAdmission{}).Admit(t.Context()); !errors.Is(err, ErrNotKept) || len(l.keys) > 0 {
			t.Errorf("it forgets the %s: %v, keys %v", name, err, l.keys)
		}
	}
}

func TestNoProofWithoutAReservation(t *testing.T) {
	i := &initiator{fakeLUN: newLUN(), name: "a"}
	f := openTestFencer(t, i, testNode(1), &fakeAdmission{})
	if err := f.Admit(t.Context()); err != nil {
		t.Fatal(err)
	}
	i.after = func(string) error { i.kind = 0; return nil }
	if _, err := f.Fence(t.Context(), Victim{Node: testNode(2)}); !errors.Is(err, ErrNotKept) {
		t.Error(err)
	}
}

type nvmeNamespace struct{ *initiator }

func (nvmeNamespace) Capabilities(context.Context) (device.ReservationCapabilities, error) {
	return device.ReservationCapabilities{NVMe: true}, nil
}

// An update must not reserve a namespace that nodes of release 5f3984c share by lease.
func TestNamespaceKeepsItsLease(t *testing.T) {
	l := newLUN()
	for _, c := range []struct {
		unfenced bool
		want     Method
	}{{true, Lease}, {false, Reservations}, {true, Reservations}} {
		f, err := Open(t.Context(), Options{Volume: "Volume1", Device: "/dev/nvme0n1", Cluster: "c", Self: testNode(1),
			Admission: &fakeAdmission{}, Log: slog.New(slog.DiscardHandler), LUN: nvmeNamespace{&initiator{fakeLUN: l, name: "a"}},
			AllowUnfenced: c.unfenced, Lease: LeaseOptions{TTL: time.Second, InFlight: time.Second, Margin: time.Second}})
		if err != nil {
			t.Fatal(err)
		}
		if err := f.Admit(t.Context()); err != nil || f.Method() != c.want {
			t.Errorf("%+v: %s, %v", c, f.Method(), err)
		}
	}
}

func TestSweepAbortsOnlyNodesThatMayWrite(t *testing.T) {
	for left, want := range map[bool]string{false: "preempt", true: "preempt without abort"} {
		l, sent := newLUN(), map[string]bool{}
		f, err := Open(t.Context(), Options{Volume: "Volume1", Device: "/dev/sdx", Cluster: "c", Self: testNode(1),
			Admission: &fakeAdmission{}, Log: slog.New(slog.DiscardHandler),
			LUN: &initiator{fakeLUN: l, name: "a", before: func(command string) error { sent[command] = true; return nil }},
			HasLeft: func(_ context.Context, number uint16, incarnation uint32) bool {
				return left && number == 7 && incarnation == 9
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		stale, _ := device.NewReservationKey(ClusterHash("c"), 7, 9)
		if err := errors.Join(f.Admit(t.Context()), l.register("x", 0, stale, false)); err != nil {
			t.Fatal(err)
		}
		if _, err := f.Sweep(t.Context(), nil); err != nil || l.mayWrite("x") || !sent[want] {
			t.Errorf("left %v: sent %v, want %q: %v", left, sent, want, err)
		}
	}
}
