package mirror

import (
	"context"
	"slices"
	"testing"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbd"
	"lunar/internal/seeds"
)

const (
	simSeeds = 3000
	// settleLimit is the number of events within which a cluster without faults must recover.
	settleLimit = 20000
)

// TestSimulation runs the protocol of each node against models of DRBD and the database, interleaved at every call.
// No node may serve from a copy that lacks an acknowledged write, two primaries must not both acknowledge, and no
// resync may overwrite such a write. After the faults, the volume must be served and get two equal, current copies.
// LUNAR_SEED prints the events of one run. sim_excuses_test.go lists the cases that are excused.
func TestSimulation(t *testing.T) {
	tally := map[string]int{}
	all := seeds.List(t, simSeeds)
	_, replay := seeds.Replay(t)
	for _, seed := range all {
		w := newSimWorld(context.Background(), seed, tally)
		if replay {
			w.log = t.Logf
		}
		w.simulate()
		w.close()
		if w.failure != nil {
			t.Fatalf("LUNAR_SEED=%d: %v", seed, w.failure)
		}
	}
	t.Log(tally)
	wanted := []string{
		"mounts", "resyncs", "thaws", "discarded copies", "forced copies", "added copies", "lost answers", "survivors",
		"faults during a resync", "handshakes with a restarted peer", "unknown copies after a disk failure",
		"sessions ended by a freeze", "wrong secrets",
	}
	for _, f := range simFaults {
		wanted = append(wanted, f.name)
	}
	for _, event := range wanted {
		if len(all) >= simSeeds && tally[event] == 0 {
			t.Errorf("no seed has had this: %s", event)
		}
	}
}

func (w *simWorld) simulate() {
	w.settle("the new volume is not served", w.isServed)
	w.injectFaults()
	if w.oneIn(2) {
		w.checkSurvivor(w.node(w.db.record.Copies[w.random.IntN(len(w.db.record.Copies))].Node))
	}
	w.trace("all faults end")
	for _, n := range w.nodes {
		w.heal(n, ^trouble(0), true)
	}
	w.settle("the volume is not served", w.isServed)
	w.settle("the copies do not become current and equal", w.isRedundant)
}

// injectFaults uses only a few kinds of fault in each run, which makes repetitions and combinations likely.
func (w *simWorld) injectFaults() {
	var kinds []simFault
	for range 2 + w.random.IntN(5) {
		kinds = append(kinds, simFaults[w.random.IntN(len(simFaults))])
	}
	if w.oneIn(2) { // it takes part in most windows
		kinds = append(kinds, simFault{"disk failure", (*simWorld).failDisk})
	}
	w.losesAnswers = w.oneIn(3)
	w.laxElections = w.oneIn(6) // promote must not depend on the elections for rule 1
	for range 10 + w.random.IntN(20) {
		if w.oneIn(3) {
			w.drawSpeeds(true)
		}
		n := w.nodes[w.random.IntN(len(w.nodes))]
		if copies := w.db.record.Copies; !w.oneIn(8) {
			n = w.node(copies[w.random.IntN(len(copies))].Node)
		}
		w.inject(kinds[w.random.IntN(len(kinds))], n)
		for range 1 + w.random.IntN(3) {
			for i := w.random.IntN(2 << w.random.IntN(7)); i > 0 && w.failure == nil; i-- {
				w.tick()
			}
			for _, n := range w.nodes {
				if w.oneIn(2) {
					w.heal(n, trouble(w.random.Uint32()|w.random.Uint32()), !w.oneIn(4))
				}
			}
		}
	}
	w.losesAnswers = false
	w.laxElections = false
}

func (w *simWorld) inject(f simFault, n *simNode) {
	if w.failure != nil {
		return
	}
	resync := n.kernel.isConnected() && n.kernel.Connection != drbd.Connected
	w.trace("%s: FAULT %s", n.name, f.name)
	if !f.inject(w, n) {
		w.trace("it is not possible")
		return
	}
	w.tally[f.name]++
	if resync {
		w.tally["faults during a resync"]++
	}
}

// checkSurvivor switches all other nodes off. The node must then serve alone if its copy is the only current copy, or
// if it is a candidate.
func (w *simWorld) checkSurvivor(n *simNode) {
	w.trace("only %s survives", n.name)
	for _, other := range w.nodes {
		if other != n {
			w.cutPower(other)
		}
	}
	w.heal(n, ^trouble(0), true)
	w.settle("the surviving copy is not served", func() bool {
		if w.isServed() {
			w.tally["survivors"]++
			return true
		}
		if !w.db.record.IsOnlyCurrent(n.name) {
			return !w.db.record.IsCurrent(n.name) || n.daemon == nil || !n.daemon.promotable
		}
		// A resync towards a current copy makes it unusable until its source returns.
		return !w.diskOf(n.name).flags.wasUpToDate
	})
}

// settle runs without faults until done.
func (w *simWorld) settle(problem string, done func() bool) {
	w.drawSpeeds(false)
	for _, n := range w.nodes {
		if n.daemon != nil {
			n.daemon.served = false
		}
	}
	for i := 0; w.failure == nil && !done(); i++ {
		if w.hasLostItsSource() {
			w.tally["excused: the source of a resync was removed"]++
			return
		}
		if i == settleLimit {
			w.fail("%s", problem)
		}
		if i%256 == 255 {
			w.operate()
		}
		w.tick()
	}
}

func (w *simWorld) isServed() bool {
	d := w.db.holder
	return d != nil && d == d.node.daemon && d.mounted && d.served
}

// isRedundant adds a copy if one is missing.
func (w *simWorld) isRedundant() bool {
	m := &w.db.record
	if len(m.Copies) == 1 {
		if w.isServed() && w.db.holder.node.kernel.Connection == drbd.StandAlone { // it has let the removed copy go
			w.addCopy(w.nodes[w.random.IntN(len(w.nodes))])
		}
		return false
	}
	unsettled := func(c records.MirrorCopy) bool {
		k := &w.node(c.Node).kernel
		return !m.IsCurrent(c.Node) || !k.isLinked() || k.Connection != drbd.Connected || k.Disk != drbd.UpToDate ||
			len(k.inbox) > 0
	}
	if !w.isServed() || slices.ContainsFunc(m.Copies, unsettled) {
		return false
	}
	a, b := w.diskOf(m.Copies[0].Node), w.diskOf(m.Copies[1].Node)
	w.requireEqual(a, b)
	return true
}
