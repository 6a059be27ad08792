package heartbeat

import (
	"io"
	"log/slog"
	"net/netip"
	"testing"
	"time"

	kernel "lunar/bpf/heartbeat"
	"lunar/netft/beat"
	"lunar/netft/detector"
	"lunar/netft/pathmtu"
)

// TestCutProbe replays a notice and a probe, truncated to a heartbeat's length. If one were
// accepted as a beat, its high sequence number would make all later beats look replayed.
func TestCutProbe(t *testing.T) {
	at := detector.Path{Peer: 1, Network: 7, Family: detector.IPv4}
	h := &Service{
		o:   Options{Number: 2, Incarnation: 9, Log: slog.New(slog.NewTextHandler(io.Discard, nil)), Interval: time.Second},
		key: beat.NewKey([beat.KeySize]byte{1}), probeKey: probeKey([beat.KeySize]byte{1}),
		byPath: map[detector.Path]*pathState{at: {stamp: kernel.Stamp{Path: kernelPath(at)}}},
	}
	s := &udpSocket{socketKey: socketKey{1, detector.IPv4}, network: 7, fd: -1}
	m := beat.Message{Kind: beat.Beat, From: 1, To: 2, Network: 7, Family: beat.IPv4, Incarnation: 5, Sequence: 1 << 40, Echo: 9}
	from := netip.MustParseAddr("10.0.0.1")
	h.handleDatagram(s, h.sealProbe(&m, noticeSize)[:beat.Size], from, Now())
	if got := h.byPath[at].stamp; got.Sequence != 0 || got.Beats != 0 || h.counters.Foreign != 1 {
		t.Fatalf("a notice without its last byte: sequence %d, %d beats, %+v", got.Sequence, got.Beats, h.counters)
	}
	var b [beat.Size]byte
	m.Sequence = 1
	h.key.Seal(&b, &m)
	h.handleDatagram(s, append(b[:], 0), from, Now())
	if h.counters.Foreign != 2 {
		t.Fatalf("a heartbeat with a byte more: %+v", h.counters)
	}
	h.handleDatagram(s, b[:], from, Now())
	if got := h.byPath[at].stamp; got.Sequence != 1 || got.Beats != 1 {
		t.Fatalf("the true one: sequence %d, %d beats", got.Sequence, got.Beats)
	}
}

// FuzzProbe hands signed messages of any content and length to a service with one probed path. Only
// the true answer may prove that the path carries full-size packets, or locate the peer.
func FuzzProbe(f *testing.F) {
	const size, incarnation = 1500, 9
	at := detector.Path{Peer: 1, Network: 7, Family: detector.IPv4}
	sent := pathmtu.New(size, time.Second, time.Hour).Next(time.Hour, nil)[0]
	f.Add(uint8(beat.Answer), at.Peer, at.Network, sent.ID, uint64(incarnation), uint16(size-ip4Headers))
	f.Add(uint8(beat.Answer), at.Peer, at.Network, sent.ID, uint64(incarnation-1), uint16(size-ip4Headers))
	f.Add(uint8(beat.Beat), at.Peer, uint16(0), sent.ID, uint64(0), uint16(querySize))
	f.Add(uint8(beat.Answer), at.Peer, uint16(0), uint64(1), uint64(incarnation), uint16(querySize))
	f.Add(uint8(beat.Answer), at.Peer, uint16(0), uint64(1), uint64(incarnation-1), uint16(querySize))
	f.Fuzz(func(t *testing.T, kind uint8, from, network uint16, id, echo uint64, length uint16) {
		p := &pathState{prober: pathmtu.New(size, time.Second, time.Hour)}
		p.prober.Next(time.Hour, nil)
		h := &Service{
			o: Options{Number: 2, Incarnation: incarnation, Changed: func() {}}, probeKey: probeKey([beat.KeySize]byte{1}),
			byPath: map[detector.Path]*pathState{at: p}, notices: map[uint16]uint64{},
		}
		h.finder.Want(0, []uint16{at.Peer})
		queries, _ := h.finder.Next(time.Hour)
		m := beat.Message{
			Kind: beat.Kind(kind), From: from, To: 2, Network: network, Family: beat.IPv4, Incarnation: 5, Sequence: id, Echo: echo,
		}
		setSource(&m, netip.MustParseAddr("192.0.2.1"))
		s := &udpSocket{socketKey: socketKey{1, detector.IPv4}, network: at.Network, fd: -1}
		h.handleDatagram(s, h.sealProbe(&m, max(int(length), beat.Size+1)), netip.MustParseAddr("192.0.2.1"), Now())
		genuine := m.Kind == beat.Answer && from == at.Peer && network == at.Network && id == sent.ID &&
			echo == incarnation && length == size-ip4Headers
		if got := h.PathMTU(at); (got.State == pathmtu.Passes) != genuine {
			t.Fatalf("%+v after %+v of %d bytes", got, m, length)
		}
		genuine = m.Kind == beat.Answer && from == at.Peer && network == 0 && id == queries[0].ID &&
			echo == incarnation && length == querySize
		if _, found := h.Located(at.Peer); found != genuine {
			t.Fatalf("located: %t after %+v of %d bytes", found, m, length)
		}
	})
}
