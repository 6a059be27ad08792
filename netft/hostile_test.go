package netft

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/netft/detector"
	"lunar/netft/heartbeat"
)

// packetInjector runs in the switch. It captures node 2's frames on netA and sends frames to node
// 1.
type packetInjector struct {
	t       *testing.T
	in, out int // packet sockets on the ports of node 2 and of node 1
	done    chan struct{}
	wg      sync.WaitGroup
	stalls  *stallLog

	mu       sync.Mutex // guards all below
	treat    func(frame []byte)
	recorded [][]byte
	paused   map[detector.Family][]byte // beats that wait for the next one
}

// lookInterval is how long the injector waits for a frame.
const lookInterval = 50 * time.Millisecond

func newPacketInjector(t *testing.T, l *networkLab) *packetInjector {
	t.Helper()
	x := &packetInjector{t: t, done: make(chan struct{}), stalls: &l.forwarder, paused: map[detector.Family][]byte{}}
	x.in, x.out = x.tap(l, port(2, 0)), x.tap(l, port(1, 0))
	if err := unix.SetsockoptTimeval(x.in, unix.SOL_SOCKET, unix.SO_RCVTIMEO, new(unix.NsecToTimeval(int64(lookInterval)))); err != nil {
		t.Fatal(err)
	}
	x.wg.Add(1)
	go x.run()
	t.Cleanup(func() {
		close(x.done)
		x.wg.Wait()
		_, _ = unix.Close(x.in), unix.Close(x.out)
	})
	return x
}

func (x *packetInjector) tap(l *networkLab, name string) (fd int) {
	x.t.Helper()
	index := l.hub.Link(name)
	l.hub.Must(func() (err error) {
		const all = unix.ETH_P_ALL<<8 | unix.ETH_P_ALL>>8
		if fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, all); err != nil {
			return err
		}
		return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: all, Ifindex: index})
	})
	return fd
}

func (x *packetInjector) run() {
	defer x.wg.Done()
	b := make([]byte, 2048)
	for {
		select {
		case <-x.done:
			return
		default:
		}
		now := heartbeat.Now()
		x.stalls.pass(now, now+lookInterval)
		n, from, err := unix.Recvfrom(x.in, b, 0)
		link, ok := from.(*unix.SockaddrLinklayer)
		if err != nil || !ok || link.Pkttype == unix.PACKET_OUTGOING {
			continue
		}
		x.handleFrame(bytes.Clone(b[:n]))
	}
}

// handleFrame processes a captured frame if it is a heartbeat.
func (x *packetInjector) handleFrame(frame []byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !bytes.Contains(frame, []byte("LNHB")) {
		return
	}
	x.recorded = append(x.recorded, frame)
	if x.treat != nil {
		x.treat(frame)
	}
}

func (x *packetInjector) set(treat func(frame []byte)) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.treat = treat
}

func (x *packetInjector) send(frame []byte) {
	setChecksum(frame)
	_, _ = unix.Write(x.out, frame)
}

// family returns the frame's IP family and the offset of its UDP header.
func family(frame []byte) (f detector.Family, udp int) {
	if frame[12] == 8 {
		return detector.IPv4, 14 + 20
	}
	return detector.IPv6, 14 + 40
}

// setChecksum fills in the UDP checksum, which a virtual interface leaves to offloading.
func setChecksum(frame []byte) {
	f, udp := family(frame)
	b := frame[udp:]
	b[6], b[7] = 0, 0
	if f == detector.IPv4 {
		return // none
	}
	total := uint32(len(b)) + unix.IPPROTO_UDP
	for _, part := range [][]byte{frame[udp-32 : udp], b} {
		for i := 0; i+1 < len(part); i += 2 {
			total += uint32(part[i])<<8 | uint32(part[i+1])
		}
	}
	for total>>16 != 0 {
		total = total>>16 + total&0xffff
	}
	binary.BigEndian.PutUint16(b[6:], ^uint16(total))
}

// isBeat reports whether the frame is a beat rather than an answer.
func isBeat(frame []byte) bool {
	_, udp := family(frame)
	return frame[udp+8+5] == 1
}

// forge changes the heartbeat's sequence.
func forge(frame []byte) []byte {
	b := bytes.Clone(frame)
	at := bytes.Index(b, []byte("LNHB")) + 32 // the sequence
	b[at]++
	return b
}

func (x *packetInjector) replayAll() {
	x.mu.Lock()
	frames := x.recorded
	x.mu.Unlock()
	for _, f := range frames {
		x.send(f)
	}
}

// totals adds what node 1 counted on its paths to node 2.
func totals(n *labNode) (s PathStats) {
	for _, p := range n.fabric.Paths() {
		s.Duplicates += p.Duplicates
		s.Reordered += p.Reordered
		s.Replayed += p.Replayed
		s.Unsolicited += p.Unsolicited
	}
	return s
}

