package config

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// The kernel lists a map as dm-N, and gives it another N at the next boot.
func TestAllowedFollowsLinks(t *testing.T) {
	dev, err := filepath.EvalSymlinks(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	all := []string{dev + "/dm-0", dev + "/dm-1", dev + "/sda"}
	for name, device := range map[string]string{"lun1": all[0], "guest": all[1]} {
		if err := os.WriteFile(device, nil, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Symlink(filepath.Base(device), dev+"/"+name); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ patterns, want []string }{
		{nil, all},
		{[]string{dev + "/lun*"}, all[:1]},
		{[]string{dev + "/sd?", dev + "/guest"}, all[1:]},
		{[]string{dev + "/none"}, nil},
	} {
		if got := (&Storage{Devices: c.patterns}).Allowed(all); !slices.Equal(got, c.want) {
			t.Errorf("%q allows %q", c.patterns, got)
		}
	}
}
