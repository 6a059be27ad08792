package iscsi

import "time"

// laneReactor serves the connections of one lane. All fields but load and busy belong to the lane's thread.
type laneReactor struct {
	server          *Server
	lane            Lane
	buffers         Buffers
	clock           Clock
	now             time.Time // of the last tick: good enough for time limits
	batchStart      time.Time // zero until batchTime is called
	batch           uint64    // counts the batches that have ended
	skippedTimeouts bool      // the last tick did not enforce time limits
	load            loadCount
	busy            loadCount // see countBusy
	conns           []*conn
	dirty           []*conn // have PDUs to send at the end of the batch
	queue           taskQueue
	shares          laneShares
	holds           laneHolds
	tasks           taskPool
	pdus            pduPool
	overflowBytes   int  // of all tasks
	released        bool // a buffer was freed, or a command requeued, in this round of endBatch
	shortage        bool // the last runQueue found a command that has waited shortageTime for the empty pool

	warnings logLimit
}

func newReactor(s *Server, l Lane) *laneReactor {
	r := &laneReactor{server: s, lane: l, buffers: s.opts.Buffers, clock: noClock{}, now: time.Now()}
	r.shares = laneShares{hosts: map[string]*hostShare{}, budget: s.laneBudget, spare: &s.spare}
	if s.opts.LaneBuffers != nil {
		r.buffers = s.opts.LaneBuffers(l.Index())
	}
	if s.opts.Clock != nil {
		r.clock = s.opts.Clock(l.Index())
	}
	return r
}

func (r *laneReactor) install() {
	r.lane.OnBatch(r.endBatch)
	r.lane.OnTick(r.tick)
}

// endBatch runs after each batch of completions. It retries the queued commands and then flushes
// the connections' queued PDUs. A send may complete at once, and release what a queued command
// waits for. That needs another round, since no completion would follow to start one.
func (r *laneReactor) endBatch() {
	for again := true; again; again = r.released && r.queue.first != nil {
		r.released = false
		r.runQueue()
		for i := 0; i < len(r.dirty); i++ {
			c := r.dirty[i]
			c.tx.dirty = false
			c.flush()
		}
		r.dirty = r.dirty[:0]
	}
	r.batchStart = time.Time{}
	r.batch++
}

// batchTime returns the current time, reading the clock at most once per batch.
func (r *laneReactor) batchTime() time.Time {
	if r.batchStart.IsZero() {
		r.batchStart = time.Now()
	}
	return r.batchStart
}

// runQueue resumes, in order, the queued commands that can get a buffer or whose initiator has
// proved to be alive. A command over its budget waits with its host, where it neither blocks the
// others nor costs time in their batches. A command that has paused its connection's receiver goes
// before those that would send an R2T, since their data could not be received.
func (r *laneReactor) runQueue() {
	starved := false
	r.shortage = false
	for t := r.queue.takeAll(); t != nil; {
		next := t.next
		switch {
		case t.abandoned:
			t.conn.resumeTask(t)
		case t.unconfirmed && t.fault == nil && !t.conn.seenRecently():
			r.queue.push(t)
		case t.unconfirmed:
			t.conn.resumeTask(t)
		case t.betweenPieces, t.bufLen == 0: // it has its buffer, or needs none
			t.conn.resumeTask(t)
		case t.out.missing() && t.conn.starved != nil && t.conn.starved != t:
			r.queue.push(t)
		case t.conn.acquirePages(t):
			t.conn.resumeTask(t)
		case !t.conn.claimAccount(t):
			t.starvedAt = time.Time{}
			t.conn.host.waiting.push(t)
		case !starved && t.conn.takeFromPool(t):
			t.conn.resumeTask(t)
		default:
			starved = true
			r.noteStarved(t)
			r.queue.push(t)
		}
		t = next
	}
}

// shortageTime is how long a command waits for the empty pool before that counts as a shortage. Shorter waits are
// normal under load.
const shortageTime = time.Second

// noteStarved records that t has found the pool empty.
func (r *laneReactor) noteStarved(t *task) {
	now := r.batchTime()
	if t.starvedAt.IsZero() {
		t.starvedAt = now
	}
	r.shortage = r.shortage || now.Sub(t.starvedAt) >= shortageTime
}

// laneStallTime is the gap between two ticks above which the lane or the machine has stalled.
const laneStallTime = time.Second

// tick enforces the connections' time limits. It skips them after the lane has stalled, because the
// initiators' replies may still be unread, but never twice in a row.
func (r *laneReactor) tick(now time.Time) {
	r.skippedTimeouts = now.Sub(r.now) > laneStallTime && !r.skippedTimeouts
	r.now = now
	r.countBusy()
	r.each((*conn).closeIfHungUp)
	if !r.skippedTimeouts {
		r.each(func(c *conn) { c.tick(now) })
	}
	if len(r.holds.queues) > 0 {
		r.releaseDue()
	}
	r.each((*conn).wakeHost) // a share also grows when other hosts return buffers
	r.endBatch()
	r.shares.returnSpare()
	if r.shortage {
		r.server.counters.shortages.Add(1)
	}
}

func (r *laneReactor) addConn(c *conn) {
	c.reactorIndex = len(r.conns)
	r.conns = append(r.conns, c)
	c.joinHost()
}

func (r *laneReactor) removeConn(c *conn) {
	end := len(r.conns) - 1
	last := r.conns[end]
	r.conns[c.reactorIndex], last.reactorIndex = last, c.reactorIndex
	r.conns[end] = nil
	r.conns = r.conns[:end]
	c.leaveHost()
}

// each calls fn for every connection in a deterministic order. fn may end the one it is given.
func (r *laneReactor) each(fn func(*conn)) {
	for i := len(r.conns) - 1; i >= 0; i-- {
		fn(r.conns[i])
	}
}

func (r *laneReactor) requestLogoutAll() { r.each((*conn).requestLogout) }

func (r *laneReactor) closeAll() { r.each(func(c *conn) { c.close(errShutdown) }) }

// warningsPerSecond bounds the messages that hostile clients can make one lane log.
const warningsPerSecond = 10

// logLimit limits log messages to warningsPerSecond.
type logLimit struct {
	second time.Time
	count  int
	missed int
}

// allow reports whether to log now, and how many messages were left out since the last one.
func (l *logLimit) allow(now time.Time) (missed int, ok bool) {
	if now.Sub(l.second) >= time.Second {
		l.second, l.count = now, 0
	}
	if l.count >= warningsPerSecond {
		l.missed++
		return 0, false
	}
	l.count++
	missed, l.missed = l.missed, 0
	return missed, true
}
