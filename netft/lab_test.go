package netft

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"lunar/internal/eventually"
	"lunar/netft/detector"
	"lunar/netft/internal/netnstest"
	"lunar/netft/network"
)

func TestMain(m *testing.M) {
	if mode := os.Getenv(helperMode); mode != "" {
		os.Exit(helperMain(mode))
	}
	goleak.VerifyTestMain(m)
}

// networkLab has nodes in separate network namespaces, connected by bridges in another one.
type networkLab struct {
	t     *testing.T
	nodes []*labNode
	hub   *netnstest.Namespace
	// forwarder has the stalls of a test that forwards heartbeats itself.
	forwarder stallLog
}

type labNode struct {
	*netnstest.Namespace
	lab     *networkLab
	number  uint16
	fabric  *Fabric
	profile detector.Profile
	stalls  stallLog // of the heartbeat thread and the kernel
	// published are the interfaces that the other nodes know.
	published []network.Interface

	mu       sync.Mutex // guards verdicts
	verdicts []Verdict
}

var labKey = [16]byte{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16}

// newLab has nodes 1 to n, each with the interfaces netA, netB and so on, 10.N.0.number/24.
func newLab(t *testing.T, n, networks int) *networkLab {
	t.Helper()
	l := &networkLab{t: t, hub: netnstest.New(t)}
	for i := range networks {
		l.hub.Must(func() error {
			attrs := netlink.NewLinkAttrs()
			attrs.Name = bridge(i)
			if err := netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs}); err != nil {
				return err
			}
			return netlink.LinkSetUp(&netlink.Device{LinkAttrs: attrs})
		})
	}
	for i := range n {
		node := &labNode{Namespace: netnstest.New(t), lab: l, number: uint16(i + 1)}
		l.nodes = append(l.nodes, node)
		for k := range networks {
			l.plug(node, k)
			node.Address(iface(k), fmt.Sprintf("10.%d.0.%d/24", k+1, node.number))
		}
	}
	return l
}

func bridge(i int) string { return fmt.Sprintf("bridge%d", i) }

func iface(i int) string { return "net" + string(rune('A'+i)) }

// port returns a node's end of a network in the hub.
func port(number uint16, i int) string { return fmt.Sprintf("p%d-%d", number, i) }

func (l *networkLab) plug(n *labNode, i int) {
	netnstest.Cable(l.hub, port(n.number, i), n.Namespace, iface(i))
	l.hub.Must(func() error {
		p, err := netlink.LinkByName(port(n.number, i))
		if err != nil {
			return err
		}
		b, err := netlink.LinkByName(bridge(i))
		if err != nil {
			return err
		}
		return netlink.LinkSetMaster(p, b)
	})
}

func clusterAddress(number uint16) netip.Addr { return network.ClusterAddress("lab", number) }

// start starts all nodes and gives each its peers.
func (l *networkLab) start(o Options) {
	l.t.Helper()
	for _, n := range l.nodes {
		n.start(o)
	}
	l.introduce()
}

func (n *labNode) options(o Options) Options {
	o.Name, o.Number, o.Cluster = fmt.Sprintf("node%d", n.number), n.number, clusterAddress(n.number)
	o.Key, o.Incarnation = labKey, uint64(time.Now().UnixNano())
	o.Log = slog.New(slog.NewTextHandler(io.Discard, nil))
	if os.Getenv("LUNAR_NETFT_LOG") != "" {
		o.Log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("on", o.Name)
	}
	profile := o.Profile.WithDefaults()
	n.profile = profile
	o.onTick = func(t detector.Tick) {
		n.stalls.pass(t.Now, t.Now+profile.Tick())
		n.stalls.add(t.Blind.From, t.Blind.To)
	}
	o.Verdict = func(v Verdict) {
		n.mu.Lock()
		defer n.mu.Unlock()
		n.verdicts = append(n.verdicts, v)
	}
	return o
}

