package bmc

import "lunar/appliance/api"

// Binding ties a device to the incarnations of a node that are known to run on the BMC's machine.
//
// Say a node's system disk moves to another machine, and the node mounts a volume there and hangs. The old BMC reports
// "off" while the node still writes. The node may never get to report the move, so a device proves nothing about an
// incarnation until that incarnation has confirmed the machine. TestDeviceSimulation in package fence shows the rule.
type Binding struct {
	UUID        UUID   // that the node must report; empty if unknown
	Incarnation uint32 // the latest incarnation that was confirmed, by the node or by setting the device
	BootID      string // of that incarnation's kernel; empty if unknown
	Disabled    bool   // the node has reported another UUID
}

// NodeIdentity is what an incarnation knows about its machine. UUID and BootID are empty if they cannot be read.
type NodeIdentity struct {
	UUID        UUID
	Incarnation uint32
	BootID      string
}

// Observe returns the binding after a node has reported its identity.
func (b Binding) Observe(node NodeIdentity) Binding {
	sameBoot := node.Incarnation == b.Incarnation || node.BootID != "" && node.BootID == b.BootID
	switch {
	case b.Disabled, node.Incarnation < b.Incarnation: // a late report says nothing about the current machine
	case b.Contradicts(node.UUID):
		b.Disabled = true
	case sameBoot, node.UUID.Matches(b.UUID):
		b.Incarnation = node.Incarnation
		b.BootID = node.BootID
	}
	return b
}

// Contradicts reports whether a node with the given UUID provably runs on another machine.
func (b Binding) Contradicts(own UUID) bool { return b.UUID != "" && own != "" && !own.Matches(b.UUID) }

// Check fails unless powering the BMC's machine off proves that an incarnation has ended. An incarnation before the
// confirmed incarnation ran on the same machine, or has ended before its system disk was moved.
func (b Binding) Check(node string, incarnation uint32) error {
	switch {
	case b.Disabled:
		return MovedError(node)
	case incarnation > b.Incarnation:
		return api.Errorf(api.Failed, "node %s has not confirmed that it still runs on the machine of its "+
			"fence device; check the BMC's address, and set the device again", node)
	}
	return nil
}

// MovedError reports that a node's UUID contradicts its device.
func MovedError(node string) error {
	return api.Errorf(api.Failed, "node %s has moved to another machine since its fence device was set, "+
		"or the device is the wrong BMC", node)
}
