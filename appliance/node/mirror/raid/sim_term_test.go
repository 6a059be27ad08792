package raid

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"lunar/datapath/gate/machine"
)

// Simulated times.
const (
	tickTime  = 20
	leaseTime = 15 * tickTime
	openTime  = 6 * tickTime
)

type node struct {
	name       string
	process    *process // lunard, with the copy server
	boots      int
	disk       *disk
	other      *disk // that replaces disk, or that disk has replaced
	cutOff     bool  // from the other nodes
	noDatabase bool
}

func (n *node) disks() []*disk {
	return slices.DeleteFunc([]*disk{n.disk, n.other}, func(d *disk) bool { return d == nil })
}

func linked(a, b *node) bool { return a == b || !a.cutOff && !b.cutOff }

// term is a coordinator with its gates, its array and its hosts.
type term struct {
	*world
	process
	number int
	node   *node
	record Record
	gates  *gates
	array  *array

	readsUntil int // the end of its lease, as it knows it
	lateGuard  int // how much longer it writes, which only the fence must stop
	serving    bool
	stopping   bool
	wish       func(*Coordinator) // an administrator's command
	alert      bool               // the last step has returned ErrResyncAbandoned
	inFlight   int
	writing    set
}

func (t *term) String() string { return fmt.Sprintf("term %d on %s", t.number, t.node.name) }

// end is what the guard does: after it, no host hears an answer and the gates forward nothing (rule 7).
func (t *term) end(why string) {
	if t.dead {
		return
	}
	t.logf("%s ends: %s", t, why)
	t.dead = true
	t.readsUntil = 0
	t.terms = slices.DeleteFunc(slices.Clone(t.terms), func(other *term) bool { return other == t })
	t.after(t.latency()+t.rand.IntN(2*tickTime), func() { t.deleteKey(t) })
}

func (w *world) tick() {
	w.after(tickTime, w.tick)
	for _, t := range w.terms {
		switch {
		case w.db.holder == t && !t.node.noDatabase:
			t.readsUntil = w.now + leaseTime
			t.lateGuard = t.readsUntil + w.guardDelay
		case w.now >= t.lateGuard:
			t.end("its lease has expired")
		case w.now >= t.readsUntil || w.chance(15): // another node may end its session early
			w.deleteKey(t)
		}
		t.gates.machine.Tick()
		t.gates.pump()
	}
	n := pick(&w.scheduler, w.nodes)
	free := !slices.ContainsFunc(w.terms, func(t *term) bool { return t.node == n })
	switch {
	case w.db.key != 0 || n.process.dead || n.noDatabase || w.now < w.offlineUntil:
	case len(w.db.record.Current) == 0:
		w.resolve(n)
	case free && w.db.record.IsCurrent(n.name) && !n.disk.destroyed:
		w.campaign(n)
	}
}

func (w *world) resolve(n *node) {
	if w.resolving != nil && !w.resolving.dead {
		return
	}
	w.resolving = n.process
	w.spawn(n.process, func() {
		err := w.offline(n).Resolve(context.Background())
		w.logf("%s resolves the record: %v", n.name, err)
		w.resolving = nil
		if err == nil {
			w.count("resolved restore")
		} else if errors.Is(err, ErrUndecided) {
			w.count("undecided restore")
		}
	})
}

func (w *world) campaign(n *node) {
	w.db.revision++
	w.termCount++
	t := &term{world: w, number: w.termCount, node: n, readsUntil: w.now + leaseTime}
	t.lateGuard = t.readsUntil
	t.record = Record{client{world: w, node: n}, volumeID, Term{Key: w.db.revision, Nonce: w.db.record.LinkNonce}}
	t.array = &array{term: t}
	t.gates = &gates{term: t, machine: machine.New(machine.Limits{
		Timeout: 5, DiscardTimeout: 8, Probe: 6, BitWait: w.bitWait, Retry: 1, Patience: 8,
		BadBlocks: w.logSize, Discards: 1,
	})}
	w.db.key = w.db.revision
	w.db.holder = t
	predecessors := w.terms
	w.terms = append(slices.Clone(w.terms), t)
	w.logf("%s begins", t)
	w.spawn(&t.process, func() {
		reads := func(old *term) bool { return w.now < old.readsUntil }
		w.await(func() bool { return !slices.ContainsFunc(predecessors, reads) }) // rule 8
		t.end(fmt.Sprint(t.coordinate()))
	})
}

