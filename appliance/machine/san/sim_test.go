package san

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"reflect"
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/internal/seeds"
)

// simulatedSAN is a kernel with an array. While it is faulty, a login may fail, and the caller may crash at each step.
type simulatedSAN struct {
	random *rand.Rand
	faulty bool
	secret string
	open   []session
	logins int
}

var errCrash = errors.New("the process has crashed")

func simulatedMachine(t *testing.T, seed uint64) (*Machine, *simulatedSAN) {
	m, s := newMachine(t.TempDir()), &simulatedSAN{random: rand.New(rand.NewPCG(seed, 0))}
	m.drivers[api.SANISCSI] = s
	t.Setenv("PATH", "")
	return m, s
}

func (s *simulatedSAN) sessions() []session { return slices.Clone(s.open) }

func (s *simulatedSAN) discover(_ context.Context, c Connection, portal string) (discoveredTarget, error) {
	if c.CHAP.Secret != s.secret {
		return discoveredTarget{}, errNotAdmitted
	}
	return discoveredTarget{endpoints: []endpoint{{portal: portal, target: "iqn.a"}}}, nil
}

func (s *simulatedSAN) mayCrash() {
	if s.faulty && s.random.IntN(8) == 0 {
		panic(errCrash)
	}
}

func (s *simulatedSAN) logIn(_ context.Context, c Connection, e endpoint) error {
	if s.faulty && s.random.IntN(4) == 0 {
		return errUnreachable
	}
	s.logins++
	s.open = append(s.open, session{
		protocol: c.Protocol, portal: e.portal, target: e.target, owner: c.Name,
		dir: fmt.Sprint(s.logins), up: true, chap: c.CHAP,
	})
	s.mayCrash()
	return nil
}

func (s *simulatedSAN) logOut(_ context.Context, ended session) error {
	s.mayCrash()
	s.open = filter(s.open, func(o session) bool { return o.dir != ended.dir })
	return nil
}

func (s *simulatedSAN) change(ctx context.Context, m *Machine) (err error) {
	s.faulty = true
	defer func() {
		s.faulty = false
		if cause := recover(); cause == any(errCrash) {
			err = errCrash
		} else if cause != nil {
			panic(cause)
		}
	}()
	c := connection("a")
	if s.random.IntN(6) == 0 {
		return m.disconnect(ctx, Change{Connection: c})
	}
	for _, i := range s.random.Perm(5)[:1+s.random.IntN(3)] {
		c.Portals = append(c.Portals, fmt.Sprintf("p%d:1", i))
	}
	c.CHAP = api.SANCredentials{User: "u", Secret: []string{s.secret, s.secret, "wrong"}[s.random.IntN(3)]}
	return m.connect(ctx, Change{Connection: c})
}

// A refused change changes nothing, one repair follows any crash, and the host's session always stays.
func TestSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 5) {
		m, s := simulatedMachine(t, seed)
		foreign := session{protocol: api.SANISCSI, portal: "p0:1", target: "iqn.a", dir: "host", up: true}
		s.open = []session{foreign}
		s.secret = "right"
		for step := range 40 {
			sessions := s.sessions()
			before, _ := m.stored()
			refusal := s.change(t.Context(), m)
			after, err := m.stored()
			must(t, err)
			if refusal != nil && !errors.Is(refusal, errCrash) &&
				(!reflect.DeepEqual(before, after) || !slices.Equal(sessions, s.open)) {
				t.Fatalf("seed %d, step %d: %v left %v with %v", seed, step, refusal, after, s.open)
			}
			if s.random.IntN(5) == 0 { // a reboot
				s.open = s.open[:1]
				must(t, os.RemoveAll(m.path("/run")))
			}
			must(t, errors.Join(m.repair(t.Context(), false).failures...))
			want := 1
			for _, c := range after {
				want += len(c.Portals)
				if len(filter(s.open, c.includes)) != len(c.Portals) {
					want = -1
				}
			}
			if len(s.open) != want || s.open[0] != foreign {
				t.Fatalf("seed %d, step %d: %v has the sessions %v", seed, step, after, s.open)
			}
		}
	}
}

func TestDamagedSettingsEndNoSession(t *testing.T) {
	m, s := simulatedMachine(t, 1)
	must(t, m.connect(t.Context(), Change{Connection: connection("a", "p:1")}))
	must(t, os.Truncate(m.path(settingsFile), 20))
	err := errors.Join(m.repair(t.Context(), false).failures...)
	if err == nil || len(s.open) != 1 || m.Summary().Fault == "" {
		t.Fatal(err, s.open)
	}
}
