package heartbeat

import (
	"crypto/sha256"
	"net/netip"
	"time"

	kernel "lunar/bpf/heartbeat"
	"lunar/netft/beat"
	"lunar/netft/detector"
	"lunar/netft/pathmtu"
)

// ip4Headers and ip6Headers are the sizes of the IP and UDP headers together.
const (
	ip4Headers = 20 + 8
	ip6Headers = 40 + 8
)

// PathMTU returns what the probes have shown of a path. It is the zero Result for a path that is not
// probed.
func (h *Service) PathMTU(at detector.Path) pathmtu.Result {
	h.mu.Lock()
	defer h.mu.Unlock()
	if p := h.byPath[at]; p != nil && p.prober != nil {
		return p.prober.Result()
	}
	return pathmtu.Result{}
}

// setMTU sets the size of the path's probes, 0 for none. A new size discards the verdict.
func (p *pathState) setMTU(mtu int, interval time.Duration) {
	switch {
	case mtu == 0:
		p.prober = nil
	case mtu != p.mtu:
		p.prober = pathmtu.New(mtu, interval, Now())
	}
	p.mtu = mtu
}

// sendProbes sends the MTU probes that are due. It skips a path unless heartbeats pass on it and the
// peer's daemon runs. Probes to a dead node would wait for its neighbour entry and fill the socket's
// send buffer, which the heartbeats to all other nodes share.
func (h *Service) sendProbes(stamps []kernel.Stamp, now time.Duration) {
	recent := 3 * h.o.Interval
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range stamps {
		stamp := &stamps[i]
		at := detectorPath(stamp.Path)
		p := h.byPath[at]
		if p == nil || p.prober == nil || now-stamp.LastAnswer > recent || now-stamp.Daemon > recent {
			continue
		}
		s := h.sockets[socketKey{p.index, at.Family}]
		if s == nil {
			continue
		}
		for _, probe := range p.prober.Next(now, nil) {
			m := beat.Message{
				Kind: beat.Beat, From: h.o.Number, To: at.Peer, Network: at.Network, Family: beat.Family(at.Family),
				Incarnation: h.o.Incarnation, Sequence: probe.ID, Sent: uint64(now),
			}
			h.sendProbe(s, &m, p.remote, probe.Size-headerSize(at.Family))
		}
	}
}

func headerSize(f detector.Family) int {
	if f == detector.IPv4 {
		return ip4Headers
	}
	return ip6Headers
}

// sendProbe sends m in a datagram of length bytes.
func (h *Service) sendProbe(s *udpSocket, m *beat.Message, to netip.Addr, length int) {
	if s.send(h.sealProbe(m, length), sockaddr(to, s.index, h.o.Port)) != nil {
		h.counters.Unsent++
	}
}

// probeKey derives the key of probes and notices, so that a truncated one is no valid heartbeat.
func probeKey(key [beat.KeySize]byte) beat.Key {
	sum := sha256.Sum256(append([]byte("lunar heartbeat probe\x00"), key[:]...))
	return beat.NewKey([beat.KeySize]byte(sum[:]))
}

// sealProbe returns m signed and padded to length bytes, which must exceed beat.Size. The result
// is valid until the next call. The caller holds mu.
func (h *Service) sealProbe(m *beat.Message, length int) []byte {
	if len(h.padded) < length {
		h.padded = make([]byte, length)
	}
	b := h.padded[:length]
	h.probeKey.Seal((*[beat.Size]byte)(b), m)
	return b
}

// handleProbe answers a probe with the same size, records an answer, or handles a notice.
func (h *Service) handleProbe(s *udpSocket, b []byte, from netip.Addr) {
	var m beat.Message
	if err := h.probeKey.Open(b[:beat.Size], &m); err != nil {
		h.countInvalid(err)
		return
	}
	if m.To != h.o.Number || detector.Family(m.Family) != s.family {
		h.counters.Misplaced++
		return
	}
	if m.Network != s.network {
		h.handleNotice(&m)
		return
	}
	p := h.byPath[detector.Path{Peer: m.From, Network: m.Network, Family: s.family}]
	if p == nil {
		h.counters.Unknown++
		return
	}
	if m.Kind == beat.Answer {
		h.recordProbeAnswer(p, &m, len(b)+headerSize(s.family))
		return
	}
	reply := beat.Message{
		Kind: beat.Answer, From: h.o.Number, To: m.From, Network: m.Network, Family: m.Family, Age: beat.AgeUnknown,
		Incarnation: h.o.Incarnation, Sequence: m.Sequence, Sent: uint64(Now()), Echo: m.Incarnation,
	}
	h.sendProbe(s, &reply, from, len(b))
}

func (h *Service) recordProbeAnswer(p *pathState, m *beat.Message, size int) {
	if p.prober == nil || m.Echo != h.o.Incarnation {
		return
	}
	before := p.prober.Result()
	p.prober.Answer(m.Sequence, size)
	if p.prober.Result() != before {
		h.o.Changed()
	}
}
