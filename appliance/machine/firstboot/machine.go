package firstboot

import (
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/internal/durable"
)

// The directories of the stored settings and of the files derived from them.
const (
	DefaultState = "/var/lib/lunar-appliance"
	DefaultRun   = "/run/lunar-appliance"
)

// Files below the run directory.
const (
	reportFile = "settings.json"
	keysFile   = "authorized_keys" // exists while ssh is allowed
	sanFile    = "san"             // one portal per line; exists while a SAN is set
)

// Machine is the machine to configure, as paths and functions that tests can replace.
type Machine struct {
	State, Run  string
	DaemonState string                   // lunard's state directory
	Systemd     string                   // /run/systemd
	Credentials string                   // folder; "" for none
	Cmdline     string                   // of the kernel
	Disk        func() (Settings, error) // reads lunar.toml; nil for none
	Links       func() []string          // the Ethernet interfaces
	HostName    func(string) error       // sets the host name
	MachineID   string                   // source of the default name
	EtcHostname string                   // file; a name in it overrides the default
}

// Local returns the machine that this process runs on.
func Local() *Machine {
	cmdline, _ := os.ReadFile("/proc/cmdline")
	id, _ := os.ReadFile("/etc/machine-id")
	return &Machine{
		State: DefaultState, Run: DefaultRun, Systemd: "/run/systemd", Credentials: os.Getenv("CREDENTIALS_DIRECTORY"),
		DaemonState: "/var/lib/lunar",
		Cmdline:     string(cmdline), Links: ethernets, MachineID: strings.TrimSpace(string(id)), EtcHostname: "/etc/hostname",
		Disk:     (&Disks{ByLabel: "/dev/disk/by-label", Sys: "/sys", Mounts: DefaultRun}).Config,
		HostName: func(name string) error { return unix.Sethostname([]byte(name)) },
	}
}

// ethernets returns the names of the Ethernet interfaces that have a device.
func ethernets() (names []string) {
	all, _ := net.Interfaces()
	for _, i := range all {
		if _, err := os.Stat("/sys/class/net/" + i.Name + "/device"); err == nil && len(i.HardwareAddr) == 6 {
			names = append(names, i.Name)
		}
	}
	return names
}

// storedSettings is the content of the file in the state directory.
type storedSettings struct {
	Source   string            `json:"source"`         // digest of the sources when last applied
	Disk     Settings          `json:"disk,omitempty"` // the disk's values at that time
	Settings Settings          `json:"settings"`
	Problems map[string]string `json:"problems,omitempty"` // why values were refused, by name
}

// Report describes the applied configuration, for the console.
type Report struct {
	Name     string            `json:"name"`
	Settings Settings          `json:"settings"` // the token is left out
	Problems map[string]string `json:"problems,omitempty"`
	Notes    []string          `json:"notes,omitempty"` // other problems
}

// Configure reads the sources, adopts them if they have changed, and generates the files in /run.
// Invalid values appear in the report. The error covers what could not be applied.
func (m *Machine) Configure() (Report, error) {
	k, err := m.load()
	t := m.readSources(k.Disk)
	notes := t.problems
	if err != nil {
		notes = append(notes, err.Error())
	}
	if err := m.markIfNew(); err != nil {
		notes = append(notes, fmt.Sprintf("the web console was not turned on: %v", err))
	}
	if digest := t.digest(); digest != "" && digest != k.Source {
		k = k.withValues(t.values, digest)
		k.Disk = t.disk
		if err := m.store(k); err != nil {
			notes = append(notes, fmt.Sprintf("the settings apply only until the next boot: %v", err))
		}
	}
	return m.apply(k, notes)
}

// withValues returns settings that replace all of k's. An invalid value keeps the previous one.
func (k storedSettings) withValues(values Settings, digest string) storedSettings {
	next := storedSettings{Source: digest, Settings: Settings{}, Problems: map[string]string{}}
	for name, value := range values {
		err := Check(name, value)
		if err == nil {
			next.Settings[name] = value
			continue
		}
		next.Problems[name] = err.Error()
		if before, ok := k.Settings[name]; ok {
			next.Settings[name] = before
		}
	}
	return next
}

// Set changes one setting from the console, until the sources change. "" selects the default.
func (m *Machine) Set(name, value string) (Report, error) {
	err := Check(name, value)
	if err == nil && name == Network {
		_, err = m.bootLinks(value)
	}
	if err != nil {
		return Report{}, fmt.Errorf("%s: %w", name, err)
	}
	k, err := m.load()
	var notes []string
	if err != nil {
		notes = append(notes, err.Error())
	}
	k.Settings[name] = value
	if value == "" {
		delete(k.Settings, name)
	}
	delete(k.Problems, name)
	if err := m.store(k); err != nil {
		notes = append(notes, fmt.Sprintf("the settings apply only until the next boot: %v", err))
	}
	return m.apply(k, notes, name)
}

const storedFile = "settings.json"

// load reads the stored settings. If they are damaged, it returns empty ones and an error.
func (m *Machine) load() (storedSettings, error) {
	none := storedSettings{Settings: Settings{}, Problems: map[string]string{}}
	file := filepath.Join(m.State, storedFile)
	text, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return none, nil
	}
	k := storedSettings{}
	if err == nil {
		err = json.Unmarshal(text, &k)
	}
	if err != nil {
		return none, fmt.Errorf("the previous settings are lost: %s: %w", file, err)
	}
	if k.Settings == nil {
		k.Settings = Settings{}
	}
	if k.Problems == nil {
		k.Problems = map[string]string{}
	}
	return k, nil
}

func (m *Machine) store(k storedSettings) error {
	text, err := json.MarshalIndent(k, "", "  ")
	if err != nil {
		return err
	}
	if err := os.MkdirAll(m.State, 0o700); err != nil {
		return err
	}
	return durable.ReplaceFile(filepath.Join(m.State, storedFile), append(text, '\n'), 0o600)
}

// LastReport returns the latest report of Configure or Set.
func LastReport(run string) (r Report, err error) {
	text, err := os.ReadFile(filepath.Join(run, reportFile))
	if err == nil {
		err = json.Unmarshal(text, &r)
	}
	return r, err
}

// name returns the host name from the settings, else from /etc/hostname, else from the machine ID.
func (m *Machine) name(s Settings) string {
	if s[NodeName] != "" {
		return s[NodeName]
	}
	written, _ := os.ReadFile(m.EtcHostname)
	if name := strings.TrimSpace(string(written)); name != "" && name != "localhost" && name != "lunar" && checkName(name) == nil {
		return name
	}
	sum := sha256.Sum256([]byte("lunar " + m.MachineID))
	return "lunar-" + hex.EncodeToString(sum[:3])
}
