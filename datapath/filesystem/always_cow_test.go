package filesystem

import (
	"os"
	"path/filepath"
	"testing"
)

func TestAlwaysCOWIsOffOnlyIfKnown(t *testing.T) {
	defer func(was string) { alwaysCOWSwitch = was }(alwaysCOWSwitch)
	alwaysCOWSwitch = filepath.Join(t.TempDir(), "always_cow")
	if alwaysCOW() {
		t.Error("on in a kernel without the switch")
	}
	for value, want := range map[string]bool{"0\n": false, "1\n": true, "": true} {
		if err := os.WriteFile(alwaysCOWSwitch, []byte(value), 0o600); err != nil {
			t.Fatal(err)
		}
		if got := alwaysCOW(); got != want {
			t.Errorf("%q: %t", value, got)
		}
	}
}
