package netft

import (
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/netft/beat"
	"lunar/netft/detector"
	"lunar/netft/heartbeat"
	"lunar/netft/network"
)

// simulatedPeers run on one lab node. Each has its own address per network, sends beats and
// answers.
type simulatedPeers struct {
	t       *testing.T
	key     beat.Key
	members []*simulatedPeer
	ports   []*simulatedPort
	end     chan struct{}
	wg      sync.WaitGroup
	// interval is the time between two beats of a peer.
	interval time.Duration
	// stalls has the delays of beats and answers.
	stalls stallLog
}

type simulatedPeer struct {
	number uint16
	dead   atomic.Bool
}

type simulatedPort struct {
	crowd    *simulatedPeers
	of       *simulatedPeer
	conn     *net.UDPConn
	to       netip.AddrPort
	network  uint16
	mute     atomic.Bool // receives but sends nothing
	sequence uint64
}

const firstMember = 100

func simulatedAddress(i, k int) string { return fmt.Sprintf("10.%d.0.%d", k+1, firstMember+i) }

// newSimulatedPeers puts n peers on node 1; observed is node 2's. ids are the networks' numbers in
// heartbeats.
func newSimulatedPeers(t *testing.T, host *labNode, n int, ids []uint16, interval time.Duration) *simulatedPeers {
	t.Helper()
	c := &simulatedPeers{t: t, key: beat.NewKey(labKey), end: make(chan struct{}), interval: interval}
	for i := range n {
		m := &simulatedPeer{number: uint16(firstMember + i)}
		c.members = append(c.members, m)
		for k, id := range ids {
			p := &simulatedPort{crowd: c, of: m, network: id, to: netip.AddrPortFrom(netip.MustParseAddr(fmt.Sprintf("10.%d.0.2", k+1)), Port)}
			host.Must(func() (err error) {
				p.conn, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.ParseIP(simulatedAddress(i, k)), Port: Port})
				return err
			})
			c.ports = append(c.ports, p)
		}
	}
	for _, p := range c.ports {
		c.wg.Add(1)
		go p.answers()
	}
	c.wg.Add(1)
	go c.beats()
	t.Cleanup(func() {
		close(c.end)
		for _, p := range c.ports {
			_ = p.conn.Close()
		}
		c.wg.Wait()
	})
	return c
}

func (c *simulatedPeers) beats() {
	defer c.wg.Done()
	// A ticker would drop what is late, and stretch the interval of every peer.
	due := heartbeat.Now()
	for share := 0; ; share = (share + 1) % 8 {
		due += c.interval / 8
		c.stalls.pass(heartbeat.Now(), due)
		select {
		case <-c.end:
			return
		case <-time.After(due - heartbeat.Now()):
		}
		for i := share; i < len(c.ports); i += 8 {
			p := c.ports[i]
			p.sequence++
			p.send(&beat.Message{Kind: beat.Beat, Sequence: p.sequence, Sent: uint64(heartbeat.Now())})
		}
	}
}

func (p *simulatedPort) send(m *beat.Message) {
	if p.of.dead.Load() || p.mute.Load() {
		return
	}
	m.From, m.To, m.Network, m.Family, m.Incarnation = p.of.number, 2, p.network, beat.IPv4, 7
	var b [beat.Size]byte
	p.crowd.key.Seal(&b, m)
	_, _ = p.conn.WriteToUDPAddrPort(b[:], p.to)
}

func (p *simulatedPort) answers() {
	defer p.crowd.wg.Done()
	b := make([]byte, 200)
	for {
		n, err := p.conn.Read(b)
		if err != nil {
			return
		}
		var m beat.Message
		if p.crowd.key.Open(b[:n], &m) == nil && m.Kind == beat.Beat {
			p.send(&beat.Message{Kind: beat.Answer, Sequence: m.Sequence, Echo: m.Sent, Sent: uint64(heartbeat.Now())})
			p.crowd.stalls.add(time.Duration(m.Sent), heartbeat.Now())
		}
	}
}

