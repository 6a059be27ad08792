package iscsi

import (
	"slices"

	"lunar/iscsi/pdu"
)

// checkQuiet checks, once all is delivered, that every request has ended, nothing has leaked and
// the windows are open.
func (w *simWorld) checkQuiet() {
	for _, c := range w.conns {
		c.checkProgress()
	}
	w.cold = false
	w.tasks = slices.DeleteFunc(w.tasks, func(t *simManagement) bool { return t.conn.phase == simOver })
	if len(w.tasks) > 0 {
		w.fail("Progress", "%v: task management function %d has no answer", w.tasks[0].conn, w.tasks[0].fn)
	}
	for _, r := range w.server.reactors {
		for _, c := range r.conns {
			w.checkIdle(c)
		}
	}
	w.checkEmpty()
	for lun, d := range w.disks {
		w.checkContent(d.data, lun, 0, w.clock+1)
	}
}

func (c *simConn) checkProgress() {
	switch {
	case c.mustClose || c.mute || c.phase != simFull:
		c.fail("ConnectionEnds", "phase %d, fatal %v, mute %v", c.phase, c.mustClose, c.mute)
		return
	case len(c.held)+len(c.lost)+len(c.nops)+len(c.texts) > 0 || c.logout:
		c.fail("Progress", "%d unsent, %d lost, %d pings, %d texts, window %x..%x, next %x", len(c.held), len(c.lost), len(c.nops), len(c.texts), c.exp, c.last, c.cmdSN)
	}
	for _, cmd := range slices.Clone(c.open) {
		if !cmd.mayEndSilently {
			c.fail("Progress", "tag %x sn %x has no status: CDB % x", cmd.itt, cmd.sn, cmd.cdb)
		}
		cmd.settle(false)
		c.dropJobs(cmd)
	}
}

// checkIdle checks the server's state of an idle connection.
func (w *simWorld) checkIdle(c *conn) {
	for what, n := range map[string]int{
		"tasks": c.tasks.count, "running": c.running, "expecting": c.awaitingData, "bytes": c.bufferBytes, "managing": c.managing,
		"window": c.win.used, "early": len(c.win.early), "queued": c.tx.queued, "in flight": int(c.counters.inFlight.Load()),
		"pooled": c.pooledBytes, "host's buffers": c.host.buffers, "host's overflow": c.host.overflow,
		"ordered": c.order.ordered, "outside": c.holds.outside, "host's outside": c.host.outside,
		"lane's outside": c.reactor.holds.outsideBytes,
	} {
		if n != 0 {
			w.fail("NothingLeft", "%s: %d of %s", c.remote, n, what)
		}
	}
	for _, own := range w.conns {
		if own.sock == c.sock && own.cmdSN != c.win.expCmdSN {
			w.fail("ExpCmdSN", "%v: the target has %x, next is %x", own, c.win.expCmdSN, own.cmdSN)
		}
	}
}

// checkWindows checks that no initiator believes an open window closed, §4.2.2.1.
func (w *simWorld) checkWindows() {
	for _, r := range w.server.reactors {
		for _, c := range r.conns {
			for _, own := range w.conns {
				if own.sock == c.sock && own.phase == simFull && !own.mayClose && !w.cold && !own.sock.lost() {
					w.checkWindow(own, &c.win)
				}
			}
		}
	}
}

func (w *simWorld) checkWindow(own *simConn, win *commandWindow) {
	next := own.cmdSN
	for _, r := range own.held {
		if sn := r.head.CmdSN(); pdu.Before(sn, next) {
			next = sn
		}
	}
	if pdu.Before(own.last, next) && pdu.InWindow(next, win.expCmdSN, win.maxCmdSN()) {
		w.fail("WindowTold", "%v knows %x..%x, the target has %x..%x, next is %x", own, own.exp, own.last, win.expCmdSN, win.maxCmdSN(), next)
	}
}

// checkEmpty checks that all buffers, tasks and PDUs are back in their pools.
func (w *simWorld) checkEmpty() {
	if w.pool.used != 0 || len(w.pool.out) != 0 {
		w.fail("BuffersBack", "%d bytes are out", w.pool.used)
	}
	for _, l := range w.lanes {
		if len(l.calls) > 0 {
			w.fail("NothingLeft", "%d backend calls", len(l.calls))
		}
	}
	for _, r := range w.server.reactors {
		tasks, frames := 0, 0
		for t := r.tasks.free; t != nil && tasks <= simTaskStock; t = t.next {
			tasks++
		}
		for f := r.pdus.free; f != nil && frames <= simFrameStock; f = f.next {
			frames++
		}
		if tasks != simTaskStock || frames != simFrameStock {
			w.fail("PoolsBack", "%d of %d tasks, %d of %d frames", tasks, simTaskStock, frames, simFrameStock)
		}
		if r.shares.used != 0 || r.shares.borrowed != 0 || len(r.shares.hosts) > len(r.conns) {
			w.fail("NothingLeft", "%d hosts have %d bytes", len(r.shares.hosts), r.shares.used+r.shares.borrowed)
		}
		if r.queue.first != nil || len(r.dirty) > 0 {
			w.fail("NothingLeft", "commands wait for buffers, or connections to be flushed")
		}
	}
}

// The lanes' pools are filled with more than a seed needs, so that a leak shows in their size.
const (
	simTaskStock  = 256
	simFrameStock = 2048
)

func (w *simWorld) fillPools() {
	for _, r := range w.server.reactors {
		for range simTaskStock {
			r.tasks.put(new(taskPool).get())
		}
		for range simFrameStock {
			r.pdus.put(new(outgoingPDU))
		}
	}
}

// end ends all sessions: by logout, at the target's request, or by breaking the connection.
func (w *simWorld) end() {
	if w.failure != nil {
		return
	}
	w.leaving = true
	way := w.rnd.IntN(3)
	for _, c := range w.conns {
		switch c.mayClose = true; way {
		case 0:
			c.sendLogout()
		case 1:
			c.abandon()
		}
	}
	if way == 2 {
		w.server.onReactors((*laneReactor).requestLogoutAll)
	}
	for range 40 {
		w.runUntilIdle()
		w.tick()
	}
	if w.runUntilIdle(); w.failure == nil {
		w.checkGone()
	}
}

func (w *simWorld) checkGone() {
	w.checkEmpty()
	s := w.server
	if n := s.Connections(); n != 0 || len(w.conns) > 0 || len(s.Sessions()) > 0 || len(s.pending.bySource) > 0 {
		w.fail("AllGone", "%d connections, %d sessions, %d wait", n, len(s.Sessions()), len(s.pending.bySource))
	}
	for _, r := range s.reactors {
		if n := r.load.Load(); n != 0 || len(r.conns) > 0 {
			w.fail("AllGone", "lane %d has a load of %d", r.lane.Index(), n)
		}
	}
}
