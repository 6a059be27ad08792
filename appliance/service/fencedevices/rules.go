package fencedevices

import (
	"maps"
	"net"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence/bmc"
)

// bmcStatus is a BMC's answer to a test. Nodes exchange it.
type bmcStatus struct {
	Power string   `json:"power"`
	UUID  bmc.UUID `json:"uuid,omitempty"`
}

// bmcReading adds what may differ between the nodes that test a BMC. Until 0.10: a 0.8 node adds nothing.
type bmcReading struct {
	bmcStatus
	Right bmc.Right   `json:"right,omitempty"`
	TLS   bmc.TLSInfo `json:"tls,omitzero"`
}

// judge fails if the BMC provably is not that of the node. Otherwise it returns why the BMC cannot be matched to the
// node, or "" if it matches. running has the system UUID of each running node.
func judge(node string, r bmcStatus, running map[string]bmc.UUID) (doubt string, _ error) {
	own, runs := running[node]
	for _, other := range slices.Sorted(maps.Keys(running)) {
		if other == node || !r.UUID.Matches(running[other]) {
			continue
		}
		if !r.UUID.Matches(own) {
			return "", api.Errorf(api.Invalid, "the BMC belongs to node %s, not to node %s", other, node)
		}
		doubt = "node " + other + " has the same system UUID"
	}
	switch {
	case !runs:
		return "the node is down", nil
	case r.Power != api.PowerOn:
		return "", api.Errorf(api.Invalid, "the BMC reports that the power is off, but node %s is running: "+
			"the BMC belongs to another machine", node)
	case r.UUID == "":
		return "the BMC reports no system UUID", nil
	case own == "":
		return "the node reports no system UUID", nil
	case !r.UUID.Matches(own):
		return "the BMC reports the system UUID " + string(r.UUID) + " and the node reports " + string(own) +
			", so the BMC probably belongs to another machine", nil
	}
	return doubt, nil
}

// sameBMC reports whether two devices control one machine. Virtual BMCs of one type may share an IP address.
func sameBMC(a, b records.FenceDevice) bool {
	hostA, _, _ := net.SplitHostPort(a.Address)
	hostB, _, _ := net.SplitHostPort(b.Address)
	return a.Address == b.Address || hostA == hostB && a.Type != b.Type || bmc.UUID(a.UUID).Matches(bmc.UUID(b.UUID))
}
