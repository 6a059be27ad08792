package iscsi

import (
	"math"
	"math/bits"
	"net"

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
	floor  int // bytes that each connection can count on; all floors together are a quarter of the budget
}

// newLaneShares gives a lane its part of three quarters of the pool. The rest is for the pool's other users, among
// them the commands that need further buffers in the device server.
func newLaneShares(o *Options) laneShares {
	s := laneShares{hosts: map[string]*hostShare{}, budget: math.MaxInt / 4}
	if pool, ok := o.Buffers.(SizedBuffers); ok {
		s.budget = int(pool.Size()) / 4 * 3 / len(o.Lanes)
	}
	return s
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
	s.setFloor(len(c.reactor.conns))
}

// leaveHost undoes joinHost.
func (c *conn) leaveHost() {
	s := &c.reactor.shares
	if c.host.conns--; c.host.conns == 0 {
		delete(s.hosts, c.host.address)
	}
	s.setFloor(len(c.reactor.conns))
	c.wakeHost() // its abandoned commands are freed in the reactor's queue
}

func (s *laneShares) setFloor(conns int) { s.floor = min(s.budget/4/max(conns, 1), scsi.MaxData) }

// wakeHost lets the waiting commands of the connection's host try again, ahead of younger commands.
func (c *conn) wakeHost() { c.reactor.queue.prepend(&c.host.waiting) }

// poolCost returns the bytes that a buffer of n bytes takes from a pool with classes of powers of two.
func poolCost(n int) int { return 1 << bits.Len(uint(max(n, 4096)-1)) }

// countPooled adds n bytes, which may be negative, to the accounts of the connection, its host and its lane.
func (c *conn) countPooled(n int) {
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
	case c.pooledBytes+poolCost(n) <= s.floor:
		return leavesQuarter(held, free)
	case c.pooledBytes < s.floor:
		return held <= free // half
	}
	return 2*held <= free // a third
}

// leavesQuarter reports whether a host holds at most three quarters of what the other hosts have left.
func leavesQuarter(held, free int) bool { return held <= 3*free }
