package route

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

const (
	// maxTries bounds the attempts of an operation while other programs change the table.
	maxTries = 5
	// rtoMinMillis is TCP's minimum retransmission timeout on our routes. It is below the default
	// of 200 so that connections resume sooner after a network is lost, and above the 40 of delayed
	// acknowledgements.
	rtoMinMillis = 50
)

// routeTable is a snapshot of the kernel's host routes: ours, and the metrics of foreign ones.
type routeTable struct {
	ours    map[netip.Addr][]netlink.Route
	foreign map[netip.Addr][]int
}

func (m *Manager) family() int {
	if m.cluster.Is4() {
		return netlink.FAMILY_V4
	}
	return netlink.FAMILY_V6
}

func (m *Manager) list(family int) ([]netlink.Route, error) {
	for range maxTries {
		list, err := m.handle.RouteListFiltered(family, &netlink.Route{}, 0)
		if err == nil {
			return list, nil
		}
		if !errors.Is(err, netlink.ErrDumpInterrupted) {
			return nil, fmt.Errorf("route: list routes: %w", err)
		}
	}
	return nil, fmt.Errorf("route: list routes: %w", netlink.ErrDumpInterrupted)
}

func (m *Manager) read() (routeTable, error) {
	t := routeTable{map[netip.Addr][]netlink.Route{}, map[netip.Addr][]int{}}
	list, err := m.list(m.family())
	for _, r := range list {
		peer, ok := destination(r)
		switch {
		case !ok:
		case r.Protocol == Protocol:
			t.ours[peer] = append(t.ours[peer], r)
		default:
			t.foreign[peer] = append(t.foreign[peer], r.Priority)
		}
	}
	return t, err
}

// destination returns the address of a host route, or false for any other route.
func destination(r netlink.Route) (netip.Addr, bool) {
	if r.Dst == nil {
		return netip.Addr{}, false
	}
	a, ok := netip.AddrFromSlice(r.Dst.IP)
	ones, bits := r.Dst.Mask.Size()
	return a.Unmap(), ok && ones == bits
}

// freeMetric returns the lowest metric from r.Metric up that no foreign route to the peer uses.
func (t routeTable) freeMetric(r Route) int {
	metric := int(r.Metric)
	for slices.Contains(t.foreign[r.Peer], metric) {
		metric++
	}
	return metric
}

// reconcile makes our routes in the kernel match the wanted ones.
func (m *Manager) reconcile() error {
	t, err := m.read()
	if err != nil {
		return err
	}
	var failed []error
	for _, r := range m.wanted {
		if err := m.install(t, r); err != nil {
			failed = append(failed, err)
		}
		delete(t.ours, r.Peer)
	}
	for _, old := range t.ours {
		failed = append(failed, m.remove(old))
	}
	return errors.Join(failed...)
}

// install puts one route into the table, then removes the others to that peer.
func (m *Manager) install(t routeTable, r Route) error {
	for range maxTries {
		want := m.kernelRoute(r, t.freeMetric(r))
		old := t.ours[r.Peer]
		if i := slices.IndexFunc(old, func(o netlink.Route) bool { return sameRoute(o, want) }); i >= 0 {
			return m.remove(slices.Delete(slices.Clone(old), i, i+1))
		}
		inPlace := slices.IndexFunc(old, func(o netlink.Route) bool { return o.Priority == want.Priority })
		err := m.put(want, inPlace >= 0)
		if err == nil {
			left := old
			if inPlace >= 0 {
				left = slices.Delete(slices.Clone(old), inPlace, inPlace+1)
			}
			return errors.Join(m.remove(left), m.dropQueued(old))
		}
		if !errors.Is(err, unix.EEXIST) {
			return fmt.Errorf("route: to %s via %s on interface %d: %w", r.Peer, r.Via, r.Index, err)
		}
		if t, err = m.read(); err != nil { // a foreign route was added concurrently
			return err
		}
	}
	return fmt.Errorf("route: to %s: another program keeps changing the routes", r.Peer)
}

// put adds a route, or atomically replaces the one with the same destination and metric.
func (m *Manager) put(r netlink.Route, inPlace bool) error {
	if inPlace {
		return m.handle.RouteReplace(&r)
	}
	return m.handle.RouteAdd(&r)
}

func (m *Manager) remove(routes []netlink.Route) error {
	var failed []error
	for _, r := range routes {
		r.Flags = 0 // link status flags do not belong in a delete request
		if err := m.handle.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
			failed = append(failed, fmt.Errorf("route: delete the route to %s: %w", r.Dst, err))
		}
	}
	return errors.Join(failed...)
}

func (m *Manager) kernelRoute(r Route, metric int) netlink.Route {
	out := netlink.Route{
		Dst: hostNet(r.Peer), LinkIndex: r.Index, Src: m.cluster.AsSlice(), Protocol: Protocol, Priority: metric,
		Table: unix.RT_TABLE_MAIN, Type: unix.RTN_UNICAST, RtoMin: rtoMinMillis, RtoMinLock: true, MTU: r.MTU,
	}
	if r.Via.Is4() == r.Peer.Is4() {
		out.Gw = r.Via.AsSlice()
	} else {
		out.Via = &netlink.Via{AddrFamily: nl.FAMILY_V6, Addr: r.Via.AsSlice()}
	}
	if !r.Via.IsLinkLocalUnicast() || r.Via.Is4() {
		out.Flags = int(netlink.FLAG_ONLINK) // the subnets of the two nodes may differ
	}
	return out
}

// sameRoute reports whether the kernel's route is the wanted one.
func sameRoute(got, want netlink.Route) bool {
	return got.LinkIndex == want.LinkIndex && got.Priority == want.Priority && got.Gw.Equal(want.Gw) &&
		got.Src.Equal(want.Src) && sameVia(got.Via, want.Via) && got.RtoMin == want.RtoMin && len(got.MultiPath) == 0 &&
		got.MTU == want.MTU
}

func sameVia(a, b netlink.Destination) bool {
	if a == nil || b == nil {
		return a == nil && b == nil
	}
	return a.Equal(b)
}

// dropStaleRoutes removes routes of ours from an earlier process that had another address.
func (m *Manager) dropStaleRoutes() error {
	var old []netlink.Route
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		list, err := m.list(family)
		if err != nil && family == m.family() {
			return err
		}
		for _, r := range list {
			if r.Protocol == Protocol && !r.Src.Equal(m.cluster.AsSlice()) {
				old = append(old, r)
			}
		}
	}
	return m.remove(old)
}
