package netconfig

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"time"

	"lunar/appliance/api"
)

// savedState is the part of the state that survives a reboot.
type savedState struct {
	Boot        BootSettings         `json:"boot"`
	Confirmed   overrides            `json:"confirmed"`
	LastID      string               `json:"lastId,omitempty"`      // of the latest change
	Unconfirmed bool                 `json:"unconfirmed,omitempty"` // the latest change is on trial
	RolledBack  *api.NetworkRollback `json:"rolledBack,omitempty"`

	RollbackRequested bool `json:"rollbackRequested,omitempty"` // an administrator has caused RolledBack

	// The last nonempty values of Boot.Network and Boot.NTP.
	LastNetwork string   `json:"lastNetwork,omitempty"`
	LastNTP     []string `json:"lastNtp,omitempty"`
}

// state is kept in /run. Its times are readings of the boot clock.
type state struct {
	savedState
	Trial *pendingChange `json:"trial,omitempty"`

	Reload     []string       `json:"reload,omitempty"`     // services that may not have the current settings
	ActivateAt time.Duration  `json:"activateAt,omitempty"` // the earliest time to reload them
	Owned      []string       `json:"owned,omitempty"`      // links that have, or may still have, overrides in effect
	DefaultMTU map[string]int `json:"defaultMtu"`           // of cards, before an override changed it
	Problem    string         `json:"problem,omitempty"`
}

// pendingChange is a change on trial: it is rolled back unless it is confirmed.
type pendingChange struct {
	Settings overrides     `json:"settings"`
	Started  time.Duration `json:"started"`
	Seconds  int           `json:"seconds"`
	Applied  bool          `json:"applied,omitempty"`
}

func (t *pendingChange) deadline() time.Duration {
	return t.Started + time.Duration(t.Seconds)*time.Second
}

// current returns the overrides that should be in effect.
func (s *state) current() overrides {
	if s.Trial != nil {
		return s.Trial.Settings
	}
	return s.Confirmed
}

func (s *state) files() map[string]string { return render(s.Boot, s.current()) }

// transition calls change, and records what activation then has to do.
func (s *state) transition(change func()) {
	before := s.files()
	change()
	after := s.files()
	for _, files := range []map[string]string{before, after} {
		for name := range files {
			if before[name] != after[name] {
				s.Reload = union(s.Reload, serviceOf(name))
			}
		}
	}
	s.Owned = union(s.Owned, interfaceList(s.current().Interfaces).names()...)
	s.ActivateAt = 0
}

func union(set []string, more ...string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(set, more))))
}

// abandon ends the unconfirmed change, if there is one.
func (s *state) abandon(cause rollbackCause) {
	if !s.Unconfirmed {
		return
	}
	s.transition(func() { s.Trial = nil })
	s.Unconfirmed = false
	s.RolledBack = &api.NetworkRollback{ID: s.LastID, Time: time.Now().UTC(), Reason: cause.text}
	s.RollbackRequested = cause.requested
}

func (m *Manager) statePath() string { return filepath.Join(m.dirs.Run, "network.json") }
func (m *Manager) savedPath() string { return filepath.Join(m.dirs.State, "network.conf") }

// errNotConfigured means that Configure has not run since the boot.
var errNotConfigured = api.Errorf(api.Refused, "lunar-configure.service has not set up the network since the last boot")

func (m *Manager) load() (*state, error) {
	text, err := m.files.read(m.statePath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, errNotConfigured
	}
	s := &state{DefaultMTU: map[string]int{}}
	if err == nil {
		err = json.Unmarshal(text, s)
	}
	return s, err
}

func (m *Manager) store(s *state) error { return m.writeIfChanged(m.statePath(), encode(s)) }

// savedPrefix starts the line of the saved file that holds the savedState.
const savedPrefix = "# "

// save writes the savedState to the disk. The line is a comment of tmpfiles.d(5), because a machine that has run release
// 0.8 passes the file to systemd-tmpfiles at every boot.
func (m *Manager) save(s *state) error {
	if s.LastID == "" {
		return nil
	}
	text := fmt.Appendf(nil, "%s%s\n", savedPrefix, encode(s.savedState))
	if err := m.writeIfChanged(m.savedPath(), text); err != nil {
		return fmt.Errorf("the network settings cannot be saved: %w", err)
	}
	return nil
}

// loadSaved returns the state with which a boot begins.
func (m *Manager) loadSaved() *state {
	s := &state{DefaultMTU: map[string]int{}}
	text, err := m.files.read(m.savedPath())
	if err == nil {
		line, _, _ := bytes.Cut(bytes.TrimPrefix(text, []byte(savedPrefix)), []byte("\n"))
		err = json.Unmarshal(line, &s.savedState)
	}
	if err != nil && !isMissing(err) {
		s.savedState = savedState{}
		s.Problem = fmt.Sprintf("only the boot settings apply, because %s is unreadable: %v", m.savedPath(), err)
	}
	if links, err := m.system.links(); err == nil {
		s.Confirmed = s.Confirmed.followCards(links)
	}
	for _, settings := range s.Confirmed.Interfaces {
		if settings.MTU > 0 {
			s.DefaultMTU[settings.Name] = standardMTU
		}
	}
	s.abandon(rollbackCause{text: "the machine restarted before the change was confirmed"})
	return s
}

// writeIfChanged keeps the modification time of an unchanged file, so that networkd leaves its links alone.
func (m *Manager) writeIfChanged(path string, text []byte) error {
	if old, err := m.files.read(path); err == nil && bytes.Equal(old, text) {
		return nil
	}
	return m.files.write(path, text)
}
