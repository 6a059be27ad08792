package failover

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/lease"
)

// TestFenceRequestTiming checks that the victim's remaining time does not depend on the leases of
// sender and receiver, and that a request without Spent waits longest.
func TestFenceRequestTiming(t *testing.T) {
	for _, ttl := range []time.Duration{time.Second, 10 * time.Second} {
		o := FenceRequest{Node: "n2", Spent: elections.MaxTTL - 5*time.Second}
		if left := ttl - o.victim(ttl).Silent; left != 5*time.Second {
			t.Errorf("lease %v: left %v", ttl, left)
		}
		o = FenceRequest{Node: "n2"}
		if left := ttl - o.victim(ttl).Silent; left != elections.MaxTTL {
			t.Errorf("lease %v: left %v of an order that does not say", ttl, left)
		}
	}
}

// TestFenceDepartedNode checks that evicting a node that has left fences it without delay.
func TestFenceDepartedNode(t *testing.T) {
	f, err := fence.Open(t.Context(), fence.Options{
		Volume: "v", Device: "/dev/null", Self: fence.Node{Name: "n1", Number: 1, Incarnation: 1},
		Admission: &lease.Manager{}, Log: slog.New(slog.DiscardHandler),
		Method: fence.Lease, AllowUnfenced: true,
		Lease: fence.LeaseOptions{TTL: 2 * time.Second, InFlight: time.Second, Margin: time.Second},
	})
	if err != nil {
		t.Fatal(err)
	}
	o := FenceRequest{Node: "n2", Number: 2, Incarnation: 1, Spent: SpentTTL(elections.HasLeft, time.Minute)}
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := f.Fence(ctx, o.victim(2*time.Second)); err != nil {
		t.Error(err)
	}
}
