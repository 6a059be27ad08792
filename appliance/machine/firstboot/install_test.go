package firstboot

import (
	"os"
	"path/filepath"
	"testing"
)

// TestInstalledSettings boots an installed system with and without the sources that the installer saw.
func TestInstalledSettings(t *testing.T) {
	disk := Settings{InstallDisk: " auto ", NodeName: "n1"}
	for name, c := range map[string]struct{ before, after Settings }{
		"the disk stays": {disk, disk}, "the disk is removed": {disk, nil}, "the file on the medium": {},
	} {
		dir := t.TempDir()
		for file, text := range map[string]string{
			"lunar.toml":    "\ufeffinstall-disk = 'auto'\r\nnode-name = 'n1'\r\nconsole = 'menu'\r\n",
			"lunar.console": "status", "lunar.install-finish": "poweroff\n",
		} {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		m := &Machine{
			State: t.TempDir(), Run: t.TempDir(), Systemd: t.TempDir(),
			Credentials: dir, Cmdline: "lunar.ntp=192.0.2.1",
			Disk:  func() (Settings, error) { return c.before, nil },
			Links: func() []string { return nil }, HostName: func(string) error { return nil },
		}
		in := m.Installation(filepath.Join(dir, "lunar.toml"))
		if err := in.Store(m.State); err != nil || in.Disk != "auto" ||
			in.Finish != FinishPowerOff || len(in.Problems) > 0 {
			t.Fatalf("%s: %+v, %v", name, in, err)
		}
		m.Cmdline = ""
		m.Disk = func() (Settings, error) { return c.after, nil }
		r, err := m.Configure()
		if err != nil || r.Name != "n1" || r.Settings[NTP] != "192.0.2.1" ||
			r.Settings[Console] != "status" || len(r.Problems) > 0 {
			t.Errorf("%s: %+v, %v", name, r, err)
		}
	}
}
