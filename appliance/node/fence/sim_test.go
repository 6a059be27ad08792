package fence

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"lunar/datapath/device"
	"lunar/internal/seeds"
)

// simCluster models a volume, the cluster's records and three nodes. A step is one action of a
// node, one write that reaches the LUN, or one fault. A node may stop between any two steps while
// its kernel keeps writing.
type simCluster struct {
	rng   *rand.Rand
	lun   *fakeLUN
	nodes []*simNode
	trace []string

	// The cluster's records, linearizable.
	admitted map[uint16]uint32 // incarnation by node number; 0: evicted
	leader   int               // index of the coordinator
	epoch    int
	mountedE int // the newest epoch that was mounted

	// Writes that the LUN has accepted and that have not reached the medium.
	flight []simWrite
	// broken names a rule that this run violates, to show that the rule is needed.
	broken string
	// hardware is nil unless fence devices take the place of reservations.
	hardware map[*simNode]*simHardware
}

type simWrite struct {
	from  string
	by    *simNode
	inc   uint32
	epoch int // of the mount; 0: direct I/O of a node
}

type simNode struct {
	name    string
	number  uint16
	inc     uint32
	up      bool
	stopped int // steps for which the daemon does nothing
	member  *registrationState
	proof   *preemptionState
	victim  int
	upTo    uint32 // incarnation that the proof covers
	mounted int    // epoch, or 0; a mount survives a daemon's stop but not its death
	down    bool   // it noticed its eviction and shut down
	bare    bool   // its path lost its registration
	again   int    // progress of registering that path again
	fenced  map[uint32]bool
	target  int // the machine that it is about to power off, or 0
}

func newSimCluster(seed uint64, broken string) *simCluster {
	w := &simCluster{rng: rand.New(rand.NewPCG(seed, 7)), lun: newLUN(), admitted: map[uint16]uint32{}, epoch: 1, broken: broken}
	for i := range 3 {
		n := &simNode{name: string(rune('a' + i)), number: uint16(i + 1), fenced: map[uint32]bool{}}
		w.nodes = append(w.nodes, n)
		w.boot(n)
	}
	return w
}

func (w *simCluster) logf(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf(format, args...))
}
func (w *simCluster) chance(percent int) bool { return w.rng.IntN(100) < percent }
func key(n *simNode) device.ReservationKey {
	k, _ := device.NewReservationKey(1, n.number, n.inc)
	return k
}

// boot starts a node's next incarnation. The guard has ended the earlier mount, and its writes are
// over: the kernel waits for them before it releases the device, and a new login aborts the old
// session's commands.
func (w *simCluster) boot(n *simNode) {
	*n = simNode{name: n.name, number: n.number, inc: n.inc + 1, up: true, fenced: n.fenced}
	w.admitted[n.number] = n.inc
	w.abort(n.name)
	n.member = newRegistrationState(key(n))
	if w.hardware != nil {
		w.changeHardware(n)
	}
	w.logf("%s boots as %d", n.name, n.inc)
}

func (w *simCluster) step() error {
	n := w.nodes[w.rng.IntN(len(w.nodes))]
	switch r := w.rng.IntN(100); {
	case r < 60:
		return w.run(n)
	case r < 75:
		w.submit(n)
	case r < 88:
		return w.completeWrite()
	default:
		w.fault(n)
	}
	return nil
}

func (w *simCluster) fault(n *simNode) {
	switch w.rng.IntN(6) {
	case 0: // the cluster elects a new coordinator and evicts the old one
		w.elect(w.rng.IntN(len(w.nodes)))
	case 1:
		n.stopped = w.rng.IntN(60)
		w.logf("%s stops for %d", n.name, n.stopped)
	case 2: // dies: the guard ends its mount; the LUN's state stays
		n.up, n.mounted, n.proof = false, 0, nil
		w.logf("%s dies", n.name)
	case 3:
		if !n.up {
			w.boot(n)
		}
	case 4:
		if n.up && w.lun.keys[n.name] == key(n) && len(w.lun.keys) > 1 && w.chance(60) {
			_ = w.lun.register(n.name, key(n), 0, false)
			n.bare = true
			w.logf("the LUN forgets %s's path", n.name)
		}
	case 5:
		if n.up && n.stopped == 0 && !n.down && n.member.next() == stepAdmitted && w.chance(20) {
			w.leave(n)
		}
	}
}

// leave is a planned end: unmounted, all I/O done; the key stays.
func (w *simCluster) leave(n *simNode) {
	w.flight = slices.DeleteFunc(w.flight, func(f simWrite) bool { return f.from == n.name })
	n.up, n.mounted, n.proof = false, 0, nil
	if w.broken == "the last key stays" {
		_ = w.lun.register(n.name, key(n), 0, false)
	}
	w.logf("%s leaves", n.name)
}

