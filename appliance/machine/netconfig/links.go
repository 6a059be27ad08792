package netconfig

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/internal/sysfs"
)

// link is an interface as the kernel has it.
type link struct {
	api.NetworkLink
	index        int
	altNames     []string
	physical     bool
	permanentMAC string
	dynamic      []string // the addresses that expire
	failed       bool     // networkd could not configure it
}

// linkSet holds links by name.
type linkSet map[string]link

func (set linkSet) sorted() []link {
	return slices.SortedFunc(maps.Values(set), func(a, b link) int { return cmp.Compare(a.Name, b.Name) })
}

func (set linkSet) public() (out []api.NetworkLink) {
	for _, l := range set.sorted() {
		out = append(out, l.NetworkLink)
	}
	return out
}

// dumpAttempts bounds the readings of the kernel's tables, which a concurrent change interrupts.
const dumpAttempts = 10

func (localSystem) links() (set linkSet, err error) {
	for range dumpAttempts {
		if set, err = readLinks(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			break
		}
	}
	return set, err
}

func readLinks() (linkSet, error) {
	all, linkErr := netlink.LinkList()
	addresses, addressErr := netlink.AddrList(nil, netlink.FAMILY_ALL)
	routes, routeErr := netlink.RouteList(nil, netlink.FAMILY_ALL)
	if err := cmp.Or(linkErr, addressErr, routeErr); err != nil {
		return nil, fmt.Errorf("read the network interfaces: %w", err)
	}
	names := map[int]string{}
	for _, device := range all {
		names[device.Attrs().Index] = device.Attrs().Name
	}
	set := linkSet{}
	for _, device := range all {
		if device.Attrs().Flags&net.FlagLoopback == 0 {
			l := newLink(device, names)
			l.addAddresses(addresses, routes)
			set[l.Name] = l
		}
	}
	for _, l := range set.sorted() {
		if bond := set[l.MemberOf].Bond; bond != nil {
			bond.Members = append(bond.Members, l.Name)
		}
	}
	return set, nil
}

func newLink(device netlink.Link, names map[int]string) link {
	a := device.Attrs()
	l := link{
		NetworkLink: api.NetworkLink{
			Name: a.Name, Kind: device.Type(), Carrier: a.RawFlags&unix.IFF_LOWER_UP != 0, MAC: a.HardwareAddr.String(),
			MTU: a.MTU, MemberOf: names[a.MasterIndex],
		},
		index: a.Index, altNames: a.AltNames, permanentMAC: a.PermHWAddr.String(),
		failed: strings.Contains(networkdState(a.Index), "ADMIN_STATE=failed"),
	}
	if l.Carrier {
		speed, _ := strconv.Atoi(sysfs.Attribute("/sys/class/net/" + a.Name + "/speed"))
		l.Speed = max(0, speed)
	}
	switch d := device.(type) {
	case *netlink.Device:
		l.Kind = a.EncapType
		if a.EncapType == "ether" {
			l.Kind = api.InterfaceEthernet
			l.physical = true
		}
	case *netlink.Veth: // the card of a container
		l.Kind = api.InterfaceEthernet
	case *netlink.Vlan:
		l.VLAN = &api.VLANSettings{Parent: names[a.ParentIndex], ID: d.VlanId}
	case *netlink.Bond:
		l.Bond = &api.BondSettings{Mode: d.Mode.String()}
		if d.Mode == netlink.BOND_MODE_802_3AD {
			l.Bond.Mode = api.BondLACP
		}
	}
	if member, ok := a.Slave.(*netlink.BondSlave); ok {
		l.MemberState = memberState(member)
	}
	return l
}

func memberState(member *netlink.BondSlave) string {
	const lacpDefaulted = 0x40 // IEEE 802.1AX: the port has received no LACPDU
	switch {
	case member.MiiStatus != netlink.BondLinkUp:
		return "down"
	case member.AdActorOperPortState&lacpDefaulted != 0:
		return "no LACP partner"
	case member.State == netlink.BondStateActive:
		return "active"
	}
	return "backup"
}

// addAddresses picks the link's addresses and default gateways from those of the machine.
func (l *link) addAddresses(addresses []netlink.Addr, routes []netlink.Route) {
	for _, a := range addresses {
		if a.LinkIndex != l.index || a.IP.To4() == nil && a.IP.IsLinkLocalUnicast() ||
			a.Flags&unix.IFA_F_TENTATIVE != 0 {
			continue
		}
		l.Addresses = append(l.Addresses, a.IPNet.String())
		if a.Flags&unix.IFA_F_PERMANENT == 0 {
			l.dynamic = append(l.dynamic, a.IPNet.String())
		}
	}
	for _, r := range routes {
		if r.LinkIndex == l.index && r.Gw != nil && (r.Dst == nil || r.Dst.IP.IsUnspecified()) {
			l.Gateways = union(l.Gateways, r.Gw.String())
		}
	}
}

// networkdState returns networkd's state file of a link, or "" if networkd does not know the link.
func networkdState(index int) string {
	text, _ := os.ReadFile("/run/systemd/netif/links/" + strconv.Itoa(index))
	return string(text)
}