func (n *labNode) start(o Options) {
	n.lab.t.Helper()
	n.Must(func() (err error) {
		n.fabric, err = Start(context.Background(), n.options(o))
		return err
	})
	n.lab.t.Cleanup(n.stop)
	if o.BPF && n.fabric.Method() != MethodKernel {
		n.lab.t.Skipf("this kernel does not send the heartbeats: %s", n.fabric.Method())
	}
}

// stop may be called twice.
func (n *labNode) stop() {
	if err := n.fabric.Close(); err != nil {
		n.lab.t.Error(err)
	}
}

func (n *labNode) peer() Peer {
	return Peer{Name: fmt.Sprintf("node%d", n.number), Number: n.number, Cluster: clusterAddress(n.number), Interfaces: n.fabric.Interfaces()}
}

// publish distributes changed interfaces to the other nodes, as the cluster's database does.
func (l *networkLab) publish() {
	for _, n := range l.nodes {
		if !slices.EqualFunc(n.published, n.fabric.Interfaces(), network.Interface.Equal) {
			l.introduce()
			return
		}
	}
}

// introduce gives each node its peers.
func (l *networkLab) introduce() {
	l.t.Helper()
	for _, n := range l.nodes {
		n.published = n.fabric.Interfaces()
	}
	for _, n := range l.nodes {
		var peers []Peer
		for _, o := range l.nodes {
			if o != n {
				peers = append(peers, o.peer())
			}
		}
		if err := n.fabric.SetPeers(peers); err != nil {
			l.t.Fatal(err)
		}
	}
}

// timeUntil waits for a condition, and returns how long that took.
func timeUntil(t *testing.T, what string, holds func() bool) time.Duration {
	t.Helper()
	began := time.Now()
	eventually.True(t, what, holds)
	return time.Since(began)
}

// awaitHealthy waits until all paths are up, of all nodes.
func (l *networkLab) awaitHealthy(networks int) {
	l.t.Helper()
	eventually.True(l.t, "all paths up", func() bool {
		l.publish()
		for _, n := range l.nodes {
			if !n.allUp(2 * networks * (len(l.nodes) - 1)) {
				return false
			}
		}
		return true
	})
}

func (n *labNode) allUp(want int) bool {
	paths := n.fabric.Paths()
	up := 0
	for _, p := range paths {
		if p.State == detector.Up && p.Health == detector.Healthy {
			up++
		}
	}
	return up == want && len(paths) == want
}

// count returns how many verdicts of these kinds there were.
func (n *labNode) count(kinds ...detector.Kind) (count int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, v := range n.verdicts {
		for _, k := range kinds {
			if v.Kind == k {
				count++
			}
		}
	}
	return count
}

// expectNoSuspicion rejects all verdicts against nodes and daemons.
func (l *networkLab) expectNoSuspicion() {
	l.t.Helper()
	for _, n := range l.nodes {
		for _, s := range n.suspicions() {
			if !s.onPath() {
				n.evidence(s.Peer).reject(l.t, s)
			}
		}
	}
}

// evidence returns the stalls that bear on the node's verdicts against a peer in this process.
func (n *labNode) evidence(peer uint16) stallEvidence {
	sender := slices.Concat(n.lab.nodes[peer-1].stalls.all(), n.lab.forwarder.all())
	return stallEvidence{profile: n.profile, sender: sender, observer: n.stalls.all()}
}

func (n *labNode) clearVerdicts() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.verdicts = nil
}

// via returns the interface by which the kernel would send to a node's cluster address.
func (n *labNode) via(to uint16) (name string) {
	_ = n.Do(func() error {
		routes, err := netlink.RouteGet(net.IP(clusterAddress(to).AsSlice()))
		if err != nil || len(routes) == 0 {
			return err
		}
		l, err := netlink.LinkByIndex(routes[0].LinkIndex)
		if err == nil {
			name = l.Attrs().Name
		}
		return err
	})
	return name
}