func (w *simCluster) elect(to int) {
	if to == w.leader || !w.nodes[to].up || w.admitted[w.nodes[to].number] != w.nodes[to].inc {
		return
	}
	old := w.nodes[w.leader]
	w.admitted[old.number] = 0
	w.leader, w.epoch = to, w.epoch+1
	w.logf("%s is elected for %d, %s is evicted", w.nodes[to].name, w.epoch, old.name)
}

// submit sends a write to the LUN: from a mount, even without its daemon, or as direct I/O.
func (w *simCluster) submit(n *simNode) {
	if n.down || !w.lun.mayWrite(n.name) {
		return
	}
	if n.mounted != 0 {
		w.flight = append(w.flight, simWrite{from: n.name, by: n, inc: n.inc, epoch: n.mounted})
	}
	if n.up && n.stopped == 0 && n.member.next() == stepAdmitted && n.again == 0 {
		w.flight = append(w.flight, simWrite{from: n.name, by: n, inc: n.inc})
	}
}

// completeWrite lets one write reach the medium, and checks OneMount and NoLateWrite.
func (w *simCluster) completeWrite() error {
	if len(w.flight) == 0 {
		return nil
	}
	i := w.rng.IntN(len(w.flight))
	f := w.flight[i]
	w.flight = slices.Delete(w.flight, i, i+1)
	switch {
	case f.epoch != 0 && f.epoch < w.mountedE:
		return fmt.Errorf("OneMount: a write of epoch %d by %s landed after epoch %d was mounted", f.epoch, f.from, w.mountedE)
	case f.by.fenced[f.inc]:
		return fmt.Errorf("NoLateWrite: a write by %s, incarnation %d, landed after the proof", f.from, f.inc)
	}
	return nil
}

// run executes one step of a node's daemon.
func (w *simCluster) run(n *simNode) error {
	switch {
	case !n.up || n.down:
		return nil
	case n.stopped > 0:
		n.stopped--
		return nil
	case w.hardware != nil:
		return w.runWithDevice(n)
	case n.member.next() != stepAdmitted:
		return w.join(n)
	case n.bare:
		w.reregister(n)
		return nil
	case w.nodes[w.leader] == n && n.mounted == 0:
		return w.lead(n)
	case w.chance(5):
		w.check(n)
	}
	return nil
}

// command runs a command with the faults of a SAN: it may not be sent, or lose its response.
func (w *simCluster) command(do func() error) error {
	if w.chance(8) {
		return errPath
	}
	err := do()
	if w.chance(8) {
		return errPath
	}
	return err
}

func (w *simCluster) join(n *simNode) error {
	m := n.member
	w.logf("%s joins: %d", n.name, m.next())
	switch m.next() {
	case stepCheckAdmission:
		if m.registered && w.broken == "second question" {
			m.end(stepAdmitted)
			break
		}
		m.onAdmission(w.admitted[n.number] == n.inc, nil)
	case stepRegister:
		if n.fenced[n.inc] && m.confirmed {
			return fmt.Errorf("NoReregistration: %s registers %d again after it was fenced", n.name, n.inc)
		}
		m.done(w.command(func() error { return w.lun.register(n.name, 0, m.own, true) }))
	case stepReserve:
		m.done(w.command(func() error { return w.lun.reserve(n.name, m.own, reservationType) }))
	case stepUnregister:
		m.done(w.command(func() error { return w.withdraw(n) }))
	case stepRead:
		m.onRead(w.lun.read())
	case stepRefused, stepFenced:
		n.up = false // its daemon ends and is started again
	}
	return nil
}

// reregister models Fencer.Paths, one command per step.
func (w *simCluster) reregister(n *simNode) {
	if n.mounted != 0 && w.broken != "register while mounted" {
		n.mounted, n.down = 0, true // stands in for handing the volume over
		return
	}
	admitted := w.admitted[n.number] == n.inc
	switch n.again++; n.again {
	case 1:
		n.down = !admitted
	case 2:
		_ = w.lun.register(n.name, 0, key(n), false)
	default:
		n.bare, n.again = false, 0
		if !admitted {
			n.down = true
			_ = w.withdraw(n)
		}
	}
}

// withdraw models reservationDriver.withdraw.
func (w *simCluster) withdraw(n *simNode) error {
	s := w.lun.read()
	if s.held.Type == reservationType && !slices.ContainsFunc(s.keys.Keys, func(k device.ReservationKey) bool { return k != key(n) }) {
		return nil
	}
	return w.lun.register(n.name, key(n), 0, false)
}

func (w *simCluster) check(n *simNode) {
	if s := w.lun.read(); !s.keys.Has(key(n)) && !n.bare {
		n.down, n.mounted = true, 0
	}
}

