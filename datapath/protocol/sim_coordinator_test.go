package protocol

import (
	"maps"
	"slices"
	"time"

	"lunar/datapath/layout"
)

// Messages between a node and a coordinator, beside Recall and Grant.
type (
	attachMessage      struct{ incarnation uint64 }
	acknowledgeMessage struct{ epoch uint64 }
	describeMessage    []layout.Extent // what a first write has made
	regrantMessage     struct{ forgotten layout.Range }
	returnMessage      struct{ number uint64 }
	requestMessage     struct {
		simRequest // as it was when it was sent
		of         *simRequest
	}
	attachedMessage struct {
		incarnation uint64
		grant       Grant
	}
	replyMessage struct {
		req   *simRequest
		from  *simCoord
		value int
		stale bool

		miscompare, unknown bool
	}
)

// simLink is a connection; each direction keeps its order. Recalls and grants outlive a break,
// calls and answers do not.
type simLink struct{ up, down []any }

// simCoord is one coordinator's term, as the package coordinator runs it.
type simCoord struct {
	s       *sim
	node    *simNode
	term    *Term
	table   RangeTable
	slots   Slots[*simResult]
	mem     *simFS                  // the mount
	known   [simBlocks]layout.State // the recorded states, all durable
	dead    bool                    // unmounted, or shut down
	ending  bool                    // to be handed over
	links   map[*simNode]*simLink
	holders map[HolderID]*simNode
	last    HolderID
	pending []*simCall // wait for the barrier
	running []*simCall
	clone   simClone
}

// simCall is a request at the coordinator.
type simCall struct {
	simRequest
	of    *simRequest
	from  *simNode
	op    *Op
	takes bool // op only takes the range back, for a first write
	steps int  // done
	gone  bool
	lost  []HolderID // whose return may have been lost
	value int

	result              *simResult // of a compare and write
	overdue             bool       // it has waited for too long to be made
	miscompare, unknown bool
}

func (c *simCoord) serves() bool { return !c.dead && !c.ending && c.node.healthy() }

func (c *simCoord) clock() time.Time { return time.Unix(int64(c.s.now), 0) }

func (c *simCoord) events(can []event) []event {
	s := c.s
	if c.dead {
		return can
	}
	if s.trouble && !c.node.fenced {
		can = append(can, event{1, "flush", c.flush}) // the kernel does not stop with a process
	}
	if !c.node.runs() {
		return can
	}
	for _, n := range s.nodes {
		if l := c.links[n]; l != nil && len(l.up) > 0 {
			can = append(can, event{4, "receive", func() { c.receive(n, l) }})
		}
		if slices.Contains(c.term.Awaited(), n.id) {
			can = c.timeouts(can, n)
		}
	}
	for _, call := range c.running {
		can = c.callEvents(can, call)
	}
	for _, call := range c.pending {
		if c.term.Passed() {
			can = append(can, event{4, "passed", func() { c.pending = without(c.pending, call); c.begin(call) }})
		}
	}
	if _, kept := c.table.OldestUse(); kept && !slices.ContainsFunc(c.running, func(o *simCall) bool { return o.kind == simRelease }) {
		can = append(can, event{1, "quiet", c.releaseIdle})
	}
	if c.cloning() && !c.node.fenced { // a fenced node cannot commit its snapshot
		can = append(can, event{1, "clone", c.cloneStep})
	}
	if c.mem.file != 0 {
		can = append(can, event{2, "delete", func() { c.mem.file = 0 }})
	}
	if s.trouble {
		can = append(can, event{2, "term fails", c.shutDown}, event{3, "handover", c.handover})
	}
	return can
}

func (c *simCoord) callEvents(can []event, call *simCall) []event {
	if call.op == nil || call.op.Runnable() {
		return append(can, event{4, "execute", func() { c.execute(call) }})
	}
	for _, id := range call.op.Awaited() {
		n := c.holders[id]
		can = c.timeouts(can, n)
		if l := c.links[n]; l != nil && slices.Contains(call.lost, id) {
			can = append(can, event{4, "ask again", func() {
				call.lost = slices.DeleteFunc(call.lost, func(o HolderID) bool { return o == id })
				l.down = append(l.down, c.recallOf(call.op, n))
			}})
		}
	}
	return can
}

