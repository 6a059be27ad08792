package netconfig

import (
	"context"
	"errors"
	"net/http"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/agent"
	"lunar/internal/clock"
)

// The agent's network operations. Confirm and RollBack take the ID of a change.
const (
	Show     agent.Operation[struct{}, api.NodeNetwork] = "network.show"
	Change   agent.Operation[Request, api.NodeNetwork]  = "network.change"
	Confirm  agent.Operation[string, struct{}]          = "network.confirm"
	RollBack agent.Operation[string, struct{}]          = "network.rollback"
	Check    agent.Operation[struct{}, Faults]          = "network.check"
)

// Request is a change together with what only lunard knows.
type Request struct {
	api.ChangeNodeNetwork
	ClusterInterfaces []string `json:"clusterInterfaces,omitempty"` // those that lead to other nodes
}

const advanceInterval = 500 * time.Millisecond

var errPackage = api.Errorf(api.Refused, "Lunar does not change the network of a package installation").
	WithHint("use the host's own network configuration")

// Register serves the operations, and supervises changes until ctx ends. Unless the machine is an appliance, it only
// shows the links.
func (m *Manager) Register(ctx context.Context, mux *http.ServeMux, appliance bool) {
	Show.Serve(mux, func(context.Context, struct{}) (api.NodeNetwork, error) { return m.show(appliance) })
	Check.Serve(mux, func(context.Context, struct{}) (Faults, error) { return m.faults(appliance) })
	if !appliance {
		refuse(mux, Change)
		refuse(mux, Confirm)
		refuse(mux, RollBack)
		return
	}
	Change.Serve(mux, m.change)
	Confirm.Serve(mux, func(_ context.Context, id string) (struct{}, error) { return struct{}{}, m.confirm(id) })
	RollBack.Serve(mux, func(_ context.Context, id string) (struct{}, error) { return struct{}{}, m.cancel(id) })
	go m.supervise(ctx)
}

func refuse[In, Out any](mux *http.ServeMux, operation agent.Operation[In, Out]) {
	operation.Serve(mux, func(context.Context, In) (none Out, _ error) { return none, errPackage })
}

func (m *Manager) supervise(ctx context.Context) {
	for clock.Sleep(ctx, advanceInterval) == nil {
		if err := m.advance(ctx); err != nil && !errors.Is(err, errNotConfigured) {
			m.log.Error("the network settings are not in effect", "error", err)
		}
	}
}

func (m *Manager) show(appliance bool) (api.NodeNetwork, error) {
	s, readOnly := m.load()
	links, err := m.system.links()
	if !appliance {
		readOnly = errors.New(errPackage.Message)
	}
	if readOnly != nil {
		return api.NodeNetwork{ReadOnly: readOnly.Error(), Links: links.public()}, err
	}
	return m.describe(s, links), err
}
