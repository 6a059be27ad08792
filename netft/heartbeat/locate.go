package heartbeat

import (
	"errors"
	"net/netip"

	"lunar/netft/beat"
	"lunar/netft/detector"
	"lunar/netft/locate"
)

// querySize is the length of a query of package locate, and of its answer. Both are signed like a
// probe and name the network 0, since the two nodes may not agree on the networks. The answer echoes
// the query's sequence and incarnation. Release 0.7 counts a query as misplaced and ignores it.
const querySize = beat.Size + 2

// allMachines are the addresses that reach every machine on a link.
var allMachines = map[detector.Family]netip.Addr{
	detector.IPv4: netip.AddrFrom4([4]byte{255, 255, 255, 255}),
	detector.IPv6: netip.IPv6LinkLocalAllNodes(),
}

// Locate replaces the peers to search for on all interfaces. The search uses IPv6, and also IPv4 if ipv4
// is set.
func (h *Service) Locate(peers []uint16, ipv4 bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.finder.Want(Now(), peers)
	h.locateByIPv4 = ipv4
}

// Located returns where a peer given to Locate answers.
func (h *Service) Located(peer uint16) (locate.Location, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.finder.Found(peer)
}

// sendQueries sends the queries that are due. The caller holds mu.
func (h *Service) sendQueries() {
	queries, changed := h.finder.Next(Now())
	if changed {
		h.o.Changed()
	}
	for _, q := range queries {
		for _, s := range h.sockets {
			if s.family == detector.IPv4 && !h.locateByIPv4 {
				continue
			}
			m := beat.Message{
				Kind: beat.Beat, From: h.o.Number, To: q.Peer, Family: beat.Family(s.family),
				Incarnation: h.o.Incarnation, Sequence: q.ID,
			}
			h.sendProbe(s, &m, allMachines[s.family], querySize)
		}
	}
}

// handleQuery answers a query for this node, or records an answer. Queries for other nodes and other
// clusters arrive as a matter of course, and are not counted.
func (h *Service) handleQuery(s *udpSocket, b []byte, from netip.Addr) {
	var m beat.Message
	switch err := h.probeKey.Open(b[:beat.Size], &m); {
	case errors.Is(err, beat.ErrForeign), err == nil && m.To != h.o.Number:
	case err != nil:
		h.countInvalid(err)
	case m.Network != 0 || detector.Family(m.Family) != s.family:
		h.counters.Misplaced++
	case m.Kind == beat.Beat:
		answer := beat.Message{
			Kind: beat.Answer, From: h.o.Number, To: m.From, Family: m.Family, Age: beat.AgeUnknown,
			Incarnation: h.o.Incarnation, Sequence: m.Sequence, Echo: m.Incarnation,
		}
		h.sendProbe(s, &answer, from, querySize)
	case m.Echo == h.o.Incarnation:
		if h.finder.Answer(locate.Query{Peer: m.From, ID: m.Sequence}, locate.Location{Interface: s.index, Address: from}) {
			h.o.Changed()
		}
	}
}