// coordinate is the caller of Coordinator.
func (t *term) coordinate() error {
	ctx := context.Background()
	c := &Coordinator{Node: t.node.name, Record: t.record, Array: t.array, Gates: t.gates}
	if err := c.Start(ctx); err != nil {
		return err
	}
	t.logf("%s serves", t)
	t.serving = true
	t.changed = true
	t.spawn(&t.process, t.hosts)
	for !t.stopping {
		if wish := t.wish; wish != nil {
			t.wish = nil
			wish(c)
			continue
		}
		c.HoldReplacement = t.db.record.IsReplacing() && !t.calm && t.chance(5)
		action, err := c.Step(ctx, t.db.record)
		if action != ActionNone {
			t.logf("%s: %s: %v", t, action, err)
		}
		if errors.Is(err, ErrStuck) || errors.Is(err, ErrTermOver) && t.guardDelay == 0 {
			return err
		}
		t.alert = errors.Is(err, ErrResyncAbandoned)
		if t.alert && t.calm && !t.array.recoveryDisabled {
			t.failf("%s reports a resync that md has not given up", t)
		}
		if action == ActionNone || err != nil {
			t.sleep(tickTime/2 + t.rand.IntN(tickTime))
		}
	}
	t.await(func() bool { return t.inFlight == 0 })
	t.count("orderly stop")
	return c.Stop(ctx)
}

// hosts read and write. Their writes of one sector do not overlap, which serialize_policy sees to.
func (t *term) hosts() {
	if t.chance(60) { // early writes would repair what the last term has left unequal
		deadline := t.now + 15*tickTime
		t.await(func() bool { return t.now > deadline || len(t.db.record.Current) > 1 })
	}
	for !t.stopping {
		s := t.rand.IntN(min(t.array.sectors, int(t.db.record.Size/sectorSize)))
		if t.chance(40) { // neighbours share a bit
			s = min(t.lastSector^1, t.array.sectors-1)
		}
		t.lastSector = s
		switch {
		case t.inFlight >= 4 || t.quiet:
		case t.chance(35) || t.writing.has(s):
			t.startRequest(func() { t.hostRead(s) })
		default:
			t.writing |= 1 << s
			t.startRequest(func() { t.hostWrite(s) })
		}
		if t.chance(40) {
			t.pause()
		} else {
			t.sleep(1 + t.rand.IntN(t.thinkTime))
		}
	}
}

func (t *term) startRequest(request func()) {
	t.inFlight++
	t.spawn(&t.process, func() {
		request()
		t.inFlight--
	})
}

func (t *term) hostWrite(s int) {
	op, content := machine.Write, block{value: t.beginWrite(t, s)}
	if t.chance(5) {
		op, content = machine.Discard, t.garbage()
		t.beginDiscard(s)
	}
	t.logf("%s writes %d to sector %d", t, content.value, s)
	acknowledged := t.array.write(op, s, content)
	t.pause()
	t.writing &^= 1 << s
	if acknowledged && op == machine.Write {
		t.acknowledge(t, s, content.value)
	} else if !acknowledged && t.array.broken {
		t.end("XFS has shut down")
	}
}

func (t *term) hostRead(s int) bool {
	before := t.sectors[s]
	undisturbed := !t.writing.has(s)
	content, ok := t.array.read(s)
	if ok && t.now < t.readsUntil {
		t.checkRead(t, s, content.value, before, undisturbed)
	}
	return ok
}
