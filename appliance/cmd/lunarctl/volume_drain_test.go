package main

import (
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// drainWithoutWaiting runs `volume drain --no-wait` at a node that answers with a plan.
func drainWithoutWaiting(t *testing.T, plan api.DrainPlan) error {
	t.Helper()
	node := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		json.NewEncoder(w).Encode(plan)
	}))
	defer node.Close()
	client, err := api.NewRemoteClient(
		api.Remote{Servers: []string{node.URL}, Token: "lunar_test", Fingerprint: api.Fingerprint(node.Certificate())})
	if err != nil {
		t.Fatal(err)
	}
	c := &moveRun{cli: &cli{out: io.Discard, err: io.Discard, client: client}, noWait: true}
	return c.drain(t.Context(), "A", nil)
}

func TestDrainWithoutWaitingFailsIfSomethingStays(t *testing.T) {
	plan := api.DrainPlan{Volume: "A", Images: []api.MovePlan{{From: "A/x", To: "B/x", Move: &api.ImageMove{}}}}
	if err := drainWithoutWaiting(t, plan); err != nil {
		t.Error(err)
	}
	plan.Images = append(plan.Images, api.MovePlan{From: "A/y", Notes: []api.MoveNote{{Effect: api.MoveLoss}}})
	apitest.WantRefusal(t, drainWithoutWaiting(t, plan), api.Refused, "1 move in progress, but 1 item will remain")
}
