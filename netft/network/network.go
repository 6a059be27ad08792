package network

import (
	"crypto/sha256"
	"encoding/binary"
	"net/netip"
	"slices"
)

// Network is one cluster network: the interfaces of the nodes that reach each other over it.
type Network struct {
	Name string `json:"name"` // unique
	// Subnets are sorted, IPv4 first. Link-local ones appear only if the network has no others.
	Subnets []netip.Prefix `json:"subnets"`
	Role    Role           `json:"role"` // never RoleAuto
	Metric  uint32         `json:"metric"`
	Manual  bool           `json:"manual"`  // the metric was set by an administrator
	Gateway bool           `json:"gateway"` // a default route of some node leaves by it
	Speed   uint32         `json:"speed"`   // lowest known link speed in Mbit/s; 0 is unknown
	MTU     int            `json:"mtu"`     // bytes, the smallest
	Members []Member       `json:"members"` // by number, one for each node
	// Local is set if the network has the role none and exists only inside each of its nodes.
	Local bool `json:"local,omitempty"`
	// NoClients is set if the network has the role none and is closed to clients too.
	NoClients bool `json:"noClients,omitempty"`
}

// Member is a node's interface on a network.
type Member struct {
	Number    uint16    `json:"number"`
	Node      string    `json:"node"`
	Interface Interface `json:"interface"`
}

// ID returns a number for the network that all nodes agree on while they agree on its name. It is
// never 0.
func (n Network) ID() uint32 {
	sum := sha256.Sum256([]byte("lunar network " + n.Name))
	return max(1, binary.BigEndian.Uint32(sum[:]))
}

// Member returns the node's interface on the network, false when it has none.
func (n Network) Member(number uint16) (Member, bool) {
	i, ok := slices.BinarySearchFunc(n.Members, number, func(m Member, x uint16) int { return int(m.Number) - int(x) })
	if !ok {
		return Member{}, false
	}
	return n.Members[i], true
}

// View is the result of Group.
type View struct {
	Networks []Network // in natural order of their names
	// Settings are those given, with new networks added and subnets brought up to date, sorted by
	// name. The caller stores them when they differ from what it gave.
	Settings []Setting
	Warnings []Warning // sorted
}

// Find returns the network of that name.
func (v View) Find(name string) (Network, bool) {
	i := slices.IndexFunc(v.Networks, func(n Network) bool { return n.Name == name })
	if i < 0 {
		return Network{}, false
	}
	return v.Networks[i], true
}

// Problem is a kind of Warning.
type Problem string

// The problems that Group warns of.
const (
	ProblemOverlap      Problem = "overlapping-subnets" // subnets overlap and are not equal
	ProblemTwoInOne     Problem = "two-interfaces"      // a node has two interfaces in one network
	ProblemDuplicate    Problem = "duplicate-address"   // two nodes have one address
	ProblemSameMetric   Problem = "same-metric"         // two networks have one metric
	ProblemSplit        Problem = "split-network"       // nodes group subnets differently
	ProblemMTU          Problem = "different-mtu"       // the members' MTUs differ
	ProblemBadSetting   Problem = "bad-setting"         // an invalid setting is ignored
	ProblemNoNetwork    Problem = "no-cluster-network"  // no network is enabled for the cluster
	ProblemSameSettings Problem = "same-name"           // two settings have one name
	ProblemSameNumber   Problem = "same-number"         // two nodes have one number
)

// Warning is a mistake in the set-up that Group could work around.
type Warning struct {
	Problem  Problem  `json:"problem"`
	Message  string   `json:"message"` // the problem, its effect and the remedy
	Networks []string `json:"networks,omitempty"`
}
