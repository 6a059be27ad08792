package network

import (
	"net/netip"
	"slices"
)

// ClusterInterface is the dummy interface with a node's cluster address. It is in no network.
const ClusterInterface = "lunar0"

// Interface is one network interface of a node, as its kernel reports it.
type Interface struct {
	Index   int    `json:"index"` // of the kernel; 0 is none
	Name    string `json:"name"`
	MAC     string `json:"mac,omitempty"` // lower case with colons; empty where there is none
	MTU     int    `json:"mtu"`           // bytes
	Speed   uint32 `json:"speed"`         // Mbit/s; 0 is unknown, as when there is no carrier
	Up      bool   `json:"up"`            // administratively up
	Carrier bool   `json:"carrier"`       // also true if the driver does not report it

	Gateway4 bool `json:"gateway4,omitempty"` // an IPv4 default route leaves by it
	Gateway6 bool `json:"gateway6,omitempty"` // an IPv6 default route leaves by it
	// IPv6Disabled reflects the interface's disable_ipv6 setting.
	IPv6Disabled bool `json:"ipv6Disabled,omitempty"`
	// HostOnly is set if no network card lies beneath the interface, as with docker0 and virbr0.
	HostOnly bool `json:"hostOnly,omitempty"`
	// Device names the card or bond beneath a VLAN or bridge. It is empty for other interfaces.
	Device string `json:"device,omitempty"`

	// Addresses are those in use, each with the length of its subnet, sorted; link-local ones too,
	// without a zone.
	Addresses []netip.Prefix `json:"addresses,omitempty"`
	// Duplicates are addresses that another machine was found to have (duplicate address
	// detection, RFC 4862 §5.4.5); the kernel does not use them.
	Duplicates []netip.Prefix `json:"duplicates,omitempty"`
}

// Running reports whether the interface can carry traffic now.
func (i Interface) Running() bool { return i.Up && i.Carrier }

// Gateway reports whether a default route of either family leaves by the interface.
func (i Interface) Gateway() bool { return i.Gateway4 || i.Gateway6 }

// LinkLocal returns its first address in fe80::/64, the zero Addr when it has none.
func (i Interface) LinkLocal() netip.Addr {
	return i.first(func(a netip.Addr) bool { return a.Is6() && a.IsLinkLocalUnicast() })
}

// Address4 returns its first IPv4 address, a link-local one last; the zero Addr when it has none.
func (i Interface) Address4() netip.Addr {
	if a := i.first(func(a netip.Addr) bool { return a.Is4() && !a.IsLinkLocalUnicast() }); a.IsValid() {
		return a
	}
	return i.first(netip.Addr.Is4)
}

// Address6 returns its first IPv6 address that is not link-local, else the link-local one, the zero
// Addr when it has none.
func (i Interface) Address6() netip.Addr {
	if a := i.first(func(a netip.Addr) bool { return a.Is6() && !a.IsLinkLocalUnicast() }); a.IsValid() {
		return a
	}
	return i.LinkLocal()
}

func (i Interface) first(fits func(netip.Addr) bool) netip.Addr {
	for _, p := range i.Addresses {
		if fits(p.Addr()) {
			return p.Addr()
		}
	}
	return netip.Addr{}
}

// Equal reports whether all fields are equal.
func (i Interface) Equal(o Interface) bool {
	addresses, duplicates := i.Addresses, i.Duplicates
	if !slices.Equal(addresses, o.Addresses) || !slices.Equal(duplicates, o.Duplicates) {
		return false
	}
	return i.Index == o.Index && i.Name == o.Name && i.MAC == o.MAC && i.MTU == o.MTU && i.Speed == o.Speed &&
		i.Up == o.Up && i.Carrier == o.Carrier && i.Gateway4 == o.Gateway4 && i.Gateway6 == o.Gateway6 &&
		i.IPv6Disabled == o.IPv6Disabled && i.HostOnly == o.HostOnly && i.Device == o.Device
}

// subnets returns the subnets that identify the interface's network. It omits link-local, loopback
// and single addresses.
func (i Interface) subnets() []netip.Prefix {
	var out []netip.Prefix
	for _, p := range i.Addresses {
		a := p.Addr()
		if !p.IsValid() || p.IsSingleIP() || a.IsLinkLocalUnicast() || a.IsLoopback() || !a.IsGlobalUnicast() {
			continue
		}
		if m := p.Masked(); !slices.Contains(out, m) {
			out = append(out, m)
		}
	}
	slices.SortFunc(out, compareSubnets)
	return out
}

// linkLocalOnly reports whether the interface has a link-local address and no other subnet.
func (i Interface) linkLocalOnly() bool {
	return len(i.subnets()) == 0 && i.first(netip.Addr.IsLinkLocalUnicast).IsValid()
}

// compareSubnets sorts IPv4 before IPv6, then by address, then the wider first.
func compareSubnets(a, b netip.Prefix) int { return a.Compare(b) }

// Node is the description that a node publishes of itself.
type Node struct {
	Number     uint16      `json:"number"` // of the member; unique
	Name       string      `json:"name"`   // for messages
	Interfaces []Interface `json:"interfaces"`
}
