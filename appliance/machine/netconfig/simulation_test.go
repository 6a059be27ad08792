package netconfig

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/internal/seeds"
)

// simulation is an administrator who changes the network of an unreliable machine.
type simulation struct {
	*model
	random *rand.Rand
	id     string   // of the latest accepted change
	trial  string   // the network that this change gives a new machine
	kept   []string // the confirmed network, and those whose confirmation got no clear answer
	asked  bool     // a confirmation of the latest change may have succeeded
}

func TestSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 30) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := &simulation{model: newModel(t), random: rand.New(rand.NewPCG(seed, 0))}
			s.kept = []string{s.network()}
			for range 8 {
				for range s.random.IntN(25) {
					s.step()
				}
				s.checkAtRest()
			}
		})
	}
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

// randomSettings never mentions eth3.
func randomSettings(r *rand.Rand) api.NetworkSettings {
	s := api.NetworkSettings{DNS: pick(r, nil, []string{"192.0.2.53"}), NTP: pick(r, nil, []string{"time.example"})}
	add := func(i api.InterfaceSettings) {
		i.Addresses = []string{fmt.Sprintf("10.0.%d.%d/24", len(s.Interfaces), pick(r, 1, 2))}
		s.Interfaces = append(s.Interfaces, i)
	}
	bond := &api.BondSettings{Mode: pick(r, api.BondLACP, api.BondActiveBackup)}
	for _, card := range []string{"eth0", "eth1", "eth2"} {
		switch r.IntN(4) {
		case 0:
			add(api.InterfaceSettings{Name: card, MTU: pick(r, 0, 9000)})
		case 1, 2:
			bond.Members = append(bond.Members, card)
		}
	}
	if bond.Members != nil {
		add(api.InterfaceSettings{Name: pick(r, "bond0", "bond0", "bond1"), Bond: bond, MTU: pick(r, 0, 9000)})
	}
	if s.Interfaces != nil && r.IntN(3) > 0 {
		vlan := &api.VLANSettings{Parent: pick(r, s.Interfaces...).Name, ID: pick(r, 10, 20)}
		add(api.InterfaceSettings{Name: "san", VLAN: vlan, MTU: pick(r, 0, 1400)})
	}
	return s
}

var errInjected = errors.New("injected fault")

// survives runs an action in which one effect may fail or kill the process.
func (s *simulation) survives(action func()) (survived bool) {
	left, kill := s.random.IntN(30), s.random.IntN(2) == 0
	s.fault = func() error {
		left--
		if left != -1 {
			return nil
		}
		if kill {
			panic(errInjected)
		}
		return errInjected
	}
	defer func() {
		s.fault = func() error { return nil }
		if cause := recover(); cause != nil && cause != any(errInjected) {
			panic(cause)
		}
	}()
	action()
	return true
}

func (s *simulation) step() {
	s.diskFull = s.random.IntN(15) == 0
	for alive := s.survives(s.act) && s.random.IntN(25) > 0; !alive; {
		if s.random.IntN(3) == 0 {
			s.boot(testBoot)
			s.checkConfirmed("after a power failure")
			return
		}
		alive = s.survives(func() { _ = s.Recover(s.t.Context()) })
	}
}

func (s *simulation) act() {
	switch choice := s.random.IntN(20); {
	case choice < 5:
		settings := randomSettings(s.random)
		if id, _ := s.try(settings); id != "" {
			s.id = id
			s.asked = false
			s.trial = newModel(s.t).establish(settings).network()
		}
	case choice < 9:
		s.tryConfirm()
	case choice < 10:
		_ = s.cancel(s.id)
	default:
		s.now += time.Second
		_ = s.advance(s.t.Context())
	}
}

func (s *simulation) tryConfirm() {
	kept, asked := s.kept, s.asked
	s.kept = append(slices.Clone(kept), s.trial)
	s.asked = true
	switch err := s.confirm(s.id); {
	case err == nil:
		s.kept = []string{s.trial}
		s.checkConfirmed("at the confirmation")
	case !errors.Is(err, errInjected):
		s.kept, s.asked = kept, asked
	}
}

func (s *simulation) checkConfirmed(when string) {
	if got := s.network(); !slices.Contains(s.kept, got) {
		s.t.Fatalf("%s, the network is\n%s\nand not one of\n%s", when, got, s.kept)
	}
}

func (s *simulation) checkAtRest() {
	untouched := s.loaded["eth3"]
	s.wait(defaultSeconds * time.Second / 2)
	s.checkConfirmed("after the deadline")
	n := s.status()
	if n.Pending != nil || n.Problem != "" || s.id != "" && !s.asked && n.RolledBack == nil {
		s.t.Fatalf("after the deadline: %s", encode(n))
	}
	if s.loaded["eth3"] != untouched {
		s.t.Fatal("eth3 was reconfigured")
	}
}
