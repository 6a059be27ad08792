package machine

import "slices"

// recordWrite repeats a write of the record until its outcome is known. The lease bounds that: without the database,
// the term ends.
type recordWrite struct {
	wanted  bool
	pending bool
	retryAt int
	early   bool // the pending attempt began before the coordinator's request
}

// start reports whether an attempt is due, and notes that it has begun.
func (w *recordWrite) start(now int) bool {
	if !w.wanted || w.pending || now < w.retryAt {
		return false
	}
	w.pending = true
	return true
}

func (m *Machine) finish(w *recordWrite, l Leg, outcome Outcome) {
	*w = recordWrite{wanted: outcome == Unknown, retryAt: m.now + m.limits.Retry}
	if outcome == TermOver {
		m.end(l, TermEnded)
	}
}

// Drop drops a copy at the coordinator's request. The gate is Dropping until the record has answered, and Failed
// afterwards unless the copy was the last.
func (m *Machine) Drop(l Leg) {
	g := m.gates[l]
	g.drop.retryAt = m.now
	g.drop.early = g.drop.pending
	m.startDrop(g, Requested)
	if g.state == Retrying {
		g.state = Dropping
	}
}

// startDrop asks for a drop. It is never withdrawn, since an attempt with an unknown outcome may have succeeded.
func (m *Machine) startDrop(g *gate, cause Cause) {
	if g.state == Failed {
		return
	}
	if g.state == Working {
		g.state = Dropping
		g.cause = cause
		g.drop.retryAt = m.now
	}
	g.drop.wanted = true
	m.askDrop(g)
}

func (m *Machine) askDrop(g *gate) {
	if !m.yields(g) && g.drop.start(m.now) {
		m.emit(Output{Kind: Drop, Leg: g.leg, Cause: g.cause})
	}
}

// yields reports whether a copy that was slow, and works again, lets a failing copy be dropped first. Only one of two
// can be dropped, and the failing one must not be left as the last.
func (m *Machine) yields(g *gate) bool {
	if g.cause != TimedOut || g.isFailing() || m.isOverdue(g) {
		return false
	}
	return slices.ContainsFunc(m.gates[:], func(other *gate) bool {
		return other != nil && m.covered.Has(other.leg) && other.state == Dropping && other.isFailing()
	})
}

// stall applies rule 2 to a request that failed.
func (m *Machine) stall(g *gate, tag Tag, cause Cause) {
	g.requests[tag].stage = stalled
	g.requests[tag].repeated = true
	m.startDrop(g, cause)
}

// Broken reports that a leg's session has broken, or that a Reconnect has failed.
func (m *Machine) Broken(l Leg) {
	g := m.gates[l]
	g.session = broken
	for tag := range g.requests {
		if g.requests[tag].stage == forwarded {
			m.stall(g, Tag(tag), SessionBroken)
		}
	}
	m.startDrop(g, SessionBroken)
}

// Connected reports that a Reconnect has succeeded. By rule 6, the old session's I/O has ended, so a write that is
// repeated now cannot be overtaken by its first attempt.
func (m *Machine) Connected(l Leg) {
	g := m.gates[l]
	if g.state == Failed {
		m.emit(Output{Kind: Disconnect, Leg: l})
		return
	}
	g.session = connected
	m.repeat(g)
}

// Dropped takes the outcome of a Drop output.
func (m *Machine) Dropped(l Leg, outcome Outcome) {
	g := m.gates[l]
	if outcome == LastCopy && g.drop.early { // another copy may have become current since
		g.drop = recordWrite{wanted: true}
		m.askDrop(g)
		return
	}
	m.finish(&g.drop, l, outcome)
	switch outcome {
	case Recorded:
		m.fail(g)
	case LastCopy:
		m.keep(g)
	}
}

