// Package localaddr keeps connections away from loopback and link-local addresses.
//
// A service at such an address, such as a container engine or a cloud's metadata service, may treat any request from
// the node as root's. So only root may direct the node's requests there.
package localaddr

import (
	"net"
	"net/netip"
	"strings"
	"syscall"
)

func isLocal(a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	return a.IsLoopback() || a.IsUnspecified() || a.IsLinkLocalUnicast()
}

// IsHost reports whether a host is recognizably local without a DNS lookup.
func IsHost(host string) bool {
	a, err := netip.ParseAddr(host)
	return err == nil && isLocal(a) || strings.EqualFold(host, "localhost")
}

// RefusingDialer returns a dialer that fails with refusal for each local address to which a host resolves.
func RefusingDialer(refusal error) *net.Dialer {
	return &net.Dialer{Control: func(_, address string, _ syscall.RawConn) error {
		if at, err := netip.ParseAddrPort(address); err != nil || isLocal(at.Addr()) {
			return refusal
		}
		return nil
	}}
}
