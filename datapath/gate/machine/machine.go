package machine

import "slices"

// Machine holds the gates of one array for one term. It is not safe for concurrent use.
type Machine struct {
	limits  Limits
	now     int
	gates   [MaxLegs]*gate
	covered Legs // the legs that may be current
	unused  Legs // the covered legs that md has failed by itself
	asked   Legs // the legs of the Check that is under way
	mark    recordWrite
	marked  bool // the record says that the bitmap is incomplete
	ended   bool

	checkPending bool

	outputs, spare []Output
}

// gate is the state of one leg.
type gate struct {
	leg      Leg
	requests [LogTag + 1]request
	queue    []Tag // the requests in stage held, in order of arrival
	heardAt  int   // the tick of the copy's last answer
	discards int   // that have been forwarded and not answered
	inFlight int64 // the bytes of such reads and writes

	state     State
	cause     Cause
	drop      recordWrite
	session   session
	repeatAt  int // the tick at which a Retrying gate next repeats what failed
	failedFor int // the ticks for which a Retrying gate has had a failed request or no session

	bitmap     bitmap
	readErrors readErrors
	badBlocks  badBlocks
}

type session uint8

const (
	connected session = iota
	broken
	connecting
)

// stage is how far a request has come.
type stage uint8

const (
	free       stage = iota
	held             // it has not been forwarded yet
	forwarded        // the copy has it
	stalled          // it failed or its session broke, and it waits for the drop or a repetition
	unreadable       // its medium error waits for the drop
	logging          // it is a durable write, and waits for the bad-block log
)

// check is how far rule 3 has come with a write.
type check uint8

const (
	checked check = iota
	unchecked
	checking
)

type request struct {
	Request
	stage       stage
	check       check
	receivedAt  int
	forwardedAt int
	movedAt     int  // the tick of its forwarding, or of the last answer to a request ahead of it
	probes      int  // that have succeeded since it first failed
	bitWait     int  // the ticks for which it has waited for md to send its bit
	repeated    bool // it has been stalled before
	overBad     bool // it is a write of sectors that md may have logged
	overtaken   bool // it is a read, and such a write has ended meanwhile
}

// New returns a machine without legs.
func New(limits Limits) *Machine { return &Machine{limits: limits} }

// Attach adds a leg whose session is open. Every current copy must be attached before md starts.
func (m *Machine) Attach(l Leg, c Copy) {
	if m.gates[l] != nil {
		panic("machine: a leg is attached twice")
	}
	m.gates[l] = &gate{leg: l, state: Working, heardAt: m.now, queue: make([]Tag, 0, Depth), bitmap: newBitmap(c)}
	m.gates[l].readErrors.logged = len(c.BadBlocks)
	logged := setOf(c.BadBlocks)
	m.gates[l].badBlocks = badBlocks{offset: c.LogOffset, listed: logged, sent: logged}
	if c.Current {
		m.covered = m.covered.With(l)
	} else {
		m.gates[l].readErrors.sources = m.covered
	}
}

// Cover applies rules 3 and 4 to a leg from now on, and reports whether its gate is Working; otherwise it does nothing.
// Call it only after md has recovered the leg.
func (m *Machine) Cover(l Leg) bool {
	if m.ended || m.gates[l].state != Working {
		return false
	}
	m.covered = m.covered.With(l)
	return true
}

// Detach forgets a leg and its requests. If the leg is still covered, the term ends, because md would skip it.
func (m *Machine) Detach(l Leg) {
	if m.covered.Has(l) {
		m.end(l, LegLost)
	}
	m.passOnLog(m.gates[l])
	m.gates[l] = nil
	m.asked = m.asked.Without(l)
	m.outputs = slices.DeleteFunc(m.outputs, func(o Output) bool {
		return o.Leg == l && o.Kind != Check && o.Kind != Mark && o.Kind != EndTerm
	})
}

// Lost reports that the kernel has closed a leg's socket. Its requests can no longer be answered, so the term ends,
// unless the copy has been dropped and the coordinator is removing it.
func (m *Machine) Lost(l Leg) {
	if m.gates[l].state != Failed {
		m.end(l, LegLost)
	}
}

// Status describes the gate of an attached leg.
func (m *Machine) Status(l Leg) Status {
	g := m.gates[l]
	return Status{
		State: g.state, Cause: g.cause, Covered: m.covered.Has(l),
		MediumErrors: g.readErrors.count, Unreadable: slices.Clone(g.readErrors.pages),
		FailedReads: slices.Clone(g.readErrors.reads),
	}
}

// Outputs returns what the events since its last call require, in order. The result is valid until the next call, and
// other methods may be called meanwhile. After such calls, call Outputs again.
func (m *Machine) Outputs() []Output {
	if !m.ended {
		m.askMembers()
		for _, g := range m.gates {
			if g != nil {
				m.release(g)
			}
		}
	}
	m.outputs, m.spare = m.spare[:0], m.outputs
	return m.spare
}

func (m *Machine) emit(o Output) {
	if !m.ended {
		m.outputs = append(m.outputs, o)
	}
}

// end applies rule 7: from now on nothing is forwarded or answered.
func (m *Machine) end(l Leg, cause Cause) {
	m.emit(Output{Kind: EndTerm, Leg: l, Cause: cause})
	m.ended = true
}

