package device

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestIdentityPollerSeesEachChange(t *testing.T) {
	disk := t.TempDir()
	write := func(file, content string) {
		path := filepath.Join(disk, file)
		_ = os.MkdirAll(filepath.Dir(path), 0o700)
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("sda1/partition", "1\n")
	for suffix, dev := range map[string]*Device{"": {sys: disk}, "-part1": {sys: disk + "/sda1"}} {
		var p IdentityPoller
		for _, want := range []string{"naa.6001", "t10." + strings.Repeat("long", sysfsChunk), "naa.6002"} {
			write("device/wwid", want+"\n")
			for poll := range 2 {
				if got, removed := p.Poll(dev); got != want+suffix || removed || p.polls != poll {
					t.Errorf("%q, removed %v, after %d short polls; want %q", got, removed, p.polls, want+suffix)
				}
			}
		}
		if suffix != "" {
			_ = os.RemoveAll(dev.sys)
			if _, removed := p.Poll(dev); !removed {
				t.Error("the deleted partition is still there")
			}
		}
	}
}