// lead fences everyone that may have had the volume mounted, one after the other, then mounts.
func (w *simCluster) lead(n *simNode) error {
	if n.proof == nil {
		n.victim = w.nextVictim(n)
		if n.victim < 0 {
			return w.mount(n)
		}
		v := w.nodes[n.victim]
		inc := v.inc
		if w.admitted[v.number] == v.inc {
			inc--
		}
		n.upTo = inc
		n.proof = newPreemptionState(key(n), func(k device.ReservationKey) bool { return k.Node() == v.number && k.Incarnation() <= inc })
		w.logf("%s fences %s up to %d", n.name, v.name, inc)
		return nil
	}
	if w.hardware != nil {
		w.proveByDevice(n)
		return nil
	}
	return w.prove(n)
}

// nextVictim returns a node that may have mounted and is not fenced yet, or -1.
func (w *simCluster) nextVictim(n *simNode) int {
	for i, v := range w.nodes {
		last := v.inc
		if w.admitted[v.number] == v.inc {
			last--
		}
		if v != n && last > 0 && !v.fenced[last] {
			return i
		}
	}
	return -1
}

func (w *simCluster) prove(n *simNode) error {
	p := n.proof
	w.logf("%s proves: %d", n.name, p.next())
	switch p.next() {
	case stepRead:
		p.onRead(w.lun.read())
	case stepReserve:
		p.done(w.command(func() error { return w.lun.reserve(n.name, p.own, reservationType) }))
	case stepPreempt:
		err := w.command(func() error { return w.preempt(n, p.target) })
		p.done(err)
		if w.broken == "read keys" && err == nil {
			w.proven(n)
		}
	case stepDrain:
		if w.broken != "settle" {
			w.drain(n)
		}
		p.done(nil)
	case stepFenced:
		n.down, n.proof = true, nil
	case stepProven:
		w.proven(n)
	}
	return nil
}

// preempt removes the key. If the response is lost, the victim's writes may end late. A faulty LUN
// reports success and does nothing.
func (w *simCluster) preempt(n *simNode, target device.ReservationKey) error {
	if w.broken == "read keys" && w.chance(30) {
		return nil
	}
	gone, err := w.lun.preempt(n.name, key(n), target)
	if err != nil {
		return err
	}
	if w.broken == "abort" {
		return nil
	}
	if w.chance(20) {
		return errPath // the answer is lost before the writes are ended
	}
	for _, who := range gone {
		w.abort(who)
	}
	return nil
}

func (w *simCluster) abort(who string) {
	w.flight = slices.DeleteFunc(w.flight, func(f simWrite) bool { return f.from == who })
}

// drain models the wait after which no earlier write is still in flight.
func (w *simCluster) drain(n *simNode) {
	w.flight = slices.DeleteFunc(w.flight, func(f simWrite) bool { return f.from != n.name })
}

func (w *simCluster) proven(n *simNode) {
	v := w.nodes[n.victim]
	for i := range n.upTo {
		v.fenced[i+1] = true
	}
	n.proof = nil
	w.logf("%s has its proof for %s", n.name, v.name)
}

// mount checks with the cluster again, in the transaction that records the epoch as mounted.
func (w *simCluster) mount(n *simNode) error {
	if w.nodes[w.leader] != n || w.admitted[n.number] != n.inc {
		return nil
	}
	for _, o := range w.nodes {
		if o != n && o.mounted != 0 && !o.down && w.lun.mayWrite(o.name) {
			return fmt.Errorf("OneMount: %s mounts epoch %d while %s can write under %d", n.name, w.epoch, o.name, o.mounted)
		}
	}
	n.mounted, w.mountedE = w.epoch, w.epoch
	w.logf("%s mounts %d", n.name, w.epoch)
	return nil
}

const simSteps = 2500

func simulate(seed uint64, broken string) (w *simCluster, err error) {
	w = newSimCluster(seed, broken)
	for range simSteps {
		if err := w.step(); err != nil {
			return w, fmt.Errorf("seed %d: %w", seed, err)
		}
	}
	return w, nil
}

func TestSimulation(t *testing.T) {
	list := seeds.List(t, 2000)
	_, replay := seeds.Replay(t)
	mounts, fenced := 0, 0
	for _, seed := range list {
		w, err := simulate(seed, "")
		if replay || err != nil {
			for _, line := range w.trace {
				t.Log(line)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		mounts += w.mountedE
		for _, n := range w.nodes {
			fenced += len(n.fenced)
		}
	}
	t.Logf("%d seeds, %d terms, %d incarnations fenced", len(list), mounts, fenced)
	if !replay && (mounts < len(list)*3 || fenced < len(list)*3) {
		t.Fatal("hardly anything happened")
	}
}

// Each rule is needed: without it some seed breaks an invariant.
func TestSimulationFindsBrokenRules(t *testing.T) {
	for _, broken := range []string{"second question", "register while mounted", "read keys", "settle", "abort", "the last key stays"} {
		t.Run(broken, func(t *testing.T) {
			for seed := range uint64(5000) {
				if _, err := simulate(seed+1, broken); err != nil {
					t.Log(err)
					return
				}
			}
			t.Error("no seed shows that this rule is needed")
		})
	}
}
