package scsi

import (
	"strings"
	"time"
)

// Refusal tells a transport what to do with the result of a command that an unavailable port has refused.
type Refusal uint8

// The values of Refusal.
const (
	RefusalFinal    Refusal = iota // send the result
	RefusalDelayed                 // ask again later
	RefusalObsolete                // the port may serve again: send BUSY, so that the initiator retries
)

// SetSinglePathHold sets how long a transport may delay the refusal of a command whose initiator is not known to have
// another path. The default is 0. It may be called from any goroutine, and applies to commands that wait already.
func (lu *LogicalUnit) SetSinglePathHold(limit time.Duration) {
	lu.alua.singlePathHold.Store(int64(limit))
}

// Refusal classifies a command that ended waited ago. Any result other than "target port in unavailable state" is
// final. Call it on the command's lane.
func (c *Command) Refusal(waited time.Duration) Refusal {
	n := c.Nexus
	if !c.portRefused || c.Status != CheckCondition || c.lu == nil || n.hasMultipath() ||
		waited >= time.Duration(c.lu.alua.singlePathHold.Load()) {
		return RefusalFinal
	}
	lun, _ := decodeLUN(c.LUN)
	if m := n.target.luns.Load().get(lun); m == nil || m.lu != c.lu || c.lu.acceptsIO(n) {
		n.waitedOut = true
		return RefusalObsolete
	}
	return RefusalDelayed
}

// hasMultipath reports whether the initiator has shown a sign of multipath software.
func (n *Nexus) hasMultipath() bool { return n.checksPath || n.multipath.Load() }

// takeAttention removes the unit attention that fails c, if there is one. An initiator that has waited for an unavailable
// port, and has no multipath software, is not told of further changes of access states. It has no use for them, and QEMU
// counts each as one of its seven retries, whose pauses grow to half a minute.
func (c *Command) takeAttention() (a attentionKind, ok bool) {
	if n := c.Nexus; n.waitedOut && !n.hasMultipath() {
		c.itl.attentions.clear(attnALUAChanged)
	}
	return c.itl.attentions.take()
}

// recordPortRefusal records whether s refuses the command at this port only. An initiator that polls an unavailable port
// with TEST UNIT READY has a path checker, and so multipath software.
func (c *Command) recordPortRefusal(s senseData) {
	if c.portRefused = s == senseUnavailable; c.portRefused && c.CDB[0] == 0 {
		c.Nexus.checksPath = true
	}
}

// markMultipath records that the initiator has asked for the target port groups, as multipath software does. Linux asks
// through only one port of each group, so the mark applies to all nexuses of the initiator.
func (n *Nexus) markMultipath() {
	if n.multipath.Load() {
		return
	}
	n.target.mu.Lock()
	defer n.target.mu.Unlock()
	for other := range n.target.nexuses {
		if other.initiatorName() == n.initiatorName() {
			other.multipath.Store(true)
		}
	}
}

// inheritMultipath gives a new nexus the mark of its initiator's other nexuses. The caller holds Target.mu.
func (n *Nexus) inheritMultipath() {
	for other := range n.target.nexuses {
		if other.multipath.Load() && other.initiatorName() == n.initiatorName() {
			n.multipath.Store(true)
			return
		}
	}
}

// initiatorName returns the initiator's name in lower case, without the ISID.
func (n *Nexus) initiatorName() string {
	name := n.initiator
	if end := strings.LastIndex(name, ",i,0x"); end >= 0 {
		name = name[:end]
	}
	return strings.ToLower(name)
}
