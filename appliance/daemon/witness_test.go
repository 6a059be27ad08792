package daemon

import (
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/config"
)

// A witness votes, and has neither volumes nor targets of the cluster.
func TestWitness(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 1)
	defer c.stop()
	first := c.all[0]
	_, err := first.client.CreateTarget(t.Context(), iqn)
	must(t, err)

	w := newTestNode(t)
	w.config.Node.Name = "w"
	w.config.Cluster = first.config.Cluster
	w.config.Cluster.Address += "9" // 127.0.x.19
	w.config.Cluster.Role = config.RoleWitness
	token, err := first.client.NewToken(t.Context(), api.NewToken{})
	must(t, err)
	_, err = w.start().JoinCluster(t.Context(), api.Join{Address: first.config.Cluster.Address, Token: token.Token})
	must(t, err)
	defer w.stop()
	time.Sleep(time.Second) // long enough for a node to take the target over
	apitest.WantRefusal(t, w.client.DeleteTarget(t.Context(), iqn, true), api.Refused, "witness")
	_, err = w.client.CreateTarget(t.Context(), iqn+"2")
	apitest.WantRefusal(t, err, api.Refused, "witness")
	if all, err := w.client.Targets(t.Context()); err != nil || len(all) != 0 {
		t.Fatalf("targets %+v, %v", all, err)
	}
	_, err = w.client.ForceDrainNode(t.Context(), "w")
	must(t, err)
	if n, err := first.client.Node(t.Context(), "w"); err != nil || n.State != api.NodeDrained || !n.Maintenance {
		t.Errorf("a drained witness: %+v, %v", n, err)
	}
	must(t, w.client.ResumeNode(t.Context(), "w"))
}
