package heartbeat

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"time"

	"lunar/netft/beat"
	"lunar/netft/detector"
	"lunar/netft/locate"
)

// querySize is the length of a query of package locate, and of its answer. Both are signed like a
// probe and name the network 0, since the two nodes may not agree on the networks. The answer echoes
// the query's sequence and incarnation, and has its own source address in the fields Sent and Hold, so
// that a copy from another address is no next hop.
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
func (h *Service) sendQueries(now time.Duration) {
	queries, changed := h.finder.Next(now)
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
		h.answerQuery(s, &m, from)
	case signedSource(&m) != from:
		h.counters.Misplaced++
	case m.Echo == h.o.Incarnation:
		if h.finder.Answer(locate.Query{Peer: m.From, ID: m.Sequence}, locate.Location{Interface: s.index, Address: from}) {
			h.o.Changed()
		}
	}
}

func (h *Service) answerQuery(s *udpSocket, query *beat.Message, to netip.Addr) {
	source := sourceFor(s.addresses, to)
	answer := beat.Message{
		Kind: beat.Answer, From: h.o.Number, To: query.From, Family: query.Family, Age: beat.AgeUnknown,
		Incarnation: h.o.Incarnation, Sequence: query.Sequence, Echo: query.Incarnation,
	}
	setSource(&answer, source)
	b := h.sealProbe(&answer, querySize)
	if !source.IsValid() || s.sendFrom(b, source, sockaddr(to, s.index, h.o.Port)) != nil {
		h.counters.Unsent++
	}
}

// sourceFor returns the address in the subnet of to, or else the first of its family, or the zero Addr.
func sourceFor(own []netip.Prefix, to netip.Addr) (source netip.Addr) {
	for _, p := range own {
		if p.Contains(to) {
			return p.Addr()
		}
		if !source.IsValid() && p.Addr().Is4() == to.Is4() {
			source = p.Addr()
		}
	}
	return source
}

func setSource(answer *beat.Message, source netip.Addr) {
	b := source.As16()
	answer.Sent, answer.Hold = binary.BigEndian.Uint64(b[:8]), binary.BigEndian.Uint64(b[8:])
}

func signedSource(answer *beat.Message) netip.Addr {
	var b [16]byte
	binary.BigEndian.PutUint64(b[:8], answer.Sent)
	binary.BigEndian.PutUint64(b[8:], answer.Hold)
	return netip.AddrFrom16(b).Unmap()
}
