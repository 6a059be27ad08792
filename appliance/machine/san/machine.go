package san

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/internal/sysfs"
	"lunar/appliance/machine/firstboot"
	"lunar/internal/clock"
	"lunar/internal/durable"
)

const lockTimeout = 90 * time.Second

// Machine manages the SAN connections of a machine.
type Machine struct {
	root     string            // of /etc, /run, /sys and /var
	drivers  map[string]driver // by protocol, and for bootName
	scanning atomic.Bool       // a bus scan has not returned yet
}

// driver creates and ends the sessions of one protocol.
type driver interface {
	// discover asks a portal which targets admit this machine. It creates no session. If only some targets fail, it
	// returns the working targets with the error.
	discover(ctx context.Context, c Connection, portal string) (discoveredTarget, error)
	logIn(ctx context.Context, c Connection, e endpoint) error
	logOut(ctx context.Context, s session) error
	// sessions lists the machine's sessions, whoever has created them.
	sessions() []session
}

// endpoint is a target at a portal.
type endpoint struct {
	portal, target string
	route          string // iSCSI: the portal group tag; NVMe: the address of the I/O controller
}

// discoveredTarget holds the endpoints that a discovery has found at one portal.
type discoveredTarget struct {
	endpoints []endpoint
	others    []string // further portals that it advertises
}

// session is an iSCSI session, an NVMe controller or a Fibre Channel remote port.
type session struct {
	protocol, portal, target string

	owner string // the name of its connection; empty if Lunar did not create it
	dir   string // in sysfs
	up    bool
	chap  api.SANCredentials // with which it would log in again
}

// Local returns the machine that this process runs on.
func Local() *Machine { return newMachine("/") }

func newMachine(root string) *Machine {
	m := &Machine{root: root}
	m.drivers = map[string]driver{
		api.SANISCSI: iscsiDriver{m}, api.SANNVMeTCP: nvmeDriver{m}, bootName: bootDriver{iscsiDriver{m}},
	}
	return m
}

func (m *Machine) driverOf(c Connection) driver {
	if c.Name == bootName {
		return m.drivers[bootName]
	}
	return m.drivers[c.Protocol]
}

func (m *Machine) sessions() []session {
	return append(m.drivers[api.SANISCSI].sessions(), m.drivers[api.SANNVMeTCP].sessions()...)
}

func (m *Machine) path(name string) string { return filepath.Join(m.root, name) }

// The files of this package. The start condition of lunar-san-host.service names the first.
const (
	settingsFile = "/var/lib/lunar-machine/san.json"
	resultsFile  = "/run/lunar-san/results.json"
	marksFile    = "/run/lunar-san/nvme.json"
	lockFile     = "/run/lunar-san/lock"
)

type storedSettings struct {
	Connections []Connection `json:"connections"`
}

// stored returns the connections that the API has created.
func (m *Machine) stored() ([]Connection, error) {
	var s storedSettings
	err := m.readJSON(settingsFile, &s)
	for i := 0; err == nil && i < len(s.Connections); i++ {
		s.Connections[i], err = s.Connections[i].Normalized()
	}
	if err != nil {
		return nil, fmt.Errorf("%s cannot be read: %w", settingsFile, err)
	}
	return s.Connections, nil
}

// connections adds the appliance's setting to the stored connections, even if those cannot be read.
func (m *Machine) connections() ([]Connection, error) {
	all, err := m.stored()
	if portals := m.bootPortals(); len(portals) > 0 {
		all = append(all, Connection{bootName, api.ConnectSAN{Protocol: api.SANISCSI, Portals: portals}})
	}
	return all, err
}

func (m *Machine) bootPortals() []string {
	portals := firstboot.SANPortals(m.path(firstboot.DefaultRun))
	for i, text := range portals {
		portal, _ := parsePortal(text, defaultPorts[api.SANISCSI]) // an invalid portal fails when it is dialed
		portals[i] = cmp.Or(portal, text)
	}
	return portals
}

// portalStatus is the outcome of the latest attempt at a portal.
type portalStatus struct {
	Failure string   `json:"failure,omitempty"`
	Targets int      `json:"targets,omitempty"` // the number of sessions to expect
	Others  []string `json:"others,omitempty"`
}

// portalStatuses maps resultKey to the portal's status.
type portalStatuses map[string]portalStatus

func resultKey(c Connection, portal string) string { return c.Name + " " + portal }

func (m *Machine) portalStatuses() portalStatuses {
	var all portalStatuses
	if m.readJSON(resultsFile, &all) != nil || all == nil {
		return portalStatuses{} // the next attempts replace them
	}
	return all
}

// readJSON leaves value unchanged if the file does not exist.
func (m *Machine) readJSON(name string, value any) error {
	data, err := os.ReadFile(m.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(data, value)
}

func (m *Machine) writeJSON(name string, value any) error {
	data, err := json.MarshalIndent(value, "", "  ")
	if err != nil {
		return err
	}
	path := m.path(name)
	if old, _ := os.ReadFile(path); bytes.Equal(old, data) {
		return nil
	}
	folder := filepath.Dir(path)
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	if err := durable.SyncFolder(filepath.Dir(folder)); err != nil {
		return err
	}
	return durable.ReplaceFile(path, data, durable.Private)
}

// locked runs work while no other process or goroutine changes sessions.
func (m *Machine) locked(ctx context.Context, work func() error) error {
	if err := os.MkdirAll(filepath.Dir(m.path(lockFile)), 0o700); err != nil {
		return err
	}
	file, err := os.OpenFile(m.path(lockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return err
	}
	defer func() { _ = file.Close() }()
	ctx, cancel := context.WithTimeout(ctx, lockTimeout)
	defer cancel()
	for unix.Flock(int(file.Fd()), unix.LOCK_EX|unix.LOCK_NB) != nil {
		if clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return api.Errorf(api.Busy, "another SAN change or login is in progress").WithHint("try again")
		}
	}
	return work()
}

// attribute returns the trimmed content of a small file, or "" if the file or its value is missing.
func attribute(path string) string {
	if text := sysfs.Attribute(path); text != "(null)" {
		return text
	}
	return ""
}

func glob(pattern string) []string {
	found, _ := filepath.Glob(pattern) // the patterns are well-formed
	return found
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func filter[T any](all []T, keep func(T) bool) (kept []T) {
	for _, item := range all {
		if keep(item) {
			kept = append(kept, item)
		}
	}
	return kept
}
