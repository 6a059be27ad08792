package machines

import (
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/netconfig"
)

func TestNetworkProblems(t *testing.T) {
	rolledBack := func(age time.Duration) *api.NetworkRollback {
		return &api.NetworkRollback{Time: time.Now().Add(-age), Reason: "not confirmed"}
	}
	const change, settings = "node/n1/network-change", "node/n1/network-settings"
	for name, c := range map[string]struct {
		faults *netconfig.Faults
		keys   []string
	}{
		"not polled yet":  {},
		"healthy":         {faults: &netconfig.Faults{}},
		"recent rollback": {&netconfig.Faults{RolledBack: rolledBack(50 * time.Minute)}, []string{change}},
		"old rollback":    {faults: &netconfig.Faults{RolledBack: rolledBack(70 * time.Minute)}},
		"clock set back":  {faults: &netconfig.Faults{RolledBack: rolledBack(-24 * time.Hour)}},
		"failed rollback": {
			&netconfig.Faults{RolledBack: rolledBack(0), NotApplied: "no bond0"}, []string{change, settings},
		},
	} {
		m := &NetworkMonitor{Node: "n1"}
		m.faults.Store(c.faults)
		var keys []string
		for _, p := range m.Problems() {
			keys = append(keys, p.Key)
		}
		if !slices.Equal(keys, c.keys) {
			t.Errorf("%s: the problems are %q, want %q", name, keys, c.keys)
		}
	}
}
