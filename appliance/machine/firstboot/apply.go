package firstboot

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"

	"lunar/internal/durable"
)

// apply generates the runtime configuration from the settings. It continues after a failure and
// returns all errors. entered names the settings that were just entered on the screen.
func (m *Machine) apply(k storedSettings, notes []string, entered ...string) (Report, error) {
	r := Report{Name: m.name(k.Settings), Settings: maps.Clone(k.Settings), Problems: k.Problems, Notes: notes}
	if r.Settings[JoinToken] != "" {
		r.Settings[JoinToken] = "(set)"
	}
	err := errors.Join(
		os.MkdirAll(m.Run, 0o755),
		m.applyNetwork(k.Settings, entered, &r),
		m.applySAN(k.Settings[SAN]),
		m.writeFile(filepath.Join(m.Run, JoinAddress), k.Settings[JoinAddress], 0o600),
		m.writeFile(filepath.Join(m.Run, JoinToken), k.Settings[JoinToken], 0o600),
		m.applyKeys(k.Settings[SSHKey]),
	)
	if failed := m.HostName(r.Name); failed != nil {
		err = errors.Join(err, fmt.Errorf("host name %s: %w", r.Name, failed))
	}
	if err != nil {
		r.Notes = append(r.Notes, err.Error())
	}
	text, failed := json.MarshalIndent(r, "", "  ")
	if failed == nil {
		failed = durable.ReplaceFile(filepath.Join(m.Run, reportFile), append(text, '\n'), 0o600)
	}
	return r, errors.Join(err, failed)
}

func (m *Machine) writeFile(path, text string, mode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return durable.ReplaceFile(path, []byte(text), mode)
}

// applySAN writes or removes the file that lunar-san.service reads.
func (m *Machine) applySAN(portals string) error {
	path := filepath.Join(m.Run, sanFile)
	if portals == "" {
		return removeIfExists(path)
	}
	return m.writeFile(path, strings.Join(fields(portals), "\n")+"\n", 0o644)
}

// applyKeys writes or removes the authorized keys, which are the start condition of sshd.
func (m *Machine) applyKeys(keys string) error {
	path := filepath.Join(m.Run, keysFile)
	if keys == "" {
		return removeIfExists(path)
	}
	return m.writeFile(path, keys+"\n", 0o600)
}

func removeIfExists(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// Reload returns the commands that apply a changed setting to a running machine.
func Reload(name string) [][]string {
	restart := []string{"systemctl", "--no-block", "restart"}
	return map[string][][]string{
		NodeName:    {append(restart, "lunard.service")},
		Network:     {{"lunarctl", "system", "network"}},
		JoinAddress: {append(restart, "lunard.service")},
		JoinToken:   {append(restart, "lunard.service")},
		SAN:         {{"systemctl", "--no-block", "reload-or-restart", "lunar-san.service"}},
		SSHKey:      {append(restart, "ssh.service")},
		NTP:         {{"lunarctl", "system", "network"}},
	}[name]
}
