package heartbeat

import (
	"lunar/netft/beat"
	"lunar/netft/detector"
)

// maxPendingNotices bounds the notices that wait for a tick.
const maxPendingNotices = 256

// noticeSize is the length of a carrier-loss notice. A notice is signed like a probe, and names a
// network other than the one that carries it. Its sequence rises with each notice and its echo is
// the receiver's incarnation, so a replay has no effect.
const noticeSize = beat.Size + 1

// AnnounceCarrierLoss notifies all peers, over the other networks, that this node has lost its
// carrier on a network. It only speeds up detection; nothing depends on its arrival.
func (h *Service) AnnounceCarrierLoss(network uint16) {
	stamps := h.Stamps(nil)
	incarnations := map[uint16]uint64{}
	for i := range stamps {
		if s := &stamps[i]; s.Confirmed {
			incarnations[s.Peer] = max(incarnations[s.Peer], s.Incarnation)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.nonce = max(h.nonce+1, uint64(Now())) // keeps rising across restarts of the daemon
	for _, p := range h.paths {
		family := detector.Family(p.stamp.Family)
		s := h.sockets[socketKey{p.index, family}]
		if s == nil || p.stamp.Network == network || incarnations[p.stamp.Peer] == 0 || !p.remote.IsValid() {
			continue
		}
		m := beat.Message{
			Kind: beat.Beat, From: h.o.Number, To: p.stamp.Peer, Network: network, Family: beat.Family(family),
			Incarnation: h.o.Incarnation, Sequence: h.nonce, Sent: uint64(Now()), Echo: incarnations[p.stamp.Peer],
		}
		h.sendProbe(s, &m, p.remote, noticeSize)
	}
}

// handleNotice queues a new notice for the next tick and ignores its copies from other paths.
func (h *Service) handleNotice(m *beat.Message) {
	known := h.byPath[detector.Path{Peer: m.From, Network: m.Network, Family: detector.IPv4}] != nil ||
		h.byPath[detector.Path{Peer: m.From, Network: m.Network, Family: detector.IPv6}] != nil
	if m.Kind != beat.Beat || m.Echo != h.o.Incarnation || !known {
		h.counters.Misplaced++
		return
	}
	if m.Sequence <= h.notices[m.From] || len(h.carrierLosses) == maxPendingNotices {
		return
	}
	h.notices[m.From] = m.Sequence
	h.carrierLosses = append(h.carrierLosses, detector.CarrierLoss{Peer: m.From, Network: m.Network})
}