// TestHostileNetwork sends duplicated, reordered, forged and replayed heartbeats. They must cause
// no verdict, and a dead node must be declared lost in time despite the replays.
func TestHostileNetwork(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		l := newLab(t, 2, 1)
		a, b := l.nodes[0], l.nodes[1]
		l.start(o)
		l.awaitHealthy(1)
		a.clearVerdicts()
		x := newPacketInjector(t, l)
		x.set(func(frame []byte) { x.send(frame); x.send(forge(frame)) })
		eventually.True(t, "copies and forged ones counted", func() bool {
			return totals(a).Duplicates > 10 && a.fabric.Counters().Forged > 10
		})
		// From now on only the injector delivers frames, each pair of beats in reverse order.
		x.set(func(frame []byte) {
			f, _ := family(frame)
			switch held := x.paused[f]; {
			case !isBeat(frame):
				x.send(frame)
			case held == nil:
				x.paused[f] = frame
			default:
				x.send(frame)
				x.send(held)
				x.paused[f] = nil
			}
		})
		l.dropInbound(a, 0, true)
		eventually.True(t, "reordered ones counted", func() bool { return totals(a).Reordered > 3 })
		l.dropInbound(a, 0, false)
		x.set(nil)
		if got := a.count(detector.NodeRestarted); got != 0 {
			t.Errorf("%d restarts of a node that goes on", got)
		}
		l.awaitHealthy(1)
		l.expectNoSuspicion()
		a.clearVerdicts()
		before := totals(a)
		b.stop()
		died := time.Now()
		eventually.True(t, "node lost", func() bool { x.replayAll(); return a.count(detector.NodeLost) == 1 })
		took, limit := time.Since(died), o.Profile.Threshold()+o.Profile.Period
		t.Logf("lost after %v, threshold %v", took, o.Profile.Threshold())
		bars.Promise(t, "the verdict", took, limit+5*time.Second)
		x.replayAll()
		eventually.True(t, "recordings counted", func() bool {
			now := totals(a)
			return now.Duplicates+now.Replayed+now.Unsolicited > before.Duplicates+before.Replayed+before.Unsolicited+10
		})
		if a.count(detector.NodeAlive) != 0 {
			t.Error("recordings brought the dead node back")
		}
	})
}

// TestFlapping plugs a network in and out: traffic stays on the other one until it has been calm
// for a while.
func TestFlapping(t *testing.T) {
	l := newLab(t, 3, 2)
	a := l.nodes[0]
	l.start(Options{Profile: detector.Fast(), BPF: true})
	l.awaitHealthy(2)
	eventually.True(t, "routes over netA", func() bool { return a.via(2) == "netA" && a.via(3) == "netA" })
	s := newStream(t, a, l.nodes[1])
	s.awaitTraffic()
	s.progress()
	moves, last := 0, "netA"
	detour := false // of the traffic to the third node
	var longestRound time.Duration
	for range 5 {
		began := time.Now()
		for _, cut := range []bool{true, false} {
			l.dropInbound(l.nodes[1], 0, cut)
			for end := time.Now().Add(300 * time.Millisecond); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
				if via := a.via(2); via != last {
					moves, last = moves+1, via
				}
			}
		}
		detour = detour || a.via(3) != "netA"
		longestRound = max(longestRound, time.Since(began))
	}
	_, stall := s.progress()
	t.Logf("5 cuts of 300 ms: %d moves of the route, the connection waited %v at most", moves, stall)
	eventually.True(t, "back on netA", func() bool { return a.via(2) == "netA" })
	l.expectNoSuspicion()
	if detour && !a.suspectedInStall(3, 0) {
		t.Error("traffic to the third node has left netA")
	}
	// There are 10 moves if each cut moves the route both ways. After the fourth cut, it may return only if netB
	// fails too, or if the test itself pauses for the hold-down time of 8 periods.
	if moves > 8 && !a.suspectedInStall(2, 1) && longestRound < 8*a.profile.Period {
		t.Errorf("the route moved %d times", moves)
	}
}

// suspectedInStall reports whether a stall has made the node suspect its path to a peer over network i.
// Such a verdict misses a bar.
func (n *labNode) suspectedInStall(peer uint16, i int) bool {
	n.lab.t.Helper()
	name := ""
	for _, p := range n.fabric.Paths() {
		if p.Remote.String() == fmt.Sprintf("10.%d.0.%d", i+1, peer) {
			name = p.Network
		}
	}
	for _, s := range n.suspicions() {
		if s.Peer == peer && s.Network == name && n.evidence(peer).explains(s) {
			n.evidence(peer).reject(n.lab.t, s)
			return true
		}
	}
	return false
}
