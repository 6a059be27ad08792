package link

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"lunar/netft/network"
)

// maxStackDepth is the kernel's limit on devices that are stacked on each other.
const maxStackDepth = 8

// deviceStack says how bridges, bonds and VLANs are built from other devices.
type deviceStack struct {
	byIndex map[int]netlink.Link
	uplinks map[int][]netlink.Link // the ports that lead out of the machine, by their master
}

func newDeviceStack(links []netlink.Link) deviceStack {
	s := deviceStack{byIndex: map[int]netlink.Link{}, uplinks: map[int][]netlink.Link{}}
	for _, l := range links {
		a := l.Attrs()
		s.byIndex[a.Index] = l
		if a.MasterIndex != 0 && !hasType(l, "veth", "tuntap", "dummy") {
			s.uplinks[a.MasterIndex] = append(s.uplinks[a.MasterIndex], l)
		}
	}
	return s
}

func hasType(l netlink.Link, types ...string) bool {
	return l != nil && slices.Contains(types, l.Type())
}

// hostOnly reports whether no network card lies beneath the link.
func (s deviceStack) hostOnly(l netlink.Link) bool {
	return hasType(l, "tuntap", "dummy") || hasType(l, "bridge") && len(s.uplinks[l.Attrs().Index]) == 0
}

// lower returns the one device through which all of a link's traffic leaves, or nil.
func (s deviceStack) lower(l netlink.Link) netlink.Link {
	switch a := l.Attrs(); {
	case hasType(l, "vlan", "macvlan", "ipvlan") && a.NetNsID < 0: // else the parent is in another namespace
		return s.byIndex[a.ParentIndex]
	case hasType(l, "bridge") && len(s.uplinks[a.Index]) == 1:
		return s.uplinks[a.Index][0]
	}
	return nil
}

// device returns the name of the card or bond beneath a link, or "" if there is none.
func (s deviceStack) device(l netlink.Link) (name string) {
	for range maxStackDepth {
		if l = s.lower(l); l == nil {
			break
		}
		name = l.Attrs().Name
	}
	return name
}

// withoutPorts removes the ports of bridges and bonds. The kernel gives them link-local addresses, by
// which they would form networks that never work. One with another address stays. So does the parent of
// a VLAN, whose untagged network may carry the cluster.
func (s deviceStack) withoutPorts(all []network.Interface) []network.Interface {
	return slices.DeleteFunc(all, func(i network.Interface) bool {
		master := s.byIndex[s.byIndex[i.Index].Attrs().MasterIndex]
		isPort := master != nil && !hasType(master, "vrf")
		return isPort && !isConfigured(i)
	})
}

// isConfigured reports whether the interface has an address that is not link-local.
func isConfigured(i network.Interface) bool {
	return slices.ContainsFunc(i.Addresses, func(p netip.Prefix) bool { return !p.Addr().IsLinkLocalUnicast() })
}
