package failover

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/appliance/cluster/elections"
	"lunar/datapath/coordinator"
	"lunar/internal/seeds"
)

// The rules that the simulation checks.
var (
	errTwoMounts     = errors.New("two nodes have the volume mounted and may write")
	errNotFenced     = errors.New("a mount before the earlier coordinator is fenced")
	errMountedTwice  = errors.New("a mount on top of one that remains")
	errCleanUnmount  = errors.New("a stopped term is handed over")
	errNeedlessFence = errors.New("a term is abandoned although no mount can remain")
	errEarlyFollow   = errors.New("a node follows a term that has not mounted")
	errNoCoordinator = errors.New("no node coordinates the volume")
	errNotMoved      = errors.New("a hand-over is not carried out")
	errNotGuarded    = errors.New("the guard lacks the mount")
	errKeptByGuard   = errors.New("an unmount leaves the mount with the guard, which keeps it alive")
	errNotFollowed   = errors.New("a node does not follow the coordinator")
)

// simChoices holds the decisions of all nodes: the product's, or those of a mutant.
type simChoices struct {
	begin  func(*Participant) stepFacts
	step   func(stepFacts) stepKind
	stages func(*elections.Term, string) []takeoverStage
	end    func(*elections.Term, uint64, error) *unrecordedEnd
	follow func(followFacts) followKind
	guard  func(*Participant, *coordinator.Coordinator) error
}

func productChoices() simChoices {
	return simChoices{
		(*Participant).beginStep, chooseStep, chooseStages, chooseEnd, chooseFollow, (*Participant).guardMount,
	}
}

// simCluster models one volume, its record in the database and three nodes. A turn is one action of
// one goroutine of a node, or one fault. A goroutine may stall between any two of its actions.
type simCluster struct {
	choose simChoices
	rng    *rand.Rand
	nodes  []*simNode
	record elections.Assignment
	calm   bool // no more faults

	mountedEpochs map[uint64]bool
	violation     error
	logf          func(format string, args ...any)
}

const (
	faultyTurns = 400
	calmTurns   = 100
	fairRounds  = 60 // at the end; each gives every goroutine a turn, so that progress needs no luck
)

// simulate returns the first violation of a rule, in a run with faults and then without.
func simulate(seed uint64, choose simChoices, logf func(string, ...any)) error {
	c := &simCluster{choose: choose, rng: rand.New(rand.NewPCG(seed, 28)), mountedEpochs: map[uint64]bool{}, logf: logf}
	for _, name := range []string{"n1", "n2", "n3"} {
		n := &simNode{c: c, name: name}
		n.boot()
		c.nodes = append(c.nodes, n)
	}
	for turn := 0; turn < faultyTurns+calmTurns && c.violation == nil; turn++ {
		c.calm = turn >= faultyTurns
		c.turn()
		c.checkWriters()
	}
	for range fairRounds {
		for _, n := range c.nodes {
			for goroutine := range n.stalled {
				n.act(goroutine)
				c.checkWriters()
			}
		}
	}
	if c.violation != nil {
		return c.violation
	}
	return c.checkProgress()
}

func (c *simCluster) turn() {
	n := c.nodes[c.rng.IntN(len(c.nodes))]
	if c.unlucky(6) {
		c.fault(n)
		return
	}
	goroutine := c.rng.IntN(len(n.stalled))
	if n.stalled[goroutine] > 0 && !c.calm {
		n.stalled[goroutine]--
		return
	}
	n.act(goroutine)
}

func (c *simCluster) unlucky(percent int) bool { return !c.calm && c.rng.IntN(100) < percent }

func (c *simCluster) violate(rule error, n *simNode) {
	if c.violation == nil {
		c.violation = fmt.Errorf("%s: %w", n.name, rule)
	}
}

func (c *simCluster) fault(n *simNode) {
	switch c.rng.IntN(9) {
	case 0:
		n.logf("is restarted")
		n.boot()
	case 1:
		c.endSession(n, n.admitted)
	case 2, 3:
		n.stalled[c.rng.IntN(len(n.stalled))] = c.rng.IntN(25)
	case 4:
		n.logf("finds that its device has failed")
		n.stopOwnTerm()
	case 5:
		n.replaceGuard()
	case 6:
		if n.mount != nil && n.mount.detached {
			n.logf("loses the last user of its mount")
			n.mount = nil
		}
	default:
		if c.record.Coordinator != nil {
			c.logf("epoch %d is asked to move", c.record.Epoch)
			c.record.Order = &elections.MoveOrder{Epoch: c.record.Epoch}
		}
	}
}

func (c *simCluster) node(name string) *simNode {
	return c.nodes[slices.IndexFunc(c.nodes, func(n *simNode) bool { return n.name == name })]
}

// endSession ends an incarnation in the database, and its term with it. The node notices later.
func (c *simCluster) endSession(n *simNode, incarnation uint64) {
	if incarnation == 0 || n.admitted != incarnation {
		return
	}
	n.logf("has lost session %d", incarnation)
	n.admitted = 0
	if seat := c.record.Coordinator; seat != nil && seat.Node == n.name {
		c.vacate()
	}
}

func (c *simCluster) vacate() { c.record.Coordinator, c.record.Order = nil, nil }

func (c *simCluster) inForce(t *elections.Term) bool {
	return c.record.Coordinator != nil && c.record.Coordinator.Epoch == t.Epoch
}

