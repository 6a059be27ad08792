package lab

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"lunar/appliance/test/lab/kernel"
)

// networkCard is a kernel's connection to a Network. In the host's namespace, a bridge joins the veth pair
// to a tap device. In the kernel the address is on a macvlan above that tap, because only such a
// device can lose its carrier there.
type networkCard struct {
	network *Network
	name    string // in the kernel
	address netip.Addr
	// cut says whether the cable is out, and seenCut whether the kernel has been told so.
	cut, seenCut bool
}

// addCard returns the calls of ip(8) in the host's namespace that give its kernel a card.
func (h *Host) addCard(n *Network, address netip.Addr) [][]string {
	c := &networkCard{network: n, name: h.device(n), address: address}
	h.own.mu.Lock()
	defer h.own.mu.Unlock()
	h.own.cards = append(h.own.cards, c)
	bridge := "to-" + c.name
	return [][]string{
		{"link", "add", bridge, "up", "type", "bridge", "forward_delay", "0", "mcast_snooping", "0"},
		{"tuntap", "add", c.tap(), "mode", "tap", "vnet_hdr"},
		{"link", "set", c.tap(), "master", bridge, "up"},
		{"link", "set", c.name, "master", bridge},
	}
}

func (c *networkCard) tap() string { return "tap-" + c.name }

// mac is the same after each boot, and differs from that of any other card.
func (c *networkCard) mac() net.HardwareAddr {
	a := c.address.AsSlice()
	if c.address.Is6() {
		return net.HardwareAddr{2, 6, 0, 0, a[7], a[15]}
	}
	return net.HardwareAddr{2, 4, 0, 0, a[2], a[3]}
}

func (k *ownKernel) taps() (names []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, c := range k.cards {
		names = append(names, c.tap())
	}
	return names
}

// cardScript returns the commands that bring up the cards of a kernel that has just booted.
func (k *ownKernel) cardScript() string {
	k.mu.Lock()
	defer k.mu.Unlock()
	script := "modprobe macvlan\nip -batch - <<END\n"
	for i, c := range k.cards {
		c.seenCut = false
		script += fmt.Sprintf("link set vec%[1]d addrgenmode none\nlink set vec%[1]d arp off up\n"+
			"link add %[2]s link vec%[1]d address %[3]s up type macvlan\n%[4]s\n",
			i+1, c.name, c.mac(), strings.Join(c.network.addAddressArgs(c.address, c.name), " "))
	}
	return script + "END\n"
}

// setCarrier lets the host's own kernel, if it has one, see that its cable is in or out.
func (h *Host) setCarrier(ctx context.Context, n *Network, on bool) error {
	if !h.hasKernel() {
		return nil
	}
	h.own.mu.Lock()
	for _, c := range h.own.cards {
		if c.network == n {
			c.cut = !on
		}
	}
	h.own.mu.Unlock()
	return h.applyCarriers(ctx)
}

// applyCarriers tells the kernel what it has not seen. One that is off or suspended is told when it
// runs again.
func (h *Host) applyCarriers(ctx context.Context) error {
	h.own.mu.Lock()
	defer h.own.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	for _, c := range h.own.cards {
		if c.cut == c.seenCut || h.own.machine.Load().Suspended() {
			continue
		}
		state := map[bool]string{true: "on", false: "off"}[c.cut]
		_, err := h.runInKernel(ctx, "ip", "link", "set", c.name, "protodown", state)
		if err != nil && !errors.Is(err, kernel.ErrOff) {
			return err
		}
		c.seenCut = c.cut
	}
	return nil
}
