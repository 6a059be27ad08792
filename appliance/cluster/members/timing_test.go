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