// Request takes a request from md. A leg's requests must come in the order in which md sent them.
func (m *Machine) Request(l Leg, tag Tag, req Request) {
	g := m.gates[l]
	r := &g.requests[:Depth][tag]
	if r.stage != free {
		panic("machine: a tag is used twice")
	}
	*r = request{Request: req, stage: held, receivedAt: m.now}
	if req.Op == Write {
		g.badBlocks.received(r)
	}
	if g.state == Failed {
		m.answer(g, tag, IOError)
		return
	}
	if req.Op == Write && r.Length == 0 { // it has only the log
		m.written(g, tag)
		return
	}
	if req.Op != Read {
		r.check = unchecked
		g.bitmap.received(tag, req)
	}
	g.queue = append(g.queue, tag)
}

// release forwards the held requests that no rule holds any longer. They may overtake others, because md orders
// nothing that is in flight, and because the bitmap write that a held write waits for can come after it.
func (m *Machine) release(g *gate) {
	if g.session != connected {
		return
	}
	m.storeLog(g)
	g.queue = slices.DeleteFunc(g.queue, func(tag Tag) bool {
		r := &g.requests[tag]
		if r.Op != Read && (m.maySkipALeg(g, r) || g.bitmap.mustWait(tag) || m.lacksBit(g, r) || m.mayBeGarbage(g, r)) {
			return false
		}
		if !m.hasRoom(g, r) {
			return false
		}
		g.count(r, 1)
		m.forward(g, tag)
		return true
	})
}

func (m *Machine) hasRoom(g *gate, r *request) bool {
	if r.Op == Discard {
		return m.limits.Discards == 0 || g.discards < m.limits.Discards
	}
	return m.limits.Window == 0 || g.inFlight < m.limits.Window
}

// count adds a request to what the copy has, or with the sign -1 takes it away.
func (g *gate) count(r *request, sign int) {
	if r.Op == Discard {
		g.discards += sign
	} else {
		g.inFlight += int64(sign) * r.Length
	}
}

func (m *Machine) forward(g *gate, tag Tag) {
	r := &g.requests[tag]
	r.stage = forwarded
	r.forwardedAt = m.now
	r.movedAt = m.now
	kind := Forward
	switch tag {
	case ProbeTag:
		kind = Probe
	case LogTag:
		kind = StoreLog
	}
	m.emit(Output{Kind: kind, Leg: g.leg, Tag: tag})
}

// Answered takes a copy's answer.
func (m *Machine) Answered(l Leg, tag Tag, result Result) {
	g := m.gates[l]
	r := &g.requests[tag]
	if g.state == Failed || r.stage != forwarded {
		return
	}
	g.heardAt = m.now
	m.moveQueue(g, r)
	switch {
	case tag == ProbeTag && result != IOError: // the disk is alive
		g.countProbe()
		m.answer(g, tag, OK)
	case tag == LogTag && result == OK:
		m.answer(g, tag, OK)
	case result == OK && r.Op == Read:
		m.readSucceeded(g, r.extent())
		m.answer(g, tag, OK)
	case result == OK && r.Op == Write:
		g.bitmap.stored(tag)
		g.readErrors.rewritten(r.extent())
		m.written(g, tag)
	case r.Op == Discard: // a discard that failed has ended too, and its sectors are undefined anyway
		m.answer(g, tag, OK)
	case result == MediumError && r.Op == Read:
		m.mediumError(g, tag)
	case g.blamesSector(tag):
		m.giveUpRead(g, tag)
	default:
		m.stall(g, tag, RequestFailed)
	}
}

func (m *Machine) answer(g *gate, tag Tag, result Result) {
	r := &g.requests[tag]
	if r.stage != held {
		g.count(r, -1)
	}
	if result != OK && r.Op == Read {
		m.readFailed(g, r)
	}
	g.requests[tag] = request{}
	if tag < Depth {
		m.emit(Output{Kind: Answer, Leg: g.leg, Tag: tag, Result: result})
	}
}

func (r *request) extent() Extent { return Extent{r.Offset, r.Length} }

// askMembers starts rule 3's check for the writes that have arrived. One check serves all of them, but not a write that
// arrives after it began: md could fail a leg and admit that write in between.
func (m *Machine) askMembers() {
	if m.checkPending {
		return
	}
	for _, g := range m.gates {
		if g == nil {
			continue
		}
		others := m.covered.Without(g.leg)
		for _, tag := range g.queue {
			r := &g.requests[tag]
			if r.check != checked && others == 0 {
				r.check = checked
			} else if r.check != checked {
				r.check = checking
				m.asked |= others
			}
		}
	}
	if m.asked != 0 {
		m.checkPending = true
		m.emit(Output{Kind: Check, Legs: m.asked})
	}
}

// Checked takes the result of a Check: the legs that md still wrote to at some time after that output.
func (m *Machine) Checked(inSync Legs) {
	lost := m.asked & m.covered &^ inSync
	m.asked = 0
	m.checkPending = false
	m.unused |= lost
	for _, g := range m.gates {
		if g == nil {
			continue
		}
		if lost.Has(g.leg) {
			m.startDrop(g, FailedByMD)
		}
		for _, tag := range g.queue {
			if r := &g.requests[tag]; r.check == checking {
				r.check = checked
			}
		}
	}
}

// maySkipALeg applies rule 3 to a write.
func (m *Machine) maySkipALeg(g *gate, r *request) bool {
	return r.check != checked || m.unused.Without(g.leg) != 0
}
