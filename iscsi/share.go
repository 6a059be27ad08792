package iscsi

import (
	"math"
	"math/bits"
	"net"
	"sync/atomic"

	"lunar/iscsi/scsi"
)

// A host that dies keeps its buffers for StallTime, and so does a stopped VM. What a host may take therefore depends
// on what it leaves free. Each lane divides a budget of its own, so the accounts need no lock, and the buffers that a
// command waits for are returned on its own lane. A host is an address, because a hypervisor may have a session and
// an initiator name for each of its VMs.

// hostShare is what the connections from one address hold on one lane.
type hostShare struct {
	address  string
	conns    int
	buffers  int       // bytes of the pool
	overflow int       // bytes of the heap: see overflow.go
	outside  int       // bytes for held commands: see outside.go
	waiting  taskQueue // commands that wait until the host returns a buffer
}

// laneShares has the accounts of one lane.
type laneShares struct {
	hosts  map[string]*hostShare
	budget int // bytes of the pool
	used   int

	active      int // connections that had commands at the last tick, or shortly before it
	floor       int // bytes that each connection can count on; all floors together are a quarter of the budget
	activeFloor int // that quarter divided among the active connections only

	spare             *atomic.Int64 // the server's: see claimSpare
	claimed, borrowed int           // bytes that the lane has taken from spare, and those of them in use
}

// dividePool sets the lanes' budgets, which are three quarters of the pool, and the limits that follow from them. The
// rest is the spare, and room for the pool's other users, such as commands that need further buffers in the device
// server. A lane does not take over the budgets of idle lanes, because it could not get them back from a dead host.
func (s *Server) dividePool() {
	s.laneBudget = math.MaxInt / 4
	withheld := 0 // what one host cannot get of a lane's part of the pool
	if pool, ok := s.opts.Buffers.(SizedBuffers); ok {
		size, lanes := int(pool.Size()), len(s.opts.Lanes)
		spare := max(size/8, min(size/4, s.opts.ConnectionBytes))
		s.spare.Store(int64(spare))
		s.laneBudget = size / 4 * 3 / lanes
		withheld = (size-spare)/lanes - s.laneBudget/3
	}
	s.overflowLimit = (baseOverflow + withheld + 2) / 3 * 4 // a host can take three quarters
	s.heapLimit = max(s.overflowLimit, baseOverflow+maxParked)
}

// joinHost adds a connection to its host's share, after the reactor has listed it.
func (c *conn) joinHost() {
	s := &c.reactor.shares
	address, _, _ := net.SplitHostPort(c.remote) // connections without an IP address are one host
	if c.host = s.hosts[address]; c.host == nil {
		c.host = &hostShare{address: address}
		s.hosts[address] = c.host
	}
	c.host.conns++
	s.setFloors(len(c.reactor.conns))
}

// leaveHost undoes joinHost.
func (c *conn) leaveHost() {
	s := &c.reactor.shares
	if c.host.conns--; c.host.conns == 0 {
		delete(s.hosts, c.host.address)
	}
	s.setFloors(len(c.reactor.conns))
	c.wakeHost() // its abandoned commands are freed in the reactor's queue
}

func (s *laneShares) setFloors(conns int) {
	s.floor = min(s.budget/4/max(conns, 1), scsi.MaxData)
	s.activeFloor = min(s.budget/4/max(min(s.active, conns), 1), scsi.MaxData)
}

// wakeHost lets the waiting commands of the connection's host try again, ahead of younger commands.
func (c *conn) wakeHost() { c.reactor.queue.prepend(&c.host.waiting) }

// claimAccount chooses the account for the buffer of t: its host's share, or else the spare. It returns false if t has
// to wait because of what its own connection or host holds.
func (c *conn) claimAccount(t *task) bool {
	if c.overOwnLimit(t) {
		return false
	}
	t.borrowed = !c.withinShare(t.bufLen)
	return !t.borrowed || c.reactor.shares.claimSpare()
}

// getPooled takes a buffer of n bytes from the pool, and charges its capacity. It returns nil if the pool is empty.
func (c *conn) getPooled(n int, borrowed bool) []byte {
	buf := c.reactor.buffers.Get(n)
	c.bufferBytes += len(buf)
	c.countPooled(cap(buf), borrowed)
	return buf
}

// putPooled undoes getPooled.
func (c *conn) putPooled(buf []byte, borrowed bool) {
	c.reactor.buffers.Put(buf)
	c.bufferBytes -= len(buf)
	c.countPooled(-cap(buf), borrowed)
}

// countPooled adds n bytes, which may be negative, to the accounts of the connection, its host and its lane.
// Borrowed bytes reduce no share.
func (c *conn) countPooled(n int, borrowed bool) {
	if borrowed {
		c.reactor.shares.borrowed += n
		return
	}
	c.pooledBytes += n
	c.host.buffers += n
	c.reactor.shares.used += n
}

// withinShare reports whether the connection may take a buffer of n bytes. The less it holds, the further its host may
// go, so stopped sessions leave room for the other sessions of their host. Beyond the floor the answer does not depend
// on n, or small commands would starve large ones. A host that holds nothing is never refused.
func (c *conn) withinShare(n int) bool {
	s := &c.reactor.shares
	held, free := c.host.buffers, max(s.budget-s.used, 0)
	switch {
	case c.pooledBytes+1<<bits.Len(uint(n-1)) <= s.floor: // a pool may round up to a power of two
		return leavesQuarter(held, free)
	case c.pooledBytes < s.activeFloor:
		return held <= free // half
	}
	return 2*held <= free // a third
}

// claimSpare makes room for one more borrowed buffer, and returns false if the spare is used up. The spare serves all
// lanes in the order of their requests. A lane keeps its claim until the tick, so that commands rarely write to shared
// memory.
func (s *laneShares) claimSpare() bool {
	for s.borrowed+scsi.MaxData > s.claimed {
		left := s.spare.Load()
		if left < scsi.MaxData {
			return false
		}
		if s.spare.CompareAndSwap(left, left-scsi.MaxData) {
			s.claimed += scsi.MaxData
		}
	}
	return true
}

// returnSpare gives back what the lane has claimed but does not use.
func (s *laneShares) returnSpare() {
	if s.claimed > s.borrowed {
		s.spare.Add(int64(s.claimed - s.borrowed))
		s.claimed = s.borrowed
	}
}

// leavesQuarter reports whether a host holds at most three quarters of what the other hosts have left.
func leavesQuarter(held, free int) bool { return held <= 3*free }