// timeouts adds the timeouts of a silent node and, rarely, of a slow one.
func (c *simCoord) timeouts(can []event, n *simNode) []event {
	if n == c.node || c.node.fenced || n.healthy() && (!c.s.trouble || c.s.rng.IntN(4) > 0) {
		return can
	}
	return append(can, event{1, "time-out", func() {
		if !c.s.expelOnly {
			c.s.fence(n)
		}
		c.expel(n)
	}})
}

func (c *simCoord) expel(n *simNode) {
	c.term.Expel(n.id)
	c.leave(n)
	if c.s.expelForgets {
		c.forgetResults(n)
	}
}

// leave takes what a node held as returned.
func (c *simCoord) leave(n *simNode) {
	for id, o := range c.holders {
		if o == n {
			delete(c.holders, id)
			c.table.Leave(id)
		}
	}
}

func without[T comparable](list []T, one T) []T {
	return slices.DeleteFunc(slices.Clone(list), func(o T) bool { return o == one })
}

// flush writes the journal.
func (c *simCoord) flush() {
	s := c.s
	switch {
	case c.node.fenced:
		c.shutDown()
		return
	case c != s.newest():
		s.fail("OneMount: term %d wrote its journal in term %d", c.term.Epoch(), s.newest().term.Epoch())
		return
	}
	for dev := range c.mem.refs {
		if c.mem.refs[dev] == 0 && s.durable.refs[dev] > 0 {
			s.disk[dev] = foreign // somebody else has it, and fills it at once
		}
	}
	s.durable = c.mem.clone()
}

// shutDown ends the term and the mount, as a crash does. Local I/O ends first, with or without
// effect.
func (c *simCoord) shutDown() {
	n := c.node
	for _, d := range slices.Clone(n.direct) {
		if d.file == c {
			n.direct = without(n.direct, d)
			if !n.fenced && c.s.rng.IntN(2) == 0 {
				n.effect(d)
			}
			n.flights[d.lane].End(&d.PendingIO)
			n.redirectFailed(d.req)
		}
	}
	c.term.End()
	c.dead, c.running, c.pending = true, nil, nil
}

// handover ends the term in order: waiting calls fail, running ones complete.
func (c *simCoord) handover() {
	c.ending = true
	c.term.End()
	for _, call := range slices.Concat(c.pending, c.running) {
		if call.op == nil || call.steps == 0 {
			c.giveUp(call)
		}
	}
	c.pending = nil
	c.endIfIdle()
}

func (c *simCoord) endIfIdle() {
	byFile := func(d *simDirect) bool { return d.file == c }
	if c.ending && len(c.running) == 0 && !c.dead && !slices.ContainsFunc(c.node.direct, byFile) {
		c.flush()
		c.shutDown()
	}
}

// giveUp ends a call that waits; a recall that it began ends with it.
func (c *simCoord) giveUp(call *simCall) {
	if call.op != nil && call.op.admitted && call.op.Change && call.op.Recalls != FromNobody {
		c.publish(call.op)
	}
	c.answer(call, replyMessage{stale: true})
	c.end(call)
}

func (c *simCoord) answer(call *simCall, m replyMessage) {
	if l := c.links[call.from]; l != nil && !call.gone && call.of != nil {
		m.req, m.from = call.of, c
		l.down = append(l.down, m)
	}
}

func (c *simCoord) end(call *simCall) {
	c.running = without(c.running, call)
	if call.op != nil {
		c.admitted(c.table.End(call.op))
	}
	c.endIfIdle()
}

