package lab

import (
	"context"
	"errors"
	"strconv"
)

// Device returns the name of the host's interface on a network.
func (h *Host) Device(n *Network) string { return h.device(n) }

// SetSwitchMTU sets the MTU of the switch port to which the host is connected. Larger frames are dropped
// silently.
func (h *Host) SetSwitchMTU(ctx context.Context, n *Network, mtu int) error {
	return ip(ctx, "link", "set", h.links[n], "mtu", strconv.Itoa(mtu))
}

// SetMTU sets the MTU of the host's interface and of its switch port. It also turns segmentation offload
// off, with which packets of any size pass through virtual devices.
func (h *Host) SetMTU(ctx context.Context, n *Network, mtu int) error {
	return errors.Join(h.SetSwitchMTU(ctx, n, mtu),
		h.ip(ctx, "link", "set", h.device(n), "mtu", strconv.Itoa(mtu), "gso_max_segs", "1"))
}

// Interconnect joins two networks into one segment, like a cable between two switches.
func (n *Network) Interconnect(ctx context.Context, other *Network) error {
	here, there := n.Bridge+"-x", other.Bridge+"-x"
	if err := ip(ctx, "link", "add", here, "type", "veth", "peer", "name", there); err != nil {
		return err
	}
	n.lab.onClose(func() error { return ip(context.Background(), "link", "del", here) }) //nolint:contextcheck // at the lab's end
	return errors.Join(ip(ctx, "link", "set", here, "master", n.Bridge, "up"),
		ip(ctx, "link", "set", there, "master", other.Bridge, "up"))
}
