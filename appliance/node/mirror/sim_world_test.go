package mirror

import (
	"context"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"strconv"

	"lunar/appliance/cluster/records"
	"lunar/datapath/drbd"
)

// simTask is a coroutine. Only one runs at a time, until its next call to the device or the database.
type simTask struct {
	resume  func() (struct{}, bool)
	stop    func()
	yield   func(struct{}) bool
	ready   func() bool // nil: it can run
	w       *simWorld
	killed  bool // all its calls fail, without any effect
	patient bool // it is in fencePeer
}

func (w *simWorld) newTask(run func()) *simTask {
	t := &simTask{w: w}
	t.resume, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		t.yield = yield
		run()
	})
	return t
}

func (t *simTask) canRun() bool { return t.ready == nil || t.ready() }

// run reports whether the task has more to do.
func (t *simTask) run() bool {
	t.w.running = t
	_, more := t.resume()
	return more
}

func (t *simTask) kill() {
	if t != nil {
		t.killed = true
		t.w.running = t
		t.stop()
	}
}

// await suspends the running task until it is chosen again and ready, which may be nil. It reports false if the task
// was killed.
func (w *simWorld) await(ready func() bool) bool {
	t := w.running
	t.ready = ready
	return !t.killed && t.yield(struct{}{})
}

// simWorld is a cluster of three nodes, two of which have a copy. It has no clock: any event can be late.
type simWorld struct {
	ctx     context.Context
	random  *rand.Rand
	nodes   []*simNode
	disks   []*simDisk
	db      simDatabase
	running *simTask
	lastID  int
	events  []event // a buffer
	log     func(format string, args ...any)
	tally   map[string]int

	losesAnswers bool
	laxElections bool
	backup       records.Mirror
	splitBrain   bool     // DRBD has refused a connection
	outranking   *simDisk // which the primary refuses as the source of a resync
	unfinished   *simNode // on which `volume mirror use` has to be repeated

	writeLedger
}

func newSimWorld(ctx context.Context, seed uint64, tally map[string]int) *simWorld {
	w := &simWorld{ctx: ctx, random: rand.New(rand.NewPCG(seed, 53)), tally: tally}
	w.db.w = w
	w.used = firstWrite
	w.owed = firstWrite
	m := records.Mirror{Current: []string{"n1", "n2"}}
	first := w.newID()
	for _, name := range []string{"n1", "n2", "n3"} {
		n := &simNode{w: w, name: name}
		n.kernel = simKernel{w: w, node: n}
		n.kill()
		w.nodes = append(w.nodes, n)
		if m.IsCurrent(name) {
			d := w.newDisk()
			d.data = firstWrite
			d.current = first
			d.flags = diskFlags{consistent: true, wasUpToDate: true}
			m.Copies = append(m.Copies, records.MirrorCopy{Node: name, WWID: d.wwid})
		}
	}
	w.db.put(m)
	w.backup = w.db.record
	return w
}

func (w *simWorld) close() {
	for _, n := range w.nodes {
		n.stopTasks()
	}
}

func (w *simWorld) oneIn(n int) bool { return w.random.IntN(n) == 0 }

func (w *simWorld) newID() int {
	w.lastID++
	return w.lastID
}

func (w *simWorld) newDisk() *simDisk {
	d := &simDisk{wwid: strconv.Itoa(w.newID())}
	w.disks = append(w.disks, d)
	return d
}

func (w *simWorld) node(name string) *simNode {
	if i := slices.IndexFunc(w.nodes, func(n *simNode) bool { return n.name == name }); i >= 0 {
		return w.nodes[i]
	}
	return nil
}

// diskOf returns the disk that the record names for a node, or nil.
func (w *simWorld) diskOf(node string) *simDisk {
	own := w.db.record.Copy(node)
	if own == nil {
		return nil
	}
	return w.disks[slices.IndexFunc(w.disks, func(d *simDisk) bool { return d.wwid == own.WWID })]
}

func (w *simWorld) trace(format string, args ...any) {
	if w.log != nil {
		w.log(format, args...)
	}
}

func (w *simWorld) fail(format string, args ...any) {
	if w.failure == nil {
		w.failure = fmt.Errorf(format, args...)
		w.trace("FAILURE: %v", w.failure)
	}
}

type eventKind int

const (
	eventDaemon eventKind = iota
	eventHelper
	eventFence
	eventPacket
	eventTimeout
	eventMeet
	eventCopy
	eventFlush
	eventWrite
	eventView
	eventCampaign
	eventHandOver
	eventExpiry
	eventGuard
	eventLateCommit
	eventKinds
)

type event struct {
	node  *simNode
	kind  eventKind
	index int
}

