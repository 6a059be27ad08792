package san

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/internal/clock"
)

const (
	retryInterval = 10 * time.Second
	// The first rounds follow each other faster, since the network may still be starting.
	earlyRounds   = 15
	earlyInterval = 2 * time.Second
)

// Maintain keeps the machine logged in until ctx ends. It reports each error once, until the error changes.
func (m *Machine) Maintain(ctx context.Context, report func(error)) {
	if err := m.locked(ctx, func() error { return m.createIdentities(ctx) }); err != nil {
		report(err)
	}
	var reported, offered []string
	for round := 0; ; round++ {
		var repaired repairResult
		err := m.locked(ctx, func() error {
			repaired = m.repair(ctx, false)
			offered = m.combinePaths(ctx, repaired.sessions, offered)
			return nil
		})
		if ctx.Err() != nil {
			return
		}
		repaired.addFailures(err)
		reported = reportNew(repaired.failures, reported, report)
		pause := retryInterval
		if round < earlyRounds {
			pause = earlyInterval
		}
		if clock.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// reportNew reports the failures whose messages the previous round did not have. It returns this round's messages.
func reportNew(failures []error, previous []string, report func(error)) (messages []string) {
	for _, err := range failures {
		if !slices.Contains(previous, err.Error()) {
			report(err)
		}
		messages = append(messages, err.Error())
	}
	return messages
}

// repairResult keeps its failures apart, so that a change at one portal does not repeat the errors of other portals.
type repairResult struct {
	sessions []session // after the repair
	failures []error
}

func (r *repairResult) addFailures(errs ...error) {
	r.failures = append(r.failures, filter(errs, func(err error) bool { return err != nil })...)
}

// repair makes the sessions match the connections. It leaves working portals alone, unless everyPortal is set. It
// rereads the sessions only if it may have changed them. The caller holds the lock.
func (m *Machine) repair(ctx context.Context, everyPortal bool) repairResult {
	out := repairResult{sessions: m.sessions()}
	connections, err := m.connections()
	unwanted := filter(out.sessions, func(s session) bool {
		wanted := slices.ContainsFunc(connections, func(c Connection) bool { return c.includes(s) })
		return !wanted && s.owner != "" && s.owner != bootName
	})
	if err == nil && len(unwanted) > 0 { // unreadable settings end no session
		err = m.logOut(ctx, m.unused(unwanted))
		out.sessions = m.sessions()
	}
	out.addFailures(err, iscsiDriver{m}.removeIfaces(), nvmeDriver{m}.keepMarks(out.sessions))
	previous, latest := m.portalStatuses(), portalStatuses{}
	for _, c := range connections {
		var due []string
		for _, portal := range c.Portals {
			r, tried := previous[resultKey(c, portal)]
			latest[resultKey(c, portal)] = r
			incomplete := c.Name == bootName && len(r.Others) > 0
			if everyPortal || !tried || incomplete || portalFailure(c, portal, r, out.sessions) != "" {
				due = append(due, portal)
			}
		}
		for _, a := range m.discover(ctx, c, due) {
			a.err = errors.Join(a.err, m.logOutOutdated(ctx, c, a.endpoints), m.logIn(ctx, c, a.endpoints))
			latest[resultKey(c, a.portal)] = a.portalStatus()
			if a.err != nil {
				out.addFailures(fmt.Errorf("SAN %s: %w", a.portal, a.err))
			}
		}
		if len(due) > 0 {
			out.sessions = m.sessions()
		}
	}
	if ctx.Err() == nil {
		out.addFailures(m.writeJSON(resultsFile, latest))
	}
	return out
}

// logOutOutdated ends the sessions that are down and have old credentials, with which iscsid would retry forever. A
// working session is never ended for a new secret.
func (m *Machine) logOutOutdated(ctx context.Context, c Connection, admitted []endpoint) error {
	return m.logOut(ctx, filter(m.sessions(), func(s session) bool {
		return c.Name != bootName && c.includes(s) && !s.up && s.chap != c.CHAP &&
			slices.ContainsFunc(admitted, s.leadsTo)
	}))
}

func (m *Machine) unused(sessions []session) []session {
	return filter(sessions, func(s session) bool { return m.firstUse(m.paths([]session{s}), nil) == "" })
}

// LogOut ends Lunar's sessions. Unless the machine is shutting down, it keeps the sessions whose disks are in use, so
// that a restart of lunar-san.service interrupts no volume.
func (m *Machine) LogOut(ctx context.Context) error {
	return m.locked(ctx, func() error {
		own := filter(m.sessions(), func(s session) bool { return s.owner != "" })
		state, _ := run(ctx, "systemctl", "is-system-running") // fails in every state but "running"
		if strings.TrimSpace(state) != "stopping" {
			own = m.unused(own)
		}
		return errors.Join(m.logOut(ctx, own), m.writeJSON(resultsFile, portalStatuses{}))
	})
}