// dropInbound makes the switch silently drop frames to a node on one network, by a wrong forwarding
// entry. The node's own frames pass.
func (l *networkLab) dropInbound(n *labNode, i int, on bool) {
	l.t.Helper()
	var mac net.HardwareAddr
	n.Must(func() error {
		own, err := netlink.LinkByName(iface(i))
		if err == nil {
			mac = own.Attrs().HardwareAddr
		}
		return err
	})
	other := l.nodes[0]
	if other == n {
		other = l.nodes[1]
	}
	l.hub.Must(func() error {
		p, err := netlink.LinkByName(port(other.number, i))
		if err != nil {
			return err
		}
		entry := &netlink.Neigh{
			LinkIndex: p.Attrs().Index, Family: unix.AF_BRIDGE, State: netlink.NUD_NOARP,
			Flags: netlink.NTF_MASTER | ntfSticky, HardwareAddr: mac,
		}
		if !on {
			return netlink.NeighDel(entry)
		}
		return netlink.NeighSet(entry)
	})
}

// echoStream is a TCP connection between two cluster addresses that echoes a byte continuously.
type echoStream struct {
	t        *testing.T
	conn     net.Conn
	listener net.Listener
	wg       sync.WaitGroup

	mu      sync.Mutex // guards all below
	longest time.Duration
	rounds  int
	err     error
	closing bool
}

func newStream(t *testing.T, from, to *labNode) *echoStream {
	t.Helper()
	s := &echoStream{t: t}
	address := netip.AddrPortFrom(clusterAddress(to.number), 9000).String()
	to.Must(func() (err error) { s.listener, err = net.Listen("tcp", address); return err })
	s.wg.Add(1)
	go func() {
		defer s.wg.Done()
		c, err := s.listener.Accept()
		if err == nil {
			_, _ = io.Copy(c, c)
			_ = c.Close()
		}
	}()
	from.Must(func() (err error) { s.conn, err = net.DialTimeout("tcp", address, eventually.Limit); return err })
	s.wg.Add(1)
	go s.run()
	t.Cleanup(s.stop)
	return s
}

func (s *echoStream) run() {
	defer s.wg.Done()
	b := []byte{0}
	for last := time.Now(); ; last = time.Now() {
		_, err := s.conn.Write(b)
		if err == nil {
			_, err = io.ReadFull(s.conn, b)
		}
		s.mu.Lock()
		s.rounds++
		s.longest = max(s.longest, time.Since(last))
		if err != nil && !s.closing {
			s.err = err
		}
		s.mu.Unlock()
		if err != nil {
			return
		}
		time.Sleep(time.Millisecond)
	}
}

// progress returns the number of round trips, and the longest wait since the last call.
func (s *echoStream) progress() (rounds int, longest time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		s.t.Errorf("the connection broke: %v", s.err)
	}
	rounds, longest = s.rounds, s.longest
	s.longest = 0
	return rounds, longest
}

// awaitTraffic waits until round trips succeed.
func (s *echoStream) awaitTraffic() {
	s.t.Helper()
	s.mu.Lock()
	before := s.rounds
	s.mu.Unlock()
	eventually.True(s.t, "bytes over the connection", func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return s.rounds > before+5 || s.err != nil
	})
}

func (s *echoStream) stop() {
	s.mu.Lock()
	s.closing = true
	s.mu.Unlock()
	_ = s.conn.Close()
	_ = s.listener.Close()
	s.wg.Wait()
}

func cpuTime() time.Duration {
	var u unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// ntfSticky is NTF_STICKY of linux/neighbour.h, which keeps a bridge from relearning an entry.
const ntfSticky = 0x40

// MTU sets the MTU of an interface.
func (n *labNode) MTU(name string, mtu int) {
	n.Must(func() error {
		return netlink.LinkSetMTU(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: name}}, mtu)
	})
}