// drop breaks a node's connection. Its waiting calls end, and the answers of the others are lost.
func (c *simCoord) drop(n *simNode) {
	l := c.links[n]
	if l == nil {
		return
	}
	l.up = nil
	if !c.s.lateTry {
		l.down = slices.DeleteFunc(l.down, func(m any) bool { _, answer := m.(replyMessage); return answer })
	}
	if !n.up {
		delete(c.links, n)
	}
	for _, call := range slices.Concat(c.pending, c.running) {
		if call.op != nil && slices.ContainsFunc(call.op.awaited, func(id HolderID) bool { return c.holders[id] == n }) {
			for id, o := range c.holders {
				if o == n {
					call.lost = append(call.lost, id)
				}
			}
		}
		if call.from != n || call.gone {
			continue
		}
		call.gone = true
		if c.pending = without(c.pending, call); call.op != nil && call.steps == 0 {
			c.giveUp(call)
		}
	}
	for _, r := range n.redirected {
		if r.sent == c {
			r.unanswered()
		}
	}
	if n.joining == c {
		n.joining = nil
	}
	if n.home == c && n.drained && !c.dead && !slices.Contains(l.up, any(acknowledgeMessage{c.term.Epoch()})) {
		l.up = append(l.up, acknowledgeMessage{c.term.Epoch()}) // again, lest it was lost
	}
}

// executes reports whether an earlier try of r is still in progress.
func (c *simCoord) executes(r *simRequest) bool {
	return slices.ContainsFunc(c.running, func(o *simCall) bool { return o.of == r })
}

func (c *simCoord) receive(n *simNode, l *simLink) {
	m := l.up[0]
	l.up = l.up[1:]
	switch m := m.(type) {
	case attachMessage:
		lost, err := c.term.Hello(n.id, m.incarnation)
		if err != nil || c.term.Admit(n.id) != nil {
			return
		}
		if lost && c.s.helloForgets {
			c.forgetResults(n)
		}
		if lost {
			c.leave(n)
		}
		c.begin(&simCall{simRequest: simRequest{kind: simAttach, began: int(m.incarnation)}, from: n})
	case acknowledgeMessage:
		_, _ = c.term.Acknowledge(n.id, m.epoch)
	case regrantMessage:
		c.table.MarkMissing(m.forgotten)
		if c.s.forgetReturns {
			c.table.Withdraw(m.forgotten)
		}
	case returnMessage:
		for _, call := range c.running {
			if call.op == nil || call.op.Number != m.number || !call.op.Change {
				continue
			}
			for id, o := range c.holders {
				if o == n {
					c.table.Returned(call.op, id)
				}
			}
		}
	case requestMessage:
		call := &simCall{simRequest: m.simRequest, of: m.of, from: n}
		c.arrive(call)
		if n != c.node && call.kind <= simWrite && !c.needsChange(call) {
			c.demand(call.block)
		}
	}
}

// demand starts a grant of the settled regions because a remote node needs a block.
func (c *simCoord) demand(block int64) {
	granting := slices.ContainsFunc(c.running, func(o *simCall) bool { return o.kind == simGrant })
	if c.table.NeedsGrant(at(block)) && !granting && c.term.Check(c.term.Epoch()) == nil {
		c.begin(&simCall{simRequest: simRequest{kind: simGrant}})
	}
}

// arrive begins a request, or lets it wait for the barrier.
func (c *simCoord) arrive(call *simCall) {
	alloc := call.kind == simWrite // it gives the image blocks, if it changes anything
	switch {
	case c.term.Check(c.term.Epoch()) != nil:
		c.answer(call, replyMessage{stale: true})
	case call.kind == simCount && c.answerFromRecord(call):
	case c.needsChange(call) && !c.term.Passed() && !c.s.noBarrier && !(alloc && c.s.allocEarly):
		c.pending = append(c.pending, call)
	default:
		c.begin(call)
	}
}

func (c *simCoord) needsChange(call *simCall) bool {
	switch call.kind {
	case simWrite:
		return !c.known[call.block].Writable()
	case simUnmap, simCount, simShare, simGrow:
		return true
	}
	return false
}

