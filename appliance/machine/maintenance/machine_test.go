package maintenance

import (
	"strings"
	"testing"

	"lunar/appliance/machine/slot"
)

func TestMissingBundleNamesStateDir(t *testing.T) {
	t.Setenv(slot.RootVariable, t.TempDir())
	b := Bundle{ID: "0123456789abcdef"}
	if _, _, err := b.source(); err == nil || !strings.Contains(err.Error(), "state_dir") {
		t.Errorf("got %v", err)
	}
}
