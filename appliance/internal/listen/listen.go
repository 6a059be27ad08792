package listen

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/coreos/go-systemd/v22/activation"
	"golang.org/x/sys/unix"
)

// ActivatedPortals returns the TCP sockets that systemd has handed in, and closes the others.
func ActivatedPortals() ([]net.Listener, error) {
	all, err := activation.Listeners()
	if err != nil {
		return nil, fmt.Errorf("socket activation: %w", err)
	}
	var portals []net.Listener
	for _, l := range all {
		switch l := l.(type) {
		case nil:
		case *net.TCPListener:
			portals = append(portals, l)
		default:
			_ = l.Close()
		}
	}
	return portals, nil
}

// Portals listens on all addresses. If one fails, it closes the others.
func Portals(addresses []string) ([]net.Listener, error) {
	var portals []net.Listener
	for _, a := range addresses {
		l, err := listenPortal(a)
		if err != nil {
			for _, p := range portals {
				_ = p.Close()
			}
			return nil, fmt.Errorf("iscsi.portals: %w%s", err, listenHint(err))
		}
		portals = append(portals, l)
	}
	return portals, nil
}

// listenHint returns advice to append to a listen error, or "".
func listenHint(err error) string {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return "; is another target running? (ss -ltnp)"
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		return "; this machine has no such address (ip address)"
	}
	return ""
}

// listenPortal listens on address. It falls back from [::] to 0.0.0.0 on a machine without IPv6.
func listenPortal(address string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	if errors.Is(err, syscall.EAFNOSUPPORT) || errors.Is(err, syscall.EADDRNOTAVAIL) {
		if ap, e := netip.ParseAddrPort(address); e == nil && ap.Addr() == netip.IPv6Unspecified() {
			return net.Listen("tcp4", netip.AddrPortFrom(netip.IPv4Unspecified(), ap.Port()).String())
		}
	}
	return l, err
}

// Unix listens on a Unix socket that only root may use. It replaces a stale socket that a killed
// daemon left behind.
func Unix(path string) (net.Listener, error) {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return nil, fmt.Errorf("socket: %w", err)
	}
	if hasListener(path) {
		return nil, fmt.Errorf("socket: another lunard listens on %s; stop it, or give this instance its own --socket",
			path)
	}
	if info, err := os.Lstat(path); err == nil && info.Mode()&os.ModeSocket != 0 {
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("socket: %w", err)
		}
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"})
	if err != nil {
		return nil, fmt.Errorf("socket: %w", err)
	}
	if err := unix.Chmod(path, 0o600); err != nil {
		return nil, errors.Join(fmt.Errorf("socket: %w", err), l.Close())
	}
	return l, nil
}

func hasListener(path string) bool {
	c, err := net.DialTimeout("unix", path, time.Second)
	if err != nil {
		return false
	}
	_ = c.Close()
	return true
}

// Addresses returns the addresses at which a listener on ip is reachable: all of this machine's for
// a wildcard.
func Addresses(ip net.IP) []net.IP {
	if !ip.IsUnspecified() {
		return []net.IP{ip}
	}
	var out []net.IP
	all, _ := net.InterfaceAddrs()
	for _, a := range all {
		if n, ok := a.(*net.IPNet); ok {
			out = append(out, n.IP)
		}
	}
	return out
}

// URLAddresses returns a listener's addresses, except link-local ones, which a URL cannot name.
func URLAddresses(at net.Addr) []net.IP {
	tcp, ok := at.(*net.TCPAddr)
	if !ok {
		return nil
	}
	return slices.DeleteFunc(Addresses(tcp.IP), net.IP.IsLinkLocalUnicast)
}
