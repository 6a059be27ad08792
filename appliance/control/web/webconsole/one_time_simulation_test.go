package webconsole

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/control/web"
	"lunar/appliance/node/events"
	"lunar/internal/seeds"
)

const chosenPassword = "a long password"

type outageKind string

const (
	databaseOutage outageKind = "database outage"
	diskOutage     outageKind = "disk outage"
	powerCut       outageKind = "power cut" // both outages, and then a restart
)

// signInSimulation is a new appliance with a real database and state directory.
type signInSimulation struct {
	t        *testing.T
	random   *rand.Rand
	db       *cluster.DB
	stateDir string
	setup    *Setup

	outage    outageKind   // empty if none is planned
	stepsLeft atomic.Int64 // until the outage begins
	used      []string     // one-time passwords
}

func (s *signInSimulation) restart() {
	log := slog.New(slog.DiscardHandler)
	recorder := events.NewRecorder(events.Deps{Log: log, DB: s.db, Counters: new(events.Counters)})
	s.setup = NewSetup(log, s.db, s.stateDir, recorder)
}

func (s *signInSimulation) step() error {
	left := s.stepsLeft.Add(-1)
	if s.outage == "" || left > 0 {
		return nil
	}
	if left == 0 && s.outage != databaseOutage {
		if err := os.Rename(s.stateDir, s.stateDir+".offline"); err != nil {
			s.t.Error(err)
		}
	}
	if s.outage == diskOutage {
		return nil
	}
	return errors.New(string(s.outage))
}

// interrupt runs work with an outage that begins at the given step, or before the work if step is 0.
func (s *signInSimulation) interrupt(name string, step int, work func()) {
	s.outage = []outageKind{databaseOutage, diskOutage, powerCut}[s.random.IntN(3)]
	s.t.Logf("%s: %s at step %d", name, s.outage, step)
	s.stepsLeft.Store(int64(step) + 1)
	_ = s.step() // the first transaction reports a database outage
	work()
	if s.stepsLeft.Load() <= 0 && s.outage != databaseOutage {
		etcdtest.Must(s.t, os.Rename(s.stateDir+".offline", s.stateDir))
	}
	if s.outage == powerCut {
		s.restart()
	}
	s.outage = ""
}

func (s *signInSimulation) passwordOnScreen() string {
	p, err := s.setup.OneTimePassword(s.t.Context())
	etcdtest.Must(s.t, err)
	return p.Password
}

// issue repeats a call that reports a failure, as lunard does at its next start, or the administrator at the screen.
func (s *signInSimulation) issue() string {
	var err error
	call := func() { err = s.setup.PrepareNewAppliance(s.t.Context()) }
	if len(s.used) > 0 {
		call = func() { _, err = s.setup.IssueOneTimePassword(s.t.Context()) }
	}
	s.interrupt("issue", s.random.IntN(6), call)
	if err != nil {
		call()
	}
	password := s.passwordOnScreen()
	if err != nil || password == "" {
		s.t.Fatalf("locked out: no one-time password was issued: %v", err)
	}
	return password
}

// checkRefusals tries wrong guesses and all used passwords, each of which must have created exactly one account.
func (s *signInSimulation) checkRefusals() {
	for _, password := range append([]string{"", fmt.Sprint(s.random.Uint32())}, s.used...) {
		err := s.setup.Redeem(s.t.Context(), password, "refused", chosenPassword)
		var refusal *api.Error
		if !errors.As(err, &refusal) || refusal.Code != api.Forbidden && refusal.Code != api.Refused {
			s.t.Fatalf("the wrong or used password %q was not refused: %v", password, err)
		}
	}
	if n := len(s.accounts()); n != len(s.used) {
		s.t.Fatalf("%d passwords have created %d accounts", len(s.used), n)
	}
}

func (s *signInSimulation) accounts() []records.WebUser {
	users, err := s.db.WebUsers(s.t.Context())
	etcdtest.Must(s.t, err)
	return users
}

// claim lets two browsers send the password at once. If neither has created an account, the password must still work.
func (s *signInSimulation) claim(password string, outageStep int) {
	ctx := s.t.Context()
	name := func(browser int) string { return fmt.Sprintf("admin%d-%d", len(s.used), browser) }
	results := make([]error, 2)
	s.interrupt("claim", outageStep, func() {
		var browsers sync.WaitGroup
		for i := range results {
			browsers.Go(func() { results[i] = s.setup.Redeem(ctx, password, name(i), chosenPassword) })
		}
		browsers.Wait()
	})
	for i, result := range results {
		if _, err := s.db.WebUser(ctx, name(i)); result == nil && err != nil {
			s.t.Fatalf("a successful claim has no account: %v", err)
		}
	}
	if len(s.accounts()) == len(s.used) {
		if s.passwordOnScreen() != password {
			s.t.Fatalf("locked out: neither an account nor the password remains after %v", results)
		}
		etcdtest.Must(s.t, s.setup.Redeem(ctx, password, name(0), chosenPassword))
	}
	s.used = append(s.used, password)
	if s.passwordOnScreen() != "" {
		s.t.Fatal("the screen shows a used password")
	}
}

// TestOneTimePasswordSimulation interrupts a claim at its start, before and after its transaction, and before its
// event. The seed chooses the order of these cases and the outages, but not which browser is first.
func TestOneTimePasswordSimulation(t *testing.T) {
	for _, seed := range seeds.List(t, 3) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			kv := etcdtest.Start(t)
			s := &signInSimulation{
				t: t, random: rand.New(rand.NewPCG(seed, 0)), stateDir: filepath.Join(t.TempDir(), "state"),
				db: &cluster.DB{Keyring: new(members.Keyring), Catalog: records.NewCatalog(kv)},
			}
			etcdtest.Interrupt(kv, s.step)
			etcdtest.Must(t, os.Mkdir(s.stateDir, 0o700))
			s.restart()
			for _, outageStep := range s.random.Perm(4) {
				password := s.issue()
				s.checkRefusals()
				s.claim(password, outageStep)
				s.checkRefusals()
			}
			first := s.accounts()[0]
			if ok, err := web.Verify(first.Hash, chosenPassword); !ok || first.Role != api.WebAdmin {
				t.Errorf("%s cannot sign in as an administrator: %v", first.Name, err)
			}
		})
	}
}