// drawSpeeds sets how often each kind of event happens on each node. If they are uneven, some hardly ever do.
func (w *simWorld) drawSpeeds(uneven bool) {
	for _, n := range w.nodes {
		n.speeds = [eventKinds]int{
			eventDaemon: 64, eventHelper: 64, eventFence: 64, eventPacket: 128, eventTimeout: 32, eventMeet: 32,
			eventCopy: 32, eventFlush: 4, eventWrite: 16, eventView: 64, eventCampaign: 32, eventHandOver: 32,
			eventExpiry: 32, eventGuard: 16, eventLateCommit: 4,
		}
		for kind, speed := range n.speeds {
			if uneven {
				n.speeds[kind] = max(1, speed*[]int{1, 8, 32, 32, 32, 128}[w.random.IntN(6)]/32)
			}
		}
	}
}

// tick lets one of the possible events happen, and checks the invariants.
func (w *simWorld) tick() {
	w.events = w.events[:0]
	for _, n := range w.nodes {
		w.listEvents(n)
	}
	total := 0
	for _, e := range w.events {
		total += e.node.speeds[e.kind]
	}
	lot := w.random.IntN(total + 1)
	for _, e := range w.events {
		if lot -= e.node.speeds[e.kind]; lot < 0 {
			w.happen(e)
			break
		}
	}
	w.noteDisklessPrimaries()
	w.checkReads()
	for _, n := range w.nodes { // rule 10
		if k := &n.kernel; n.daemon != nil && k.IsFrozenPrimary() && k.Connection != drbd.StandAlone {
			w.fail("a handshake can reach the frozen primary %s, and crash its kernel", n.name)
		}
	}
}

func (w *simWorld) listEvents(n *simNode) {
	add := func(kind eventKind, possible bool) {
		if possible {
			w.events = append(w.events, event{node: n, kind: kind})
		}
	}
	k, d, db := &n.kernel, n.daemon, &w.db
	add(eventLateCommit, n == w.nodes[0] && len(db.underWay) > 0)
	if h := db.holder; h != nil && h.node == n {
		add(eventExpiry, h != d || h.term != db.term || n.has(isolated|paused))
	}
	add(eventTimeout, k.link != nil && !n.has(paused) && (k.link.broken || k.target.node.has(paused)))
	if n.has(paused | poweredOff) {
		return
	}
	idle := d != nil && !k.Configured && d.term == 0 && !d.mustUse && d.view.Copy(n.name) == nil
	add(eventDaemon, n.main.canRun() && !idle)
	for i, task := range n.fences {
		if task.canRun() {
			w.events = append(w.events, event{n, eventHelper, i})
		}
	}
	add(eventFence, k.fencesDue > 0)
	add(eventPacket, len(k.inbox) > 0)
	add(eventMeet, k.canMeet())
	add(eventCopy, k.canCopy())
	add(eventFlush, k.disk != nil && k.disk.cached != 0)
	if d == nil {
		return
	}
	add(eventWrite, d.mounted && !d.leaving && !k.Suspended && len(k.requests) < 2)
	add(eventGuard, d.term != 0 && d.term != db.term)
	if !n.has(isolated) {
		add(eventView, d.view.Revision != db.record.Revision)
		add(eventCampaign, db.term == 0 && d.term == 0 && (w.isEligible(n) || w.laxElections && !idle))
		add(eventHandOver, db.holder == d && d.mounted && !d.leaving && !db.record.IsCurrent(n.name) && w.hasCandidate())
	}
}

// isEligible is rule 1 as package elections has it.
func (w *simWorld) isEligible(n *simNode) bool {
	return n.daemon != nil && n.daemon.promotable && w.db.record.IsCurrent(n.name)
}

func (w *simWorld) hasCandidate() bool { return slices.ContainsFunc(w.nodes, w.isEligible) }

func (w *simWorld) happen(e event) {
	n := e.node
	switch k, d := &n.kernel, n.daemon; e.kind {
	case eventDaemon:
		n.main.run()
	case eventHelper:
		if !n.fences[e.index].run() {
			n.fences = slices.Delete(n.fences, e.index, e.index+1)
		}
	case eventFence:
		k.fencesDue--
		n.fences = append(n.fences, w.newTask(func() { k.outdatePeer() }))
	case eventPacket:
		k.receive()
	case eventTimeout:
		k.dropLink(drbd.WFConnection)
	case eventMeet:
		k.meet()
	case eventCopy:
		k.copyBlocks()
	case eventFlush:
		k.disk.cached = 0
	case eventWrite:
		if write := w.newWrite(); write != 0 {
			k.submit(request{write: write, issuer: d})
		}
	case eventView:
		d.view = w.db.record
	case eventCampaign:
		w.db.beginTerm(d)
	case eventHandOver:
		d.leaving = true
	case eventExpiry:
		w.db.endTerm()
	case eventGuard:
		w.trace("%s: the guard kills lunard", n.name)
		n.kill() // rule 6: the thaw follows
	case eventLateCommit:
		w.db.commit(w.db.underWay[w.random.IntN(len(w.db.underWay))])
	}
}