func (c *simCoord) begin(call *simCall) {
	c.running = append(c.running, call)
	switch call.kind {
	case simCreate:
		return
	case simShare, simAttach:
		call.op = &Op{Range: Everywhere, Change: call.kind == simShare}
	case simGrow:
		from := at(simBlocks - 3).Off
		call.op = &Op{Range: layout.Range{Off: from, Len: layout.MaxSize - from}, Change: true, Resizes: true}
	case simGrant:
		call.op = &Op{Range: Everywhere, Change: !c.s.grantBeside, Recalls: FromNobody}
	case simWrite: // by what is there when it has its range
		call.takes = c.needsChange(call) && c.table.Granted(call.span()) && !c.s.noTakeBack
		call.op = &Op{Range: call.span(), Change: call.takes, Recalls: FromOthers}
	default:
		call.op = &Op{Range: call.span(), Change: c.needsChange(call)}
	}
	c.admitted(c.table.Begin(call.op))
}

func (c *simCoord) recallOf(op *Op, n *simNode) Recall {
	return Recall{Call: Call{Epoch: c.term.Epoch()}, Number: op.Number, Range: c.recalled(op, n)}
}

// recalled returns the range that a node returns for op: whole regions if it is remote.
func (c *simCoord) recalled(op *Op, n *simNode) layout.Range {
	if n == c.node {
		return op.Range
	}
	return Regions(op.Range)
}

// admitted sends the recalls of changes that have their range.
func (c *simCoord) admitted(ops []*Op) {
	for _, op := range ops {
		i := slices.IndexFunc(c.running, func(call *simCall) bool { return call.op == op })
		for _, id := range op.Awaited() {
			if c.s.keepNoRecall && c.running[i].kind == simCount || c.s.fileGoesOn && c.holders[id] == c.node {
				c.table.Returned(op, id)
			} else if n := c.holders[id]; c.links[n] != nil {
				c.notify(n, c.recallOf(op, n))
			} else {
				c.running[i].lost = append(c.running[i].lost, id)
			}
		}
	}
}

// grant returns a grant of r: the known states for the local node, nothing for others.
func (c *simCoord) grant(n *simNode, r layout.Range, ends uint64) Grant {
	size := c.mem.size * simBlock
	r = r.Intersect(layout.Range{Len: size})
	g := Grant{Call: Call{Epoch: c.term.Epoch()}, Generation: c.table.NextGeneration(), Size: size, Range: r, Ends: ends}
	if n == c.node {
		g.Extents = c.table.Grantable(c.extents(r, c.known, func(b int64) int64 { return b }))
	} else {
		g.Extents = []layout.Extent{{FileOff: r.Off, Len: r.Len, State: layout.Withheld}}
	}
	return g
}

// extents returns the blocks of r with the given states and device offsets.
func (c *simCoord) extents(r layout.Range, states [simBlocks]layout.State, lies func(b int64) int64) (out []layout.Extent) {
	for b := r.Off / simBlock; b < r.End()/simBlock; b++ {
		out = append(out, layout.Extent{FileOff: b * simBlock, DevOff: lies(b) * simBlock, Len: simBlock, State: states[b]})
	}
	return out
}

// holds reports whether a node has the image open.
func (c *simCoord) holds(n *simNode) bool {
	return slices.Contains(slices.Collect(maps.Values(c.holders)), n)
}

func (c *simCoord) notify(n *simNode, m any) {
	if l := c.links[n]; l != nil {
		l.down = append(l.down, m)
	}
}

// publish ends the recall of a change. Other nodes get nothing of it until they need it.
func (c *simCoord) publish(op *Op) { c.endRecall(op, false) }

// endRecall is publish. After a change that has only shared blocks, other nodes keep their read access.
func (c *simCoord) endRecall(op *Op, onlyShared bool) {
	others := c.table.AffectsRemote(op)
	if c.s.endsOne {
		others = op.Resizes || c.table.Granted(op.Range)
	}
	keep := onlyShared && c.table.EndRecallOfWrites(op)
	if !onlyShared || c.s.forgetsReaders {
		c.table.EndRecall(op)
	}
	for _, n := range c.holders {
		if n == c.node || others {
			g := c.grant(n, c.recalled(op, n), op.Number)
			g.KeepReadable = keep && n != c.node
			c.notify(n, g)
		}
	}
}

