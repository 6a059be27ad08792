package netconfig

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
)

// The time to confirm a change, in seconds.
const (
	defaultSeconds = 120
	minSeconds     = 10
	maxSeconds     = 1800
)

const (
	replyDelay    = time.Second      // lets the response reach the caller before the network changes
	settleTimeout = 45 * time.Second // for a change to take effect
	retryDelay    = 5 * time.Second  // after the confirmed settings could not be activated
)

// Directories are the places of a machine's network state.
type Directories struct {
	State   string // survives a reboot
	Run     string // does not survive a reboot
	Systemd string // /run/systemd
}

// Manager changes a machine's network. It keeps no state in memory, and several processes may each use a Manager.
type Manager struct {
	dirs   Directories
	files  fileSystem
	system system
	log    *slog.Logger
}

// NewManager returns the Manager of this machine.
func NewManager(dirs Directories) *Manager {
	return &Manager{dirs: dirs, files: localFiles{}, system: localSystem{}, log: slog.Default()}
}

// Reset selects the overrides that Configure discards even if their boot setting is unchanged.
type Reset struct{ Network, NTP bool }

// Configure adopts the boot settings and generates all files. On a running machine, Recover then activates them.
// The notes describe faults of the disk, which do not prevent the configuration.
func (m *Manager) Configure(boot BootSettings, reset Reset) (notes []string, err error) {
	unlock, err := m.files.lock(m.dirs.Run)
	if err != nil {
		return nil, err
	}
	defer unlock()
	s, err := m.load()
	booting := err != nil
	if booting {
		s = m.loadSaved()
	}
	s.adopt(boot, reset)
	if booting && reset == (Reset{}) {
		s.Reload = nil // the services have not started yet
	}
	if booting && s.Problem != "" {
		notes = append(notes, s.Problem)
	}
	if err := m.save(s); err != nil {
		notes = append(notes, err.Error())
	}
	return notes, errors.Join(m.store(s), m.writeFiles(s.files()))
}

func (s *state) adopt(boot BootSettings, reset Reset) {
	// A boot setting that has merely disappeared, perhaps with a damaged file, discards nothing. Nor does its return.
	if boot.Network != "" && boot.Network != s.LastNetwork {
		reset.Network = true
		s.LastNetwork = boot.Network
	}
	if len(boot.NTP) > 0 && !slices.Equal(boot.NTP, s.LastNTP) {
		reset.NTP = true
		s.LastNTP = boot.NTP
	}
	if reset.Network || reset.NTP {
		s.abandon(rollbackCause{text: "the settings were changed on the machine's screen", requested: true})
	}
	s.transition(func() {
		s.Boot = boot
		if reset.Network {
			s.Confirmed = overrides{NetworkSettings: api.NetworkSettings{NTP: s.Confirmed.NTP}}
		}
		if reset.NTP {
			s.Confirmed.NTP = nil
		}
	})
}

// withState calls do with the state, and excludes other processes meanwhile.
func (m *Manager) withState(do func(*state) error) error {
	unlock, err := m.files.lock(m.dirs.Run)
	if err != nil {
		return err
	}
	defer unlock()
	s, err := m.load()
	if err != nil {
		return err
	}
	return do(s)
}

// commit records a step that must not happen unless the disk has it.
func (m *Manager) commit(s *state) error {
	if err := m.save(s); err != nil {
		return err
	}
	return m.store(s)
}

func (m *Manager) describe(s *state, links linkSet) api.NodeNetwork {
	settings := s.current().effective(s.Boot, links)
	out := api.NodeNetwork{
		Settings: settings, Revision: revisionOf(settings), Links: links.public(),
		RolledBack: s.RolledBack, Problem: s.Problem,
	}
	if t := s.Trial; t != nil {
		left := max(0, t.deadline()-m.system.uptime()).Round(time.Second)
		out.Pending = &api.PendingNetworkChange{ID: s.LastID, Applied: t.Applied, SecondsLeft: int(left.Seconds())}
	}
	return out
}

// change starts a trial, which advance activates.
func (m *Manager) change(ctx context.Context, r Request) (out api.NodeNetwork, err error) {
	r.Seconds = cmp.Or(r.Seconds, defaultSeconds)
	if r.Seconds < minSeconds || r.Seconds > maxSeconds {
		return out, api.Errorf(api.Invalid, "the time to confirm must be from %d to %d seconds", minSeconds, maxSeconds)
	}
	if err := m.system.checkNetworkd(ctx); err != nil {
		return out, api.Errorf(api.Refused, "systemd-networkd does not manage this machine's network: %v", err)
	}
	err = m.withState(func(s *state) error {
		links, err := m.system.links()
		if err != nil {
			return err
		}
		next, err := m.admit(s, r, links)
		if err == nil && !same(next.NetworkSettings, s.Confirmed.NetworkSettings) {
			err = m.startTrial(s, &pendingChange{Settings: next, Seconds: r.Seconds}, links)
		}
		out = m.describe(s, links)
		return err
	})
	return out, err
}