// advance is Term.Fenced, Mounted, Open or Closing. A write without an answer may have taken effect.
func (c *simCluster) advance(t *elections.Term, to elections.TermState) bool {
	if !c.inForce(t) || c.unlucky(3) {
		return false
	}
	seat := *c.record.Coordinator
	seat.State = to
	c.record.Coordinator = &seat
	if to == elections.StateFenced {
		c.record.Previous = &elections.MountOwner{Node: seat.Node, Incarnation: seat.Incarnation, Epoch: seat.Epoch}
	}
	c.logf("epoch %d is %s", t.Epoch, to)
	return !c.unlucky(3)
}

// endTerm is Term.Release or Term.Abandon.
func (c *simCluster) endTerm(end *unrecordedEnd) {
	if !c.inForce(end.term) {
		return
	}
	c.logf("epoch %d ends; abandoned: %v", end.term.Epoch, end.cause != nil)
	if end.cause == nil && c.record.Coordinator.State != elections.StateElected {
		c.record.Previous = nil
	}
	c.vacate()
}

func (c *simCluster) checkWriters() {
	writers := 0
	for _, n := range c.nodes {
		if n.mayWrite() {
			if writers++; writers > 1 {
				c.violate(errTwoMounts, n)
			}
		}
	}
}

func (c *simCluster) checkProgress() error {
	seat := c.record.Coordinator
	if seat == nil || seat.State != elections.StateOpen {
		return errNoCoordinator
	}
	switch n := c.node(seat.Node); {
	case n.pt.own == nil || n.pt.own.stopReason != "" || !n.mayWrite():
		return errNoCoordinator
	case c.record.Order != nil:
		return errNotMoved
	case !n.mount.guarded:
		return errNotGuarded
	}
	for _, n := range c.nodes {
		if n.following != seat.Epoch {
			return fmt.Errorf("%s: %w", n.name, errNotFollowed)
		}
	}
	return nil
}

func noLog(string, ...any) {}

func TestSimulatedFailover(t *testing.T) {
	logf := noLog
	if _, replay := seeds.Replay(t); replay {
		logf = t.Logf
	}
	for _, seed := range seeds.List(t, 3000) {
		if err := simulate(seed, productChoices(), logf); err != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, err)
		}
	}
}

func withoutStage(omitted takeoverStage) func(*simChoices) {
	return func(c *simChoices) {
		c.stages = func(t *elections.Term, self string) []takeoverStage {
			return slices.DeleteFunc(chooseStages(t, self), func(s takeoverStage) bool { return s == omitted })
		}
	}
}

func withStepFacts(distort func(*stepFacts)) func(*simChoices) {
	return func(c *simChoices) {
		c.step = func(f stepFacts) stepKind { distort(&f); return chooseStep(f) }
	}
}

func withMountedBy(incarnation uint64) func(*simChoices) {
	return func(c *simChoices) {
		c.end = func(t *elections.Term, _ uint64, cause error) *unrecordedEnd {
			return chooseEnd(t, incarnation, cause)
		}
	}
}

// afterBegin undoes a part of what beginStep has done.
func afterBegin(undo func(*Participant)) func(*simChoices) {
	return func(c *simChoices) {
		c.begin = func(pt *Participant) stepFacts { defer undo(pt); return pt.beginStep() }
	}
}

func withFollow(from, to followKind) func(*simChoices) {
	return func(c *simChoices) {
		c.follow = func(f followFacts) followKind {
			if kind := chooseFollow(f); kind != from {
				return kind
			}
			return to
		}
	}
}

func TestSimulatedFailoverCatchesMutants(t *testing.T) {
	for _, m := range []struct {
		name   string
		mutate func(*simChoices)
		want   error
	}{
		{"no fencing", withoutStage(stageFence), errNotFenced},
		{"fencing not recorded", withoutStage(stageRecord), errNotFenced},
		{"no claim and a new key", withoutStage(stageClaim), errTwoMounts},
		{"no claim and an old mount", withoutStage(stageClaim), errMountedTwice},
		{"always released", withMountedBy(0), errNotFenced},
		{"always abandoned", withMountedBy(1), errNeedlessFence},
		{"hand-over first", withStepFacts(func(f *stepFacts) { f.stopped = f.stopped && f.req == nil }),
			errCleanUnmount},
		{"stop ignored", withStepFacts(func(f *stepFacts) { f.stopped, f.req = false, nil }), errNoCoordinator},
		{"new guard ignored", withStepFacts(func(f *stepFacts) { f.guardReplaced = false }), errNotGuarded},
		{"failed unmount remembered", func(c *simChoices) {
			c.guard = func(*Participant, *coordinator.Coordinator) error { return nil }
		}, errKeptByGuard},
		{"unused term kept", afterBegin(func(pt *Participant) { pt.mgr.ends.takeAll() }), errNoCoordinator},
		{"early request dropped", afterBegin(func(pt *Participant) { pt.handOverDue = nil }), errNotMoved},
		{"follows at once", withFollow(followLater, followOther), errEarlyFollow},
		{"never follows", withFollow(followOther, followLater), errNotFollowed},
	} {
		t.Run(m.name, func(t *testing.T) {
			choose := productChoices()
			m.mutate(&choose)
			for _, seed := range seeds.Fixed(5000) {
				if errors.Is(simulate(seed, choose, noLog), m.want) {
					t.Logf("caught by seed %d", seed)
					return
				}
			}
			t.Errorf("no seed shows: %v", m.want)
		})
	}
}