// grantOthers describes the regions that have settled to the other nodes.
func (c *simCoord) grantOthers() {
	states := c.mem.state
	for b := range states {
		if states[b] == layout.Written && c.cloning() && !c.s.grantsUncloned {
			states[b] = layout.Shared
		}
	}
	for off := int64(0); off < c.mem.size*simBlock; off += Region {
		r := layout.Range{Off: off, Len: Region}
		g := c.grant(nil, r, 0)
		unsettled := c.s.rng.IntN(8) == 0
		switch {
		case c.table.KeepsAny(r), unsettled && !c.table.Granted(r):
			continue
		case unsettled && c.s.grantTakes:
			c.table.Withdraw(r)
		default:
			c.table.Grant(r)
			g.Extents = c.extents(g.Range, states, func(b int64) int64 { return c.mem.where[b] })
		}
		for _, n := range c.holders {
			if n != c.node {
				c.notify(n, g)
			}
		}
	}
}

// releaseIdle releases the oldest range that is kept for compare and write.
func (c *simCoord) releaseIdle() {
	if r, ok := c.table.IdleRange(c.clock()); ok {
		c.begin(&simCall{simRequest: simRequest{kind: simRelease, block: r.Off}})
	}
}

// execute takes a runnable call one step on.
func (c *simCoord) execute(call *simCall) {
	call.steps++
	c.s.log("term %d on %s: kind %d of block %d, step %d, retry %v, from %v", c.term.Epoch(), c.node.id, call.kind, call.block, call.steps, call.retry, call.simRequest.value)
	switch {
	case call.kind == simAttach:
		c.attach(call)
	case call.kind == simRelease:
		if c.table.Release(call.span(), c.clock()) && c.holds(c.node) {
			c.notify(c.node, c.grant(c.node, call.span(), 0))
		}
		c.end(call)
	case call.kind == simGrant:
		c.grantOthers()
		c.end(call)
	case c.node.fenced: // its I/O fails
		c.shutDown()
	case call.takes:
		c.publish(call.op)
		c.restart(call)
	case call.overdue && !c.s.noWaitLimit:
		c.giveUp(call)
	default:
		c.perform(call)
	}
}

func (c *simCoord) perform(call *simCall) {
	if call.steps == 1 {
		c.s.begins(call.of)
	}
	if call.op != nil && !call.op.Change {
		c.shared(call)
		return
	}
	c.change(call)
}

func (c *simCoord) attach(call *simCall) {
	n := call.from
	if !call.gone && c.term.Admit(n.id) == nil && c.term.incarnations[n.id] == uint64(call.began) {
		c.leave(n) // an attach whose answer was lost
		c.last++
		c.holders[c.last] = n
		if n == c.node {
			c.table.JoinLocal(c.last)
		} else {
			c.table.Join(c.last)
		}
		c.notify(n, attachedMessage{uint64(call.began), c.grant(n, Everywhere, 0)})
	}
	c.end(call)
}

// restart begins a call again: what it needs has changed.
func (c *simCoord) restart(call *simCall) {
	c.end(call)
	call.steps, call.op, call.takes = 0, nil, false
	if !call.gone {
		c.arrive(call)
	}
}