// admit returns the overrides of a request, or the reason to refuse it.
func (m *Manager) admit(s *state, r Request, links linkSet) (overrides, error) {
	switch {
	case s.Trial != nil:
		return overrides{}, api.Errorf(api.Busy, "another network change is waiting for confirmation").
			WithHint("confirm that change or roll it back first")
	case len(s.Reload) > 0 && s.Problem == "":
		return overrides{}, api.Errorf(api.Busy, "the previous network settings are being restored").
			WithHint("try again in a few seconds")
	case r.Revision != "" && r.Revision != revisionOf(s.Confirmed.effective(s.Boot, links)):
		return overrides{}, api.Errorf(api.Refused, "the network settings have changed since you read them").
			WithHint("start again from the current settings")
	}
	next, err := s.plan(r.Settings, links)
	if err != nil {
		return next, api.Errorf(api.Invalid, "%v", err)
	}
	if r.Force {
		return next, nil
	}
	users, err := m.system.addressUsers()
	if err != nil {
		return next, err
	}
	if found := s.interruptions(next, links, users, r.ClusterInterfaces); len(found) > 0 {
		return next, api.Errorf(api.Refused, "the change could interrupt %s", strings.Join(found, "; ")).
			WithForceHint("drain the node or check that this traffic has another path, then use --force")
	}
	return next, nil
}

func (m *Manager) startTrial(s *state, t *pendingChange, links linkSet) error {
	before := interfaceList(s.Confirmed.effective(s.Boot, links).Interfaces)
	for name, l := range links {
		if l.Kind == api.InterfaceEthernet && s.DefaultMTU[name] == 0 {
			s.DefaultMTU[name] = l.MTU
			if before.mtuOf(name) > 0 || l.MemberOf != "" {
				s.DefaultMTU[name] = standardMTU
			}
		}
	}
	s.transition(func() { s.Trial = t })
	s.LastID = strings.ToLower(rand.Text()[:12])
	s.Unconfirmed = true
	s.RolledBack = nil
	t.Started = m.system.uptime()
	s.ActivateAt = t.Started + replyDelay
	m.log.Info("network change requested", "id", s.LastID, "settings", string(encode(t.Settings)))
	return m.commit(s)
}

func unknownChange(id string) error {
	return api.Errorf(api.NotFound, "%.40q is not the node's latest network change", id)
}

// confirm makes a trial permanent. It may be repeated.
func (m *Manager) confirm(id string) error {
	return m.withState(func(s *state) error {
		switch {
		case id == "" || id != s.LastID:
			return unknownChange(id)
		case s.RolledBack != nil:
			return api.Errorf(api.Refused, "the network change was rolled back: %s", s.RolledBack.Reason)
		case s.Trial == nil:
			return nil
		case !s.Trial.Applied: // the caller has reached the machine through the old settings, which proves nothing
			return api.Errorf(api.Busy, "the network change is not in effect yet").
				WithHint("try again in a few seconds")
		}
		s.Confirmed = s.Trial.Settings
		s.Trial = nil
		s.Unconfirmed = false
		return m.commit(s)
	})
}

// cancel ends a trial at the user's request. It may be repeated.
func (m *Manager) cancel(id string) error {
	return m.withState(func(s *state) error {
		switch {
		case id == "" || id != s.LastID:
			return unknownChange(id)
		case s.Trial == nil && s.RolledBack == nil:
			return api.Errorf(api.Refused, "the network change is already confirmed")
		}
		return m.endTrial(s, rollbackCause{text: "an administrator canceled the change", requested: true}, replyDelay)
	})
}

// endTrial makes the confirmed settings the wanted state, to be activated after a delay.
func (m *Manager) endTrial(s *state, cause rollbackCause, delay time.Duration) error {
	if s.Trial != nil {
		m.log.Warn("rolling the network change back", "id", s.LastID, "reason", cause.text)
	}
	s.abandon(cause)
	s.ActivateAt = m.system.uptime() + delay
	if err := m.save(s); err != nil {
		m.log.Error("cannot save the network state; the rollback continues", "error", err)
	}
	return m.store(s)
}

func (m *Manager) rollBack(ctx context.Context, s *state, reason string) error {
	if err := m.endTrial(s, rollbackCause{text: reason}, 0); err != nil {
		return err
	}
	return m.activate(ctx, s)
}

// Recover rolls an unconfirmed change back, and activates the confirmed settings where they are not in effect.
func (m *Manager) Recover(ctx context.Context) error {
	err := m.withState(func(s *state) error {
		return m.rollBack(ctx, s, "the machine or its agent stopped before the change was confirmed")
	})
	if errors.Is(err, errNotConfigured) {
		return nil
	}
	return err
}

// advance does the work that is due. The agent calls it periodically.
func (m *Manager) advance(ctx context.Context) error {
	return m.withState(func(s *state) error {
		switch {
		case m.system.uptime() < s.ActivateAt:
			return nil
		case s.Trial == nil:
			return m.activate(ctx, s)
		}
		if err := m.advanceTrial(ctx, s); err != nil {
			return m.rollBack(ctx, s, err.Error())
		}
		return nil
	})
}

// advanceTrial returns the reason to roll the trial back, or nil.
func (m *Manager) advanceTrial(ctx context.Context, s *state) error {
	t, now := s.Trial, m.system.uptime()
	if t.Applied {
		if now >= t.deadline() {
			return fmt.Errorf("the change was not confirmed within %d seconds", t.Seconds)
		}
		return nil
	}
	if len(s.Reload) > 0 { // networkd works asynchronously, so the next call verifies the result
		if err := m.activate(ctx, s); err != nil {
			return fmt.Errorf("the change could not be applied: %w", err)
		}
		return nil
	}
	links, err := m.system.links()
	if err == nil {
		err = s.verify(links)
	}
	switch {
	case err == nil:
		t.Applied = true
		return m.store(s)
	case now >= min(t.deadline(), t.Started+settleTimeout):
		return fmt.Errorf("the change did not take effect: %w", err)
	}
	return nil
}
