package firstboot

import (
	"slices"
	"testing"
)

func TestSANPortalsFollowTheSetting(t *testing.T) {
	m, _ := testMachine(t)
	for _, setting := range []string{"192.0.2.1, 198.51.100.1:3260", "192.0.2.2", ""} {
		_, err := m.Set(SAN, setting)
		must(t, err)
		if got := SANPortals(m.Run); !slices.Equal(got, fields(setting)) {
			t.Errorf("%q gives %q", setting, got)
		}
	}
}
