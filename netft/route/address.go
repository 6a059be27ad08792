package route

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"lunar/netft/network"
)

// alias marks an interface as ours.
const alias = "lunar cluster address"

// addressGenerationNone is IN6_ADDR_GEN_MODE_NONE: no link-local address is made.
const addressGenerationNone = 1

// ErrForeignInterface means that an interface of our name is not ours.
var ErrForeignInterface = errors.New("route: an interface named " + network.ClusterInterface + " exists and is not Lunar's: rename it")

// ensureAddress creates the interface if needed and makes the cluster address its only address.
func (m *Manager) ensureAddress() error {
	l, err := m.ownLink()
	if err != nil {
		return err
	}
	made := l == nil
	if made {
		if l, err = m.addLink(); err != nil {
			return fmt.Errorf("route: make the interface %s: %w", network.ClusterInterface, err)
		}
	}
	if err := m.setOnlyAddress(l); err != nil {
		return fmt.Errorf("route: cluster address %s on %s: %w", m.cluster, network.ClusterInterface, err)
	}
	if made {
		return m.dropRenamed()
	}
	return nil
}

// dropRenamed deletes interfaces that have our alias but were renamed.
func (m *Manager) dropRenamed() error {
	links, err := m.handle.LinkList()
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return fmt.Errorf("route: list interfaces: %w", err)
	}
	var failed []error
	for _, l := range links {
		if a := l.Attrs(); a.Alias == alias && a.Name != network.ClusterInterface {
			m.log.Warn("the interface of the cluster address was renamed; recreating it", "interface", a.Name)
			failed = append(failed, m.handle.LinkDel(l))
		}
	}
	return errors.Join(failed...)
}

// ownLink returns our interface, nil when there is none.
func (m *Manager) ownLink() (netlink.Link, error) {
	l, err := m.handle.LinkByName(network.ClusterInterface)
	if _, none := errors.AsType[netlink.LinkNotFoundError](err); none {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("route: look for %s: %w", network.ClusterInterface, err)
	}
	if l.Attrs().Alias != alias {
		return nil, fmt.Errorf("%w (it is a %s)", ErrForeignInterface, l.Type())
	}
	return l, nil
}

// addLink creates the interface and marks it with the alias. It deletes it again if the setup
// fails.
func (m *Manager) addLink() (netlink.Link, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name = network.ClusterInterface
	err := m.handle.LinkAdd(&netlink.Dummy{LinkAttrs: attrs})
	if errors.Is(err, unix.EOPNOTSUPP) {
		err = m.handle.LinkAdd(&netlink.Bridge{LinkAttrs: attrs})
	}
	if err != nil {
		return nil, err
	}
	l, err := m.handle.LinkByName(network.ClusterInterface)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(m.handle.LinkSetAlias(l, alias), m.allowIPv6(), m.noLinkLocal(l)); err != nil {
		return nil, errors.Join(err, m.handle.LinkDel(l))
	}
	return l, nil
}

// allowIPv6 enables IPv6 on our interface if the system disables it on new ones.
func (m *Manager) allowIPv6() error {
	if m.cluster.Is4() {
		return nil
	}
	err := m.ns.Do(turnOnIPv6)
	if errors.Is(err, os.ErrNotExist) {
		return errors.New("this kernel has no IPv6: use an IPv4 cluster address")
	}
	return err
}

// noLinkLocal turns off automatic link-local addresses. A kernel without IPv6 is not an error.
func (m *Manager) noLinkLocal(l netlink.Link) error {
	err := m.handle.LinkSetIP6AddrGenMode(l, addressGenerationNone)
	if errors.Is(err, unix.EAFNOSUPPORT) || errors.Is(err, unix.EOPNOTSUPP) {
		return nil
	}
	return err
}

// turnOnIPv6 writes only if it has to: the file may be read-only, as under systemd's
// ProtectKernelTunables.
func turnOnIPv6() error {
	const file = "/proc/sys/net/ipv6/conf/" + network.ClusterInterface + "/disable_ipv6"
	value, err := os.ReadFile(file)
	if err != nil || strings.TrimSpace(string(value)) == "0" {
		return err
	}
	if err := os.WriteFile(file, []byte("0"), 0); err != nil {
		return fmt.Errorf("IPv6 is off on new interfaces, and cannot be turned on: set net.ipv6.conf.default.disable_ipv6=0, or use an IPv4 cluster address: %w", err)
	}
	return nil
}

func (m *Manager) setOnlyAddress(l netlink.Link) error {
	addresses, err := m.handle.AddrList(l, netlink.FAMILY_ALL)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return err
	}
	there := false
	for _, a := range addresses {
		if got, ok := netip.AddrFromSlice(a.IP); ok && got.Unmap() == m.cluster {
			there = true
			continue
		}
		if err := m.handle.AddrDel(l, &netlink.Addr{IPNet: a.IPNet}); err != nil && !errors.Is(err, unix.EADDRNOTAVAIL) {
			return err
		}
	}
	if !there {
		err = m.handle.AddrReplace(l, &netlink.Addr{IPNet: hostNet(m.cluster), Flags: m.addressFlags()})
		if errors.Is(err, unix.EACCES) && m.cluster.Is6() {
			return fmt.Errorf("IPv6 is off on %s: turn it on (sysctl net.ipv6.conf.%[1]s.disable_ipv6=0): %w",
				network.ClusterInterface, err)
		}
		if err != nil {
			return err
		}
	}
	if l.Attrs().Flags&net.FlagUp != 0 {
		return nil
	}
	return m.handle.LinkSetUp(l)
}

// addressFlags turns duplicate address detection off, since the interface is on no link.
func (m *Manager) addressFlags() int {
	if m.cluster.Is4() {
		return 0
	}
	return unix.IFA_F_NODAD
}

func (m *Manager) dropAddress() error {
	if err := m.dropRenamed(); err != nil {
		return err
	}
	l, err := m.ownLink()
	if err != nil || l == nil {
		return err
	}
	if err := m.handle.LinkDel(l); err != nil {
		return fmt.Errorf("route: remove %s: %w", network.ClusterInterface, err)
	}
	return nil
}

// hostNet returns the /32 or /128 network of an address.
func hostNet(a netip.Addr) *net.IPNet {
	return &net.IPNet{IP: a.AsSlice(), Mask: net.CIDRMask(a.BitLen(), a.BitLen())}
}
