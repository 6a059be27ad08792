package network

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
)

// MinIPv6MTU is the smallest MTU that IPv6 allows. Linux removes IPv6 from an interface with less.
const MinIPv6MTU = 1280

// IPv6Obstacle names the setting that leaves a running interface without an IPv6 address. It returns
// "" if the interface has one or is not running.
func (i Interface) IPv6Obstacle() string {
	sysctl := "net.ipv6.conf." + strings.ReplaceAll(i.Name, ".", "/")
	duplicate := slices.IndexFunc(i.Duplicates, func(p netip.Prefix) bool { return p.Addr().Is6() })
	switch {
	case !i.Running(), !i.IPv6Disabled && i.Address6().IsValid():
		return ""
	case i.MTU != 0 && i.MTU < MinIPv6MTU:
		return fmt.Sprintf("its MTU of %d is below %d", i.MTU, MinIPv6MTU)
	case duplicate >= 0:
		return fmt.Sprintf("another machine has its address %s", i.Duplicates[duplicate].Addr())
	case i.IPv6Disabled:
		return sysctl + ".disable_ipv6 is 1"
	}
	return "it has no link-local address, see " + sysctl + ".addr_gen_mode"
}

// WithoutIPv6 describes the members' interfaces that have no IPv6 address, each with its cause.
func WithoutIPv6(members ...Member) []string {
	var out []string
	for _, m := range members {
		if why := m.Interface.IPv6Obstacle(); why != "" {
			out = append(out, fmt.Sprintf("%s of %s has no IPv6 (%s)", m.Interface.Name, m.Node, why))
		}
	}
	return out
}
