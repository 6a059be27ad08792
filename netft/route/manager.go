package route

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"lunar/internal/clock"
	"lunar/netft/internal/netns"
	"lunar/netft/network"
)

// Protocol is the number by which our routes are known (RTA protocol): free in iproute2's rt_protos
// and in linux/rtnetlink.h, where 4 to 18, 42, 84, 99 and 186 to 198 are taken.
const Protocol = 76

const (
	requestTimeout = 5 * time.Second
	// repairInterval is the minimum time between two repairs, which limits the cost of a conflict
	// with another program.
	repairInterval = 100 * time.Millisecond
	// reopenAfter is the wait after the kernel's messages stopped.
	reopenAfter = time.Second
)

// ErrClosed means that the Manager was closed.
var ErrClosed = errors.New("route: closed")

// Route is a host route to one peer.
type Route struct {
	Peer   netip.Addr // its cluster address, of the family of our own
	Via    netip.Addr // its address on the network
	Index  int        // of our interface on the network
	Metric uint32     // of the network; at least 1
	MTU    int        // bytes; 0 is that of the interface
}

// Manager maintains the cluster address and the routes. It is safe for concurrent use.
type Manager struct {
	cluster netip.Addr
	log     *slog.Logger
	ns      *netns.Namespace
	cancel  context.CancelFunc
	done    chan struct{}

	mu         sync.Mutex // guards all below, and changes of the kernel's state
	handle     *netlink.Handle
	wanted     []Route
	configured bool // Set was called, so routes that are not wanted may be removed
	filters    savedFilters
	closed     bool
}

// Start gives this node its cluster address in the network namespace of the calling thread. It
// reuses the interface and routes of an earlier process.
func Start(cluster netip.Addr, log *slog.Logger) (*Manager, error) {
	if !cluster.IsValid() || cluster.IsUnspecified() || cluster.IsMulticast() {
		return nil, fmt.Errorf("route: %s is not a valid cluster address", cluster)
	}
	ns, err := netns.Current()
	if err != nil {
		return nil, fmt.Errorf("route: %w", err)
	}
	h, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		_ = ns.Close()
		return nil, fmt.Errorf("route: open netlink: %w", err)
	}
	m := &Manager{cluster: cluster, log: log, ns: ns, handle: h, done: make(chan struct{}), filters: savedFilters{}}
	ctx, cancel := context.WithCancel(context.Background())
	m.cancel = cancel
	if err := errors.Join(h.SetSocketTimeout(requestTimeout), m.setUp()); err != nil {
		cancel()
		m.closeHandles()
		return nil, err
	}
	go m.run(ctx)
	return m, nil
}

// setUp creates the address and removes our routes that have another source address.
func (m *Manager) setUp() error {
	if err := m.ensureAddress(); err != nil {
		return err
	}
	return m.dropStaleRoutes()
}

// Set replaces our routes, one per peer. interfaces names all interfaces on which peers may send to
// this node. A route that the kernel refuses is reported in the error and retried when a link
// changes; the others take effect.
func (m *Manager) Set(routes []Route, interfaces []string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return ErrClosed
	}
	var bad []error
	m.wanted, m.configured = nil, true
	for _, r := range routes {
		if err := m.check(r); err != nil {
			bad = append(bad, err)
			continue
		}
		m.wanted = append(m.wanted, r)
	}
	return errors.Join(append(bad, m.ensureAddress(), m.loosenFilters(interfaces), m.reconcile())...)
}

func (m *Manager) check(r Route) error {
	switch {
	case r.Peer.Is4() != m.cluster.Is4() || !r.Peer.IsValid():
		return fmt.Errorf("route: the peer's cluster address %s is not in the address family of %s", r.Peer, m.cluster)
	case r.Peer == m.cluster:
		return fmt.Errorf("route: the peer's cluster address %s is our own", r.Peer)
	case !r.Via.IsValid() || r.Via.Is4() && r.Peer.Is6():
		return fmt.Errorf("route: %s cannot be reached by %s", r.Peer, r.Via)
	case r.Metric < network.MinMetric || r.Index <= 0:
		return fmt.Errorf("route: to %s: metric %d, interface %d", r.Peer, r.Metric, r.Index)
	case slices.ContainsFunc(m.wanted, func(o Route) bool { return o.Peer == r.Peer }):
		return fmt.Errorf("route: two routes to %s", r.Peer)
	}
	return nil
}

// Close stops the Manager and removes the routes and the address.
func (m *Manager) Close() error {
	m.mu.Lock()
	if m.closed {
		m.mu.Unlock()
		return nil
	}
	m.closed = true
	m.cancel()
	m.mu.Unlock()
	<-m.done
	m.mu.Lock()
	defer m.mu.Unlock()
	m.wanted, m.configured = nil, true
	err := errors.Join(m.reconcile(), m.dropAddress(), m.restoreFilters())
	m.closeHandles()
	return err
}

func (m *Manager) closeHandles() {
	m.handle.Close()
	_ = m.ns.Close()
}

// run restores the address and routes when other programs remove them, until ctx ends.
func (m *Manager) run(ctx context.Context) {
	defer close(m.done)
	if err := m.ns.Enter(); err != nil {
		m.log.Error("cannot monitor the routes to peers", "error", err)
		return
	}
	for ctx.Err() == nil {
		wait := repairInterval
		// The kernel reports an overrun only once and keeps dropping messages until the socket is
		// empty.
		if err := m.watch(ctx); !errors.Is(err, unix.ENOBUFS) && ctx.Err() == nil {
			m.log.Warn("netlink notifications for routes stopped; resubscribing", "error", err)
			wait = reopenAfter
		}
		_ = clock.Sleep(ctx, wait)
	}
}

// watch repairs at once, and after each message that concerns us, until an error.
func (m *Manager) watch(ctx context.Context) error {
	socket, err := nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR, unix.RTNLGRP_IPV6_IFADDR,
		unix.RTNLGRP_IPV4_ROUTE, unix.RTNLGRP_IPV6_ROUTE, unix.RTNLGRP_IPV6_NETCONF)
	if err != nil {
		return fmt.Errorf("route: subscribe to changes: %w", err)
	}
	stop := context.AfterFunc(ctx, socket.Close)
	defer func() {
		if stop() {
			socket.Close()
		}
	}()
	m.repair() // covers changes from before the subscription
	for {
		messages, _, err := socket.Receive()
		if err != nil {
			return fmt.Errorf("route: receive: %w", err)
		}
		if !slices.ContainsFunc(messages, needsRepair) {
			continue
		}
		m.repair()
		_ = clock.Sleep(ctx, repairInterval)
	}
}

// needsRepair reports whether a message may mean that our address or a route was removed or can be
// restored.
func needsRepair(m syscall.NetlinkMessage) bool {
	switch m.Header.Type {
	case unix.RTM_NEWLINK, unix.RTM_DELLINK, unix.RTM_DELADDR, unix.RTM_NEWNETCONF:
		return true
	case unix.RTM_DELROUTE:
		return len(m.Data) >= unix.SizeofRtMsg && nl.DeserializeRtMsg(m.Data).Protocol == Protocol
	}
	return false
}

func (m *Manager) repair() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return
	}
	err := m.ensureAddress()
	if err == nil && m.configured {
		err = m.reconcile()
	}
	if err != nil {
		m.log.Warn("cannot restore a route to a peer", "error", err)
	}
}