// TestManyPeers watches 64 simulated peers over 3 networks. Some die and some lose two networks;
// only the dead must be declared lost, and in time. It logs the observer's CPU cost.
func TestManyPeers(t *testing.T) {
	n := 24
	if bars.Enforced() || rounds() > 1 {
		n = 64
	}
	forBothMethods(t, func(t *testing.T, o Options) {
		l := newLab(t, 2, 3)
		host, watcher := l.nodes[0], l.nodes[1]
		for k := range 3 {
			var addresses []string
			for i := range n {
				addresses = append(addresses, simulatedAddress(i, k)+"/24")
			}
			host.Address(iface(k), addresses...)
		}
		ob := startObserver(t, watcher, o.BPF)
		first := ob.request(nil)
		if o.BPF && first.Method != MethodKernel {
			t.Skip("this kernel does not send the heartbeats:", first.Method)
		}
		peers, ids := describePeers(n, first.Peer)
		c := newSimulatedPeers(t, host, n, ids, o.Profile.Interval)
		ob.request(peers)
		eventually.True(t, "all paths up", func() bool { return ob.request(nil).Up == 3*n })
		before, start := ob.request(nil), time.Now()
		time.Sleep(time.Duration(rounds()) * time.Second)
		after := ob.request(nil)
		suspicions := after.Suspicions[len(before.Suspicions):]
		t.Logf("%d peers × 3 networks, %v: %.2f %% of a CPU, %d suspicions", n, o.Profile.Interval,
			100*float64(after.CPU-before.CPU)/float64(time.Since(start)), len(suspicions))
		died := map[uint16]time.Duration{}
		for i, m := range c.members {
			switch i % 4 {
			case 0:
				died[m.number] = heartbeat.Now()
				m.dead.Store(true)
			case 1:
				c.ports[3*i].mute.Store(true)
				c.ports[3*i+1].mute.Store(true)
			}
		}
		c.verdictsInTime(t, ob, died, o.Profile)
		// A late answer is logged only when it is sent, so the verdicts are checked last.
		last := ob.request(nil)
		evidence := stallEvidence{profile: o.Profile, sender: c.stalls.all(), observer: last.Stalls}
		for _, s := range suspicions {
			evidence.reject(t, s)
		}
		for _, s := range last.Suspicions {
			if _, dead := died[s.Peer]; !dead && s.Kind == detector.NodeLost {
				evidence.reject(t, s)
			}
		}
	})
}

func (c *simulatedPeers) verdictsInTime(
	t *testing.T, ob *observerProcess, died map[uint16]time.Duration, p detector.Profile,
) {
	t.Helper()
	var last observerReport
	eventually.True(t, "the dead are lost", func() bool {
		last = ob.request(nil)
		for number, when := range died {
			if last.Lost[number] < when {
				return false
			}
		}
		return true
	})
	time.Sleep(p.Period)
	last = ob.request(nil)
	longest := time.Duration(0)
	for number, when := range died {
		longest = max(longest, last.Lost[number]-when)
	}
	t.Logf("%d nodes lost, the last after %v; threshold %v", len(last.Lost), longest, p.Threshold())
	bars.Promise(t, "the last verdict", longest, p.Threshold()+p.Period+5*time.Second)
}

// describePeers returns the peers for node 2's SetPeers, and the networks' numbers in heartbeats.
func describePeers(n int, watcher Peer) ([]Peer, []uint16) {
	var peers []Peer
	nodes := []network.Node{{Number: 2, Name: watcher.Name, Interfaces: watcher.Interfaces}}
	for i := range n {
		p := Peer{Name: fmt.Sprintf("sim%d", i), Number: uint16(firstMember + i), Cluster: clusterAddress(uint16(firstMember + i))}
		for k := range 3 {
			p.Interfaces = append(p.Interfaces, network.Interface{
				Index: k + 1, Name: iface(k), MTU: 1500, Up: true, Carrier: true,
				Addresses: []netip.Prefix{netip.MustParsePrefix(simulatedAddress(i, k) + "/24")},
			})
		}
		peers = append(peers, p)
		nodes = append(nodes, network.Node{Number: p.Number, Name: p.Name, Interfaces: p.Interfaces})
	}
	p := makePlan(2, network.Group(nodes, nil).Networks, peers)
	ids := make([]uint16, 3)
	for k := range ids {
		for _, t := range p.targets {
			if t.Remote.String() == simulatedAddress(0, k) {
				ids[k] = t.Network
			}
		}
	}
	return peers, ids
}
