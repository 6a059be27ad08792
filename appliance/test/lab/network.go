package lab

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"
)

// Network is a segment that hosts share: a bridge in the lab's own namespace, which has the
// subnet's last address, so that initiators started by the test reach every host.
type Network struct {
	Bridge string
	Subnet netip.Prefix

	lab       *Lab
	hosts     []*Host
	addresses []netip.Addr // of hosts
	routers   byte         // how many links it has
}

// Family is the IP version of a network or a cluster; 0 leaves it open.
type Family int

// The families.
const (
	IPv4 Family = 4
	IPv6 Family = 6
)

// Host is a network namespace that stands for a machine. It may have a kernel of its own, which then
// has its addresses and runs its programs.
type Host struct {
	Namespace string
	// Sys shows its programs the real /sys, including the bpf file system.
	Sys bool
	// Hidden lists folders that appear empty to its programs.
	Hidden []string

	lab   *Lab
	links map[*Network]string // the bridge's end of each veth pair
	own   *ownKernel          // nil if it shares this machine's
}

// maxNetworks bounds the subnets that Network looks through for a free one.
const maxNetworks = 200

// Network makes a segment with a subnet that no other lab uses: 10.213.N.0/24.
func (l *Lab) Network(ctx context.Context) (*Network, error) { return l.NetworkOf(ctx, IPv4) }

// NetworkOf is Network for the given family. IPv6 subnets are 2001:db8:213:N::/120.
func (l *Lab) NetworkOf(ctx context.Context, f Family) (*Network, error) {
	return l.networkAmong(ctx, f, 0, maxNetworks)
}

// networkAmong makes a segment with the first free subnet among count subnets.
func (l *Lab) networkAmong(ctx context.Context, f Family, first, count int) (*Network, error) {
	for i := first; i < first+count; i++ {
		n := &Network{Bridge: fmt.Sprintf("lunar-br%d", i), Subnet: netip.MustParsePrefix(fmt.Sprintf("10.213.%d.0/24", i)), lab: l}
		if f == IPv6 {
			n.Subnet = netip.MustParsePrefix(fmt.Sprintf("2001:db8:213:%x::/120", i+1))
		}
		mac := fmt.Sprintf("02:01:00:00:00:%02x", i) // or it would take that of a host that joins later
		if ip(ctx, "link", "add", n.Bridge, "address", mac, "type", "bridge", "forward_delay", "0") != nil {
			continue
		}
		l.onClose(func() error { return ip(context.Background(), "link", "del", n.Bridge) }) //nolint:contextcheck // at the lab's end
		return n, errors.Join(
			ip(ctx, n.addAddressArgs(n.Address(254), n.Bridge)...),
			ip(ctx, "link", "set", n.Bridge, "up"))
	}
	return nil, errors.New("network: no free subnet: delete the bridges lunar-br* that an earlier run left")
}

// Address returns the i-th address of the subnet.
func (n *Network) Address(i byte) netip.Addr {
	a := n.Subnet.Addr().AsSlice()
	a[len(a)-1] = i
	out, _ := netip.AddrFromSlice(a)
	return out
}

// addAddressArgs returns the arguments of ip(8) that add an address for immediate use.
func (n *Network) addAddressArgs(a netip.Addr, device string) []string {
	words := []string{"addr", "add", netip.PrefixFrom(a, n.Subnet.Bits()).String(), "dev", device}
	if a.Is6() {
		words = append(words, "nodad")
	}
	return words
}

// hostCounter numbers the hosts of this process, whose labs may use the same names.
var hostCounter atomic.Uint32

// Host makes a host without a network.
func (l *Lab) Host(ctx context.Context, name string) (*Host, error) {
	namespace := fmt.Sprintf("lunar-%d-%d-%s", os.Getpid(), hostCounter.Add(1), name)
	h := &Host{Namespace: namespace, lab: l, links: map[*Network]string{}}
	if err := ip(ctx, "netns", "add", h.Namespace); err != nil {
		return nil, err
	}
	l.onClose(func() error { return ip(context.Background(), "netns", "del", h.Namespace) }) //nolint:contextcheck // at the lab's end
	err := h.ip(ctx, "link", "set", "lo", "up")
	return h, err
}

// WithoutIPv6 turns IPv6 off on the host, as an administrator would by sysctl.
func (h *Host) WithoutIPv6(ctx context.Context) error {
	const off = "for i in all default lo; do echo 1 > /proc/sys/net/ipv6/conf/$i/disable_ipv6; done"
	_, err := Run(ctx, h.command("sh", "-c", off)...)
	return err
}

