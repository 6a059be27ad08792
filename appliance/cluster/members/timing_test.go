package members

import (
	"testing"

	"go.uber.org/zap"

	"lunar/appliance/config"
)

func TestProfilesSetRaftTiming(t *testing.T) {
	for profile, want := range map[string][2]uint{
		config.ProfileFast: {100, 500}, config.ProfileDefault: {100, 1000}, config.ProfileRelaxed: {500, 5000},
	} {
		cfg := standaloneConfig(t.TempDir(), Options{Config: config.Cluster{Profile: profile}}, zap.NewNop())
		if got := [2]uint{cfg.TickMs, cfg.ElectionMs}; got != want {
			t.Errorf("%s: heartbeat and election timeout are %v ms, want %v", profile, got, want)
		}
	}
}

func TestForcedLeaveHandsOverWithRelaxedProfile(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	var nodes []*Manager
	for _, name := range []string{"a", "b"} {
		o := nodeOptions(t, name)
		o.Config.Profile = config.ProfileRelaxed
		o.electionTimeout = fastElection * config.RelaxedFactor // shortens each start
		nodes = append(nodes, openNode(t, o))
	}
	formCluster(t, nodes)
	must(t, nodes[0].Leave(t.Context(), true))
	waitVoters(t, nodes[1], "b")
}
