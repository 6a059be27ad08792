package machines

import (
	"context"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/agent"
	"lunar/appliance/machine/netconfig"
	"lunar/appliance/service/problemkind"
	"lunar/internal/clock"
)

const (
	networkPollInterval = 5 * time.Second
	// rollbackAlertTime is how long a rollback is a problem. The node works with its previous settings, so the alert
	// only has to reach an administrator who believes that the change is in effect.
	rollbackAlertTime = time.Hour
)

// NetworkMonitor reports the faults of this machine's network settings as problems.
type NetworkMonitor struct {
	Node  string // this node's name
	Agent agent.Client

	faults atomic.Pointer[netconfig.Faults]
}

// Run polls the agent until ctx ends. While the agent does not answer, the known faults stay.
func (m *NetworkMonitor) Run(ctx context.Context) {
	if m.Agent.Socket == "" {
		return
	}
	for {
		if faults, err := netconfig.Check.Call(ctx, m.Agent, struct{}{}); err == nil {
			m.faults.Store(&faults)
		}
		if clock.Sleep(ctx, clock.UntilTick(networkPollInterval)) != nil {
			return
		}
	}
}

// Problems is a health.NodeSource. It only reads memory.
func (m *NetworkMonitor) Problems() (problems []api.Problem) {
	faults := m.faults.Load()
	if faults == nil {
		return nil
	}
	subject := problemkind.Subject{Name: m.Node}
	// A rollback during a boot is dated before NTP has set the clock, so its time can lie in the future.
	if r := faults.RolledBack; r != nil && time.Since(r.Time).Abs() < rollbackAlertTime {
		problems = append(problems, problemkind.NetworkRolledBack.Newf(subject,
			"node %s has returned to its previous network settings: %s", m.Node, r.Reason))
	}
	if faults.NotApplied != "" {
		problems = append(problems, problemkind.NetworkNotApplied.Newf(subject,
			"the network settings of node %s are not fully in effect: %s", m.Node, faults.NotApplied))
	}
	return problems
}