// fail lets md know that a copy has been dropped.
func (m *Machine) fail(g *gate) {
	g.state = Failed
	g.queue = g.queue[:0]
	g.bitmap.pending = nil
	g.badBlocks.waiting = nil
	m.covered = m.covered.Without(g.leg)
	m.unused = m.unused.Without(g.leg)
	m.emit(Output{Kind: Disconnect, Leg: g.leg})
	for tag := range g.requests {
		if g.requests[tag].stage != free {
			m.answer(g, Tag(tag), IOError)
		}
	}
}

// keep goes on with the last current copy.
func (m *Machine) keep(g *gate) {
	if m.unused.Has(g.leg) { // md writes only to copies that are not current
		m.end(g.leg, FailedByMD)
		return
	}
	for tag := range g.requests {
		if g.requests[tag].stage == unreadable {
			m.answer(g, Tag(tag), MediumError)
		}
	}
	g.state = Retrying
	m.retry(g)
}

// retry applies rule 5 to the last current copy.
func (m *Machine) retry(g *gate) {
	failing := g.isFailing()
	if !failing {
		g.failedFor = 0
	}
	switch {
	case !failing && !m.isOverdue(g) && !g.drop.wanted:
		g.state = Working
		g.cause = ""
	case g.failedFor > m.limits.Patience:
		m.end(g.leg, g.cause)
	case failing && m.now >= g.repeatAt:
		m.repeat(g)
	}
}

// repeat forwards the stalled requests again, or asks for the session that they need.
func (m *Machine) repeat(g *gate) {
	g.repeatAt = m.now + m.limits.Retry
	if g.session == broken {
		g.session = connecting
		m.emit(Output{Kind: Reconnect, Leg: g.leg})
	}
	if g.session != connected {
		return
	}
	hasRead := false
	for tag := range g.requests {
		if r := &g.requests[tag]; r.stage == stalled {
			hasRead = hasRead || r.Op == Read
			m.forward(g, Tag(tag))
		}
	}
	if hasRead { // see blamesSector
		m.probe(g)
	}
}

func (m *Machine) probe(g *gate) {
	if m.limits.Probe > 0 && g.session == connected && g.requests[ProbeTag].stage == free {
		m.forward(g, ProbeTag)
	}
}

// isFailing reports whether the gate lacks a session, or has a request that failed and has not succeeded since.
func (g *gate) isFailing() bool {
	for tag := range g.requests {
		if g.requests[tag].repeated {
			return true
		}
	}
	return g.session != connected
}

// moveQueue restarts the timeout of the requests that may have been queued behind one that has been answered. Answers
// to later requests do not count, or they would hide a single request that hangs.
func (m *Machine) moveQueue(g *gate, answered *request) {
	if answered.forwardedAt == m.now {
		return
	}
	for tag := range g.requests {
		if r := &g.requests[tag]; r.stage == forwarded && r.forwardedAt >= answered.forwardedAt {
			r.movedAt = m.now
		}
	}
}

func (m *Machine) isOverdue(g *gate) bool {
	for tag := range g.requests {
		if r := &g.requests[tag]; r.stage == forwarded && m.hasTimedOut(r) {
			return true
		}
	}
	return false
}

func (m *Machine) hasTimedOut(r *request) bool {
	age := m.now - r.forwardedAt
	if r.Op == Discard {
		return age > m.limits.DiscardTimeout
	}
	return m.now-r.movedAt > m.limits.Timeout || m.limits.QueueTimeout > 0 && age > m.limits.QueueTimeout
}

// Tick lets one unit of time pass.
func (m *Machine) Tick() {
	m.countBitWaits()
	m.now++
	m.askMark()
	for _, g := range m.gates {
		if g != nil && g.state != Failed {
			m.tick(g)
		}
	}
}

func (m *Machine) tick(g *gate) {
	m.refuseGarbage(g)
	if m.isOverdue(g) {
		m.startDrop(g, TimedOut)
	}
	if g.state == Retrying {
		g.failedFor++
		if g.isFailing() { // another copy may have become current
			m.startDrop(g, g.cause)
		}
		m.retry(g)
	}
	m.askDrop(g)
	if m.now-g.heardAt >= m.limits.Probe {
		m.probe(g)
	}
}