// shared executes a call that needs no recall: a read, an overwrite, or an allocation that concerns
// no remote node. It commits before it answers.
func (c *simCoord) shared(call *simCall) {
	b := call.block
	first := call.steps > 1 || c.needsChange(call)
	switch {
	case call.kind == simRead:
		c.answer(call, replyMessage{value: c.s.content(c.mem, b)})
	case !first:
		c.s.disk[c.mem.where[b]] = call.simRequest.value
		c.answer(call, replyMessage{value: call.simRequest.value})
	case call.steps == 1:
		blocked := !c.term.Passed() && !c.s.noBarrier && !c.s.allocEarly
		if blocked || c.table.Granted(call.span()) && !c.s.noTakeBack {
			c.restart(call)
			return
		}
		if !c.s.writesUncloned {
			c.preserve(at(b))
		}
		if c.put(b, call.simRequest.value) {
			if c.s.answerEarly {
				c.answer(call, replyMessage{value: call.simRequest.value})
			}
			return
		}
		c.answer(call, replyMessage{value: foreign}) // the volume is full
	case call.steps == 2:
		c.flush()
		return
	default:
		c.known[b] = layout.Written
		if c.holds(c.node) {
			c.notify(c.node, describeMessage(c.table.Grantable(c.extents(call.span(), c.known, func(b int64) int64 { return b }))))
		}
		if !c.s.answerEarly {
			c.answer(call, replyMessage{value: call.simRequest.value})
		}
	}
	c.end(call)
}

// Steps of a change.
const (
	stepCompare = 1 + iota
	stepDo
	stepCommit
	stepPublish
)

func (c *simCoord) change(call *simCall) {
	switch call.steps {
	case stepCompare:
		if call.op != nil && !c.s.changesUncloned {
			c.preserve(call.op.Range)
		}
		call.value = call.simRequest.value
		if call.kind == simCount {
			c.table.Keep(call.span(), c.clock())
			if is := c.s.content(c.mem, 0); is != call.expect {
				call.value, call.steps, call.miscompare = is, stepCommit, true
			}
		}
	case stepDo:
		if !c.do(call) {
			call.steps = stepCommit // refused, without effect
			call.value = foreign
		}
	case stepCommit:
		freed := call.kind == simUnmap && c.s.lazyFree
		if !c.s.noCommit && !freed {
			c.flush()
		}
	case stepPublish:
		if call.op != nil {
			for b := range c.known {
				if call.op.Range.Overlaps(at(int64(b))) {
					c.known[b] = c.mem.state[b]
				}
				if call.kind == simShare && c.known[b] == layout.Written && !c.s.staysWritable {
					c.known[b] = layout.Shared
				}
			}
			c.endRecall(call.op, call.kind == simShare && c.s.stepwise)
		}
		reply := replyMessage{value: call.value, miscompare: call.miscompare, unknown: call.unknown}
		if call.result != nil {
			*call.result = simResult{true, reply}
		}
		c.answer(call, reply)
		c.end(call)
	}
}

// do applies a call to the mount's memory and the device. It returns false if the volume is full.
func (c *simCoord) do(call *simCall) bool {
	f, b := c.mem, call.block
	switch call.kind {
	case simCount:
		if call.of.wrote {
			c.s.fail("Once: a compare and write writes %d again", call.value)
		}
		call.of.wrote = c.put(b, call.value)
		return call.of.wrote
	case simUnmap:
		c.release(b)
		f.state[b], f.where[b] = layout.Hole, 0
	case simGrow:
		f.size = min(f.size+1, simBlocks)
	case simCreate:
		c.create(call)
	case simShare:
		c.share()
	}
	return true
}

// put stores a value, in a new block where the image has none of its own. What the journal still
// has in use is not taken.
func (c *simCoord) put(b int64, value int) bool {
	f, s := c.mem, c.s
	if f.state[b] != layout.Written {
		var free []int64
		for dev := range f.refs {
			if f.refs[dev] == 0 && s.durable.refs[dev] == 0 {
				free = append(free, int64(dev))
			}
		}
		if len(free) == 0 {
			return false
		}
		c.release(b)
		f.state[b], f.where[b] = layout.Written, free[s.rng.IntN(len(free))]
		f.refs[f.where[b]] = 1
	}
	s.disk[f.where[b]] = value
	return true
}

func (c *simCoord) release(b int64) {
	if c.mem.state[b].Readable() {
		c.mem.refs[c.mem.where[b]]--
	}
}
