package firstboot

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"lunar/internal/durable"
)

// NewApplianceFile in lunard's state directory makes lunard turn the web console on and issue a one-time password at
// its next start. lunard then removes the file.
const NewApplianceFile = "new-appliance"

// markIfNew creates NewApplianceFile if the machine has booted the image and lunard has never run. A package
// installation and an updated machine therefore open no port by themselves.
func (m *Machine) markIfNew() error {
	if m.DaemonState == "" || !strings.Contains(" "+m.Cmdline, " lunar.slot=") {
		return nil
	}
	entries, err := os.ReadDir(m.DaemonState)
	if len(entries) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.MkdirAll(m.DaemonState, 0o700); err != nil {
		return err
	}
	// No temporary file: after a power cut it would make the directory look used.
	if err := os.WriteFile(filepath.Join(m.DaemonState, NewApplianceFile), nil, 0o600); err != nil {
		return err
	}
	return durable.SyncFolder(m.DaemonState)
}