// Join plugs the host into a network, with the i-th address of its subnet, i in 1 to 253.
func (h *Host) Join(ctx context.Context, n *Network, i byte) (netip.Addr, error) {
	outer, inner := fmt.Sprintf("%s-%d", strings.Replace(n.Bridge, "lunar-br", "lun", 1), i), h.device(n)
	address := n.Address(i)
	if err := ip(ctx, "link", "add", outer, "type", "veth", "peer", "name", inner, "netns", h.Namespace); err != nil {
		return address, err
	}
	// The kernel removes the devices of a deleted namespace asynchronously, but the next lab may
	// need the name at once.
	h.lab.onClose(func() error { return ip(context.Background(), "link", "del", outer) }) //nolint:contextcheck // at the lab's end
	configure := [][]string{n.addAddressArgs(address, inner)}
	if h.hasKernel() {
		configure = h.addCard(n, address)
	}
	// A link-local address would come seconds later, and make a browser drop its requests. It fails without IPv6.
	_ = ip(ctx, "link", "set", outer, "addrgenmode", "none")
	if err := ip(ctx, "link", "set", outer, "master", n.Bridge, "up"); err != nil {
		return address, err
	}
	for _, words := range append(configure, []string{"link", "set", inner, "up"}) {
		if err := h.ip(ctx, words...); err != nil {
			return address, err
		}
	}
	h.links[n] = outer
	n.hosts, n.addresses = append(n.hosts, h), append(n.addresses, address)
	return address, nil
}

// Cut takes down the host's link to a network.
func (h *Host) Cut(ctx context.Context, n *Network) error {
	return errors.Join(ip(ctx, "link", "set", h.links[n], "down"), h.setCarrier(ctx, n, false))
}

// Restore undoes Cut.
func (h *Host) Restore(ctx context.Context, n *Network) error {
	return errors.Join(ip(ctx, "link", "set", h.links[n], "up"), h.setCarrier(ctx, n, true))
}

// DropInbound makes the bridge silently lose all unicast frames for the host, by forwarding them to
// another host's port. Outbound frames and broadcasts still pass.
func (h *Host) DropInbound(ctx context.Context, n *Network) error {
	return h.editForwardingEntry(ctx, n, "replace")
}

// RestoreInbound undoes DropInbound.
func (h *Host) RestoreInbound(ctx context.Context, n *Network) error {
	return h.editForwardingEntry(ctx, n, "del")
}

func (h *Host) editForwardingEntry(ctx context.Context, n *Network, how string) error {
	mac, err := h.Run(ctx, "cat", "/sys/class/net/"+h.device(n)+"/address")
	if err != nil {
		return err
	}
	for _, o := range n.hosts {
		if o != h {
			_, err := Run(ctx, "bridge", "fdb", how, strings.TrimSpace(mac), "dev", o.links[n], "master", "static", "sticky")
			return err
		}
	}
	return errors.New("network: no other host to mistake this one for")
}

// device returns the name of the host's interface on the network.
func (*Host) device(n *Network) string { return strings.TrimPrefix(n.Bridge, "lunar-") }

// Run runs a program on the host, and returns as the function Run does.
func (h *Host) Run(ctx context.Context, argv ...string) (string, error) {
	if h.hasKernel() {
		return h.runInKernel(ctx, argv...)
	}
	return Run(ctx, h.command(argv...)...)
}

// command wraps argv so that it runs in the host's namespace. A nil Host is the lab's own namespace.
func (h *Host) command(argv ...string) []string {
	if h == nil {
		return argv
	}
	if h.Sys {
		return append([]string{"nsenter", "--net=/run/netns/" + h.Namespace}, argv...)
	}
	words := []string{"ip", "netns", "exec", h.Namespace}
	if len(h.Hidden) > 0 { // ip has made a mount namespace
		script := "for folder in " + strings.Join(h.Hidden, " ") + `; do mount -t tmpfs none $folder || exit; done; exec "$@"`
		words = append(words, "sh", "-c", script, "sh")
	}
	return append(words, argv...)
}

func (h *Host) ip(ctx context.Context, words ...string) error {
	return ip(ctx, append([]string{"-n", h.Namespace}, words...)...)
}

func ip(ctx context.Context, words ...string) error {
	_, err := Run(ctx, append([]string{"ip"}, words...)...)
	return err
}
