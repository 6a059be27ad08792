package export

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/store"
	"lunar/internal/seeds"
)

const (
	simNodes = 2
	simUnits = 3
	simSteps = 80
)

// TestAcknowledgementSimulation runs stores and sessions on a real database, in steps that a seed chooses. Units are
// announced, served and withdrawn; records arrive late; sessions are lost; acknowledgements commit after their
// timeout; and the long lease of a lost node expires.
//
// After each step, every node that serves I/O must be awaited, and must have acknowledged
// nothing that it has not applied. In the end no node may be awaited without need.
func TestAcknowledgementSimulation(t *testing.T) {
	database := etcdtest.Start(t)
	for i, seed := range seeds.List(t, 12) {
		passed := t.Run(fmt.Sprint("LUNAR_SEED=", seed), func(t *testing.T) {
			w := &ackWorld{t: t, random: rand.New(rand.NewPCG(seed, 0)), firstUnit: i * simUnits}
			for k := range simNodes {
				n := newDatabaseNode(t, database, fmt.Sprint("n", k+1))
				w.nodes = append(w.nodes, &ackNode{databaseNode: n, resumed: true})
			}
			for range simSteps {
				w.step()
				w.checkSafety()
			}
			w.checkLiveness()
		})
		if !passed {
			return
		}
	}
}

type ackWorld struct {
	t         *testing.T
	random    *rand.Rand
	firstUnit int
	nodes     []*ackNode
	newest    [simUnits]int64
	completed [simUnits]int64 // the newest revision for which no node was awaited any more
	history   []string
}

type ackNode struct {
	*databaseNode
	units   [simUnits]*rigUnit
	fresh   [simUnits]bool // opened in this incarnation, so it may serve I/O before the node resumes
	resumed bool
	finish  func() // of the announcement under way
}

func (w *ackWorld) naa(unit int) string { return rigNAA(w.firstUnit + unit) }

func (w *ackWorld) require(ok bool, format string, args ...any) {
	if !ok {
		w.t.Fatalf("violation: %s\n%s", fmt.Sprintf(format, args...), strings.Join(w.history, "; "))
	}
}

func (w *ackWorld) step() {
	ctx := w.t.Context()
	n := w.nodes[w.random.IntN(simNodes)]
	unit := w.random.IntN(simUnits)
	actions := strings.Fields("open open close change change deliver announce lose resume resume maintain expire timeout")
	action := actions[w.random.IntN(len(actions))]
	w.history = append(w.history, fmt.Sprint(n.kv.Node, " ", action, " ", unit))
	switch action {
	case "open":
		n.link.cutOff.Store(false)
		if n.units[unit] == nil {
			n.units[unit] = n.serve(w.firstUnit + unit)
			n.fresh[unit] = true
		}
	case "close":
		if n.units[unit] != nil {
			n.withdraw(n.units[unit])
			n.units[unit] = nil
		}
	case "change":
		w.newest[unit] = n.change(w.naa(unit))
	case "timeout":
		n.link.timesOut.Store(true)
		fallthrough
	case "deliver":
		must(w.t, n.refresh(ctx, w.naa(unit)))
	case "announce":
		if n.finish != nil {
			n.finish()
		}
		n.finish = n.announce([]string{w.naa(0), w.naa(1), w.naa(2)})
	case "lose":
		w.lose(n)
	case "resume":
		w.resume(n)
	case "expire":
		w.lose(n)
		etcdtest.ExpireKey(w.t, n.kv.Etcd, store.AckOwnerKeys+n.kv.Node)
	case "maintain":
		n.link.cutOff.Store(false)
		must(w.t, n.maintain(ctx))
	}
	n.awaitPublished()
	n.link.timesOut.Store(false)
}

// lose ends a node's incarnation. An acknowledgement that has timed out commits at the last moment.
func (w *ackWorld) lose(n *ackNode) {
	if late := n.link.late.Swap(nil); late != nil {
		_, err := n.link.session.AckReservations(w.t.Context(), *late...)
		must(w.t, err)
	}
	n.link.cutOff.Store(true)
	n.resumed = false
	clear(n.fresh[:])
	n.loseSession()
}

func (w *ackWorld) resume(n *ackNode) {
	n.link.cutOff.Store(false)
	must(w.t, n.renew(w.t.Context()))
	n.resumed = true
}

// awaited returns the acknowledgements that count, by node.
func (w *ackWorld) awaited(unit int) map[string]int64 {
	current, err := w.nodes[0].client.Acknowledged(w.t.Context(), w.naa(unit), false)
	must(w.t, err)
	return current
}

func (w *ackWorld) checkSafety() {
	for unit := range simUnits {
		current := w.awaited(unit)
		reached := w.newest[unit]
		for _, revision := range current {
			reached = min(reached, revision)
		}
		w.completed[unit] = max(w.completed[unit], reached)
		for _, n := range w.nodes {
			name := n.kv.Node
			_, awaited := current[name]
			w.require(!awaited || !n.link.cutOff.Load(), "%s is awaited without a session", name)
			if n.units[unit] == nil || !n.resumed && !n.fresh[unit] {
				continue
			}
			w.require(awaited, "%s serves unit %d, and is not awaited", name, unit)
			promised := max(current[name], w.completed[unit])
			w.require(n.isApplied(w.naa(unit), promised), "%s serves unit %d with an old record", name, unit)
		}
	}
}

// checkLiveness lets all nodes catch up. Then none may be awaited.
func (w *ackWorld) checkLiveness() {
	for _, n := range w.nodes {
		w.resume(n)
		for unit := range simUnits {
			must(w.t, n.refresh(w.t.Context(), w.naa(unit)))
		}
		n.awaitPublished()
	}
	for unit := range simUnits {
		current := w.awaited(unit)
		for name, revision := range current {
			w.require(revision >= w.newest[unit], "unit %d waits for %s forever", unit, name)
		}
	}
}
