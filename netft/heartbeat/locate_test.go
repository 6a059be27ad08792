package heartbeat

import (
	"net/netip"
	"testing"
	"time"

	"lunar/netft/beat"
	"lunar/netft/detector"
	"lunar/netft/internal/netnstest"
)

func TestAnswerLocatesOnlyItsSignedSource(t *testing.T) {
	for family, addresses := range map[detector.Family][2]string{
		detector.IPv4: {"192.0.2.1", "192.0.2.66"}, detector.IPv6: {"fe80::1", "fe80::66"},
	} {
		peer, other := netip.MustParseAddr(addresses[0]), netip.MustParseAddr(addresses[1])
		h := &Service{o: Options{Number: 2, Incarnation: 9, Changed: func() {}}}
		h.probeKey = probeKey([beat.KeySize]byte{1})
		h.finder.Want(0, []uint16{1})
		queries, _ := h.finder.Next(time.Hour)
		m := beat.Message{
			Kind: beat.Answer, From: 1, To: 2, Family: beat.Family(family),
			Incarnation: 5, Sequence: queries[0].ID, Echo: 9,
		}
		setSource(&m, peer)
		s := &udpSocket{socketKey: socketKey{1, family}, fd: -1}
		h.handleDatagram(s, h.sealProbe(&m, querySize), other, Now())
		if at, found := h.Located(1); found || h.counters.Misplaced != 1 {
			t.Errorf("a copy from %s: located at %+v, %+v", other, at, h.counters)
		}
		h.handleDatagram(s, h.sealProbe(&m, querySize), peer, Now())
		if at, _ := h.Located(1); at.Address != peer {
			t.Errorf("the answer from %s: located at %+v", peer, at)
		}
	}
}

func TestSourceOfAnAnswer(t *testing.T) {
	own := netnstest.Prefixes("10.1.0.1/24", "10.2.0.1/24", "fd00::1/64", "fe80::1/64")
	for to, want := range map[string]string{
		"10.2.0.9": "10.2.0.1", "10.3.0.9": "10.1.0.1", "fe80::9": "fe80::1", "fd01::9": "fd00::1",
	} {
		if got := sourceFor(own, netip.MustParseAddr(to)); got.String() != want {
			t.Errorf("to %s from %s, want %s", to, got, want)
		}
	}
}
