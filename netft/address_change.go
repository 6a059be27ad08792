package netft

import (
	"net/netip"
	"slices"

	"lunar/netft/network"
)

// InterfaceAddress is an address of one of this node's interfaces.
type InterfaceAddress struct {
	Interface string       `json:"interface"`
	Address   netip.Prefix `json:"address"`
}

// String returns the address and its interface for a message.
func (a InterfaceAddress) String() string { return a.Address.String() + " on " + a.Interface }

func addressesOf(i network.Interface) (out []InterfaceAddress) {
	for _, p := range i.Addresses {
		if !p.Addr().IsLinkLocalUnicast() {
			out = append(out, InterfaceAddress{i.Name, p})
		}
	}
	return out
}

// ownAddresses returns a node's addresses on the networks that the cluster uses.
func ownAddresses(view network.View, number uint16) (out []InterfaceAddress) {
	for _, n := range view.Networks {
		if m, ok := n.Member(number); ok && n.Role.Enabled() {
			out = append(out, addressesOf(m.Interface)...)
		}
	}
	return out
}

// AddressChange compares this node's interfaces with those that it had when it last saved its peers. It
// returns the addresses that are gone and, if there are any, those that are new. It needs no Fabric.
func AddressChange(stateFile string, now []network.Interface) (gone, added []InterfaceAddress, err error) {
	saved, err := readState(stateFile)
	if err != nil {
		return nil, nil, err
	}
	without := func(from, others []InterfaceAddress) []InterfaceAddress {
		return slices.DeleteFunc(slices.Clone(from), func(a InterfaceAddress) bool {
			return slices.ContainsFunc(others, func(o InterfaceAddress) bool { return o.Address == a.Address })
		})
	}
	var all []InterfaceAddress
	for _, i := range now {
		all = append(all, addressesOf(i)...)
	}
	if gone = without(saved.Own, all); len(gone) == 0 {
		return nil, nil, nil
	}
	used := ownAddresses(network.Group([]network.Node{{Number: 1, Interfaces: now}}, saved.Settings), 1)
	return gone, without(used, saved.Own), nil
}
