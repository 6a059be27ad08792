package scsi

import (
	"slices"
	"sync/atomic"
	"time"
)

// Nexus is an I_T nexus: one initiator port logged in to one port of the target. It lives on the
// lane of its connection.
type Nexus struct {
	target    *Target
	initiator string // TransportID name: iSCSI name,i,0xISID
	port      uint16 // relative target port
	started   time.Time

	itls    []*itlNexus // by LUN; made at the first command; lane only
	retired []*itlNexus // of mappings that are gone, with tasks still under way; lane only
	listed  *lunMap     // the LUNs at its start or its last REPORT LUNS; lane only
	closed  bool
	lost    bool // an older nexus of this initiator port was lost
	local   bool // see MarkLocal

	multipath  atomic.Bool // see markMultipath
	checksPath bool        // see recordPortRefusal; lane only
	waitedOut  bool        // a delayed refusal has become obsolete; lane only

	onLUNs func() // see WhenLUNsChange; Target.mu guards it
}

// NewNexus starts an I_T nexus. initiatorPort is the initiator port's name as in a TransportID
// (iSCSI name,i,0xISID), and port the relative target port identifier. Every logical unit first
// reports the unit attention POWER ON to it.
func (t *Target) NewNexus(initiatorPort string, port uint16) *Nexus {
	n := &Nexus{target: t, initiator: initiatorPort, port: port, started: time.Now(), listed: t.luns.Load()}
	t.mu.Lock()
	n.inheritMultipath()
	t.nexuses[n] = struct{}{}
	t.mu.Unlock()
	return n
}

// Target returns the target that the nexus belongs to.
func (n *Nexus) Target() *Target { return n.target }

// Reinstated marks the nexus as the replacement of a lost one of the same initiator port, so that
// the units report I_T NEXUS LOSS OCCURRED. Call it before the first command.
func (n *Nexus) Reinstated() { n.lost = true }

// MarkLocal declares that the initiator runs on the target's own machine. Call it before the first
// command.
func (n *Nexus) MarkLocal() { n.local = true }

// WhenLUNsChange registers fn to be called after each change of the target's LUNs. The transport
// needs this because no unit attention can announce an initiator's first LUN. fn may be called on
// any goroutine and must not block.
func (n *Nexus) WhenLUNsChange(fn func()) {
	n.target.mu.Lock()
	defer n.target.mu.Unlock()
	n.onLUNs = fn
}

// Close ends the nexus. Call it on its lane after its last command is done; see AbortNexus.
func (n *Nexus) Close() {
	if n.closed {
		return
	}
	n.closed = true
	n.target.mu.Lock()
	delete(n.target.nexuses, n)
	n.target.mu.Unlock()
	for _, it := range n.itls {
		if it != nil {
			it.close()
		}
	}
	n.itls = nil
}

// lunsChanged notifies the nexus of changed LUNs. It runs on any goroutine, with Target.mu held.
func (n *Nexus) lunsChanged() {
	for _, m := range n.target.luns.Load().mappings() {
		m.lu.raiseAttention(attnLUNsChanged, func(it *itlNexus) bool { return it.nexus == n })
	}
	if n.onLUNs != nil {
		n.onLUNs()
	}
}

// retire closes an I_T_L nexus that is being replaced. Task management still finds its tasks.
func (n *Nexus) retire(it *itlNexus) {
	n.retired = slices.DeleteFunc(n.retired, func(o *itlNexus) bool { return o.count == 0 })
	if it.count > 0 {
		n.retired = append(n.retired, it)
	}
	it.close()
}

// itlNexus is an I_T_L nexus: the state of one nexus with one logical unit.
type itlNexus struct {
	nexus   *Nexus
	mapping *lunMapping
	lu      *LogicalUnit
	lane    int

	attentions attentionSet

	// The tasks, oldest first; lane only.
	head, tail  *Command
	count       int
	ordered     int    // ORDERED tasks among them
	aborts      uint32 // how often all of them were aborted
	unrequested uint32 // how many of those aborts came from AbortAll
	dispatching bool
	closed      bool // detached from the unit after its last task; lane only

	copies copyResults // see xcopy_command.go; lane only
	unmaps int         // ranges of UNMAPs that are at the backend; lane only
}

// itlFor returns the I_T_L nexus of a mapping, creating it on first use, or nil for a reused LUN.
func (n *Nexus) itlFor(m *lunMapping, lane int) *itlNexus {
	lun := int(m.lun)
	if lun < len(n.itls) {
		if it := n.itls[lun]; it != nil && it.mapping == m {
			return it
		}
	}
	if n.reused(m) {
		return nil
	}
	return n.attach(m, lane)
}

func (n *Nexus) attach(m *lunMapping, lane int) *itlNexus {
	lun := int(m.lun)
	if lun >= len(n.itls) {
		n.itls = append(n.itls, make([]*itlNexus, lun+1-len(n.itls))...)
	}
	if old := n.itls[lun]; old != nil {
		n.retire(old)
	}
	it := &itlNexus{nexus: n, mapping: m, lu: m.lu, lane: lane}
	it.attentions.raise(attnPowerOn)
	if n.lost {
		it.attentions.raise(attnNexusLoss)
		it.attentions.clear(attnPowerOn)
	}
	if m.wasAbsent {
		it.attentions.raise(attnCapacityChanged)
	}
	n.itls[lun] = it
	m.lu.attachNexus(it)
	return it
}

func (it *itlNexus) close() {
	it.closed = true
	it.lu.nexusLost(it)
	it.detachIfIdle()
}

// detachIfIdle takes a closed I_T_L nexus out of the unit once it has no task.
func (it *itlNexus) detachIfIdle() {
	if it.closed && it.count == 0 {
		it.lu.detachNexus(it)
	}
}

// insert adds c to the task set as the youngest task.
func (it *itlNexus) insert(c *Command) {
	c.prev, c.next = it.tail, nil
	if it.tail != nil {
		it.tail.next = c
	} else {
		it.head = c
	}
	it.tail = c
	it.count++
	if c.Attr == Ordered {
		it.ordered++
	}
}

func (it *itlNexus) remove(c *Command) {
	if c.prev != nil {
		c.prev.next = c.next
	} else {
		it.head = c.next
	}
	if c.next != nil {
		c.next.prev = c.prev
	} else {
		it.tail = c.prev
	}
	c.prev, c.next = nil, nil
	c.state = taskIdle
	it.count--
	if c.Attr == Ordered {
		it.ordered--
	}
	it.detachIfIdle()
}
