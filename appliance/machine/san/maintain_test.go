package san

import (
	"context"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/firstboot"
)

// scriptedSAN serves the appliance's setting san, and records how Maintain uses it.
type scriptedSAN struct {
	*simulatedSAN
	machine      *Machine
	script       map[string][]error // a portal's discovery results; the last result repeats
	sessionReads int

	mu          sync.Mutex // portals are discovered concurrently
	discoveries map[string][]time.Time
}

func newScriptedSAN(t *testing.T, portals string, script map[string][]error) *scriptedSAN {
	m, simulated := simulatedMachine(t, 1)
	s := &scriptedSAN{simulatedSAN: simulated, machine: m, script: script, discoveries: map[string][]time.Time{}}
	m.drivers[api.SANISCSI] = s
	m.drivers[bootName] = s
	s.setPortals(t, portals)
	return s
}

func (s *scriptedSAN) setPortals(t *testing.T, portals string) {
	dir := s.machine.path(firstboot.DefaultRun)
	must(t, os.MkdirAll(dir, 0o700))
	must(t, os.WriteFile(dir+"/san", []byte(portals), 0o600))
}

func (s *scriptedSAN) sessions() []session {
	s.sessionReads++
	return s.simulatedSAN.sessions()
}

func (s *scriptedSAN) discover(ctx context.Context, c Connection, portal string) (discoveredTarget, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.discoveries[portal] = append(s.discoveries[portal], time.Now())
	if script := s.script[portal]; len(script) > 0 {
		if err := script[min(len(s.discoveries[portal]), len(script))-1]; err != nil {
			return discoveredTarget{}, err
		}
	}
	return s.simulatedSAN.discover(ctx, c, portal)
}

// maintainFor runs Maintain in simulated time.
func (s *scriptedSAN) maintainFor(t *testing.T, duration time.Duration, report func(error)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), duration)
		defer cancel()
		s.machine.Maintain(ctx, report)
	})
}

func TestMaintainRetriesOnlyFailedPortals(t *testing.T) {
	s := newScriptedSAN(t, "good:1 late:1 dead:1", map[string][]error{
		"late:1": {errUnreachable, errUnreachable, nil}, "dead:1": {errUnreachable},
	})
	s.maintainFor(t, 55*time.Second, func(error) {})
	if len(s.discoveries["good:1"]) != 1 || len(s.discoveries["late:1"]) != 3 || s.logins != 2 {
		t.Errorf("%d logins after the discoveries %v", s.logins, s.discoveries)
	}
	var pauses []time.Duration
	for times := s.discoveries["dead:1"]; len(times) > 1; times = times[1:] {
		pauses = append(pauses, times[1].Sub(times[0]))
	}
	want := append(slices.Repeat([]time.Duration{earlyInterval}, earlyRounds), retryInterval, retryInterval)
	if !slices.Equal(pauses, want) {
		t.Errorf("the pauses are %v, want %v", pauses, want)
	}
}

func TestMaintainReportsEachErrorOnce(t *testing.T) {
	s := newScriptedSAN(t, "dead:1 late:1", map[string][]error{
		"dead:1": {errUnreachable}, "late:1": {errUnreachable, errUnreachable, errNotAdmitted, nil},
	})
	var reports []string
	s.maintainFor(t, 15*time.Second, func(err error) { reports = append(reports, err.Error()) })
	want := []string{
		"SAN dead:1: the portal is unreachable",
		"SAN late:1: the portal is unreachable",
		"SAN late:1: the array does not admit the initiator",
	}
	if !slices.Equal(reports, want) {
		t.Errorf("the reports are:\n%s", strings.Join(reports, "\n"))
	}
}

func TestMaintainFollowsCorrectedSetting(t *testing.T) {
	s := newScriptedSAN(t, "wrong:1", map[string][]error{"wrong:1": {errUnreachable}})
	s.maintainFor(t, 15*time.Second, func(error) { s.setPortals(t, "right:1") })
	if len(s.open) != 1 || s.open[0].portal != "right:1" || len(s.discoveries["wrong:1"]) != 1 {
		t.Errorf("the sessions are %v after the discoveries %v", s.open, s.discoveries)
	}
}

func TestIdleRoundReadsSessionsOnce(t *testing.T) {
	s := newScriptedSAN(t, "good:1", nil)
	if repaired := s.machine.repair(t.Context(), false); len(repaired.sessions) != 1 {
		t.Fatalf("the result lacks the new session: %+v", repaired)
	}
	s.sessionReads = 0
	s.maintainFor(t, earlyInterval/2, func(err error) { t.Error(err) })
	if s.sessionReads != 1 {
		t.Errorf("the sessions were read %d times", s.sessionReads)
	}
}
