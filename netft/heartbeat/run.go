package heartbeat

import (
	"errors"
	"net/netip"
	"runtime"
	"time"

	kernel "lunar/bpf/heartbeat"
	"lunar/netft/beat"
	"lunar/netft/detector"
)

// run is the heartbeat thread. It sleeps in the kernel, because Go's timers depend on threads
// of ordinary priority.
func (h *Service) run() {
	defer close(h.done)
	runtime.LockOSThread() // never unlocked, so the prioritized thread ends with the goroutine
	raisePriority(h.o.Log)
	tick := h.o.Interval / ticksPerInterval
	next := Now()
	for !h.closing.Load() {
		next += tick
		sleepUntil(next)
		if h.closing.Load() {
			return
		}
		now := Now()
		h.countLateTick(now - next)
		if next < now-tick {
			next = now // late: no burst to catch up
		}
		t := h.tick(now)
		h.stamps = h.Stamps(h.stamps[:0])
		h.learnKernelAddresses(h.stamps, t.Now)
		h.sendProbes(h.stamps, t.Now)
		h.o.Judge(t, h.stamps)
	}
}

// countLateTick counts a tick that came so late that the detector gives grace for it.
func (h *Service) countLateTick(by time.Duration) {
	if by <= h.o.Interval/2 {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.counters.LateTicks++
}

// tick reads the sockets, sends the beats that are due, and returns the detector's Tick.
func (h *Service) tick(now time.Duration) detector.Tick {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.drain()
	h.sendBeats()
	h.sendQueries(now)
	t := detector.Tick{Now: Now(), Kernel: h.o.Kernel != nil && len(h.inKernel) == len(h.paths)}
	if t.Kernel {
		t.Blind = h.kernelStall()
	}
	t.CarrierLosses, h.carrierLosses = h.carrierLosses, nil
	return t
}

// kernelStall returns the latest span in which the kernel stalled, unless it was returned already.
func (h *Service) kernelStall() detector.TimeSpan {
	n, before := h.o.Kernel.Node(), h.kernelTick
	h.kernelTick = n.LastTick
	if n.LateTick == 0 || n.LateTick == h.lateTick {
		return detector.TimeSpan{}
	}
	h.lateTick = n.LateTick
	return detector.TimeSpan{From: max(n.LateTick-n.MaxLate, before), To: n.LateTick}
}

// sendBeats sends this tick's share of the beats.
func (h *Service) sendBeats() {
	h.tickIndex = (h.tickIndex + 1) % ticksPerInterval
	var b [beat.Size]byte
	for i := h.tickIndex; i < len(h.paths); i += ticksPerInterval {
		p := h.paths[i]
		s := h.sockets[socketKey{p.index, detector.Family(p.stamp.Family)}]
		if s == nil || !p.remote.IsValid() {
			continue
		}
		now := Now()
		m := p.nextBeat(h, now)
		h.key.Seal(&b, &m)
		if err := s.send(b[:], p.destination(h.o.Port)); err != nil {
			h.counters.Unsent++
			continue
		}
		p.stamp.Sent++
		p.stamp.LastSent = now
	}
}

// drain reads all queued datagrams. Their timestamps are in CLOCK_REALTIME, which can jump, so each
// is clamped to the time since the sockets were last empty.
func (h *Service) drain() {
	now := Now()
	offset := stampClock() - now
	for _, s := range h.poller.readable(h.sockets) {
		for range maxDrain {
			n, from, arrived, err := s.receive(h.buffer, h.oob)
			if err != nil {
				break // empty, or an error from an earlier send, such as port unreachable
			}
			at := now
			if arrived != 0 {
				at = min(max(arrived-offset, h.drained), now)
			}
			h.handleDatagram(s, h.buffer[:n], from, at)
		}
	}
	h.drained = now
}

// handleDatagram verifies and dispatches one received datagram.
func (h *Service) handleDatagram(s *udpSocket, b []byte, from netip.Addr, at time.Duration) {
	if len(b) == querySize {
		h.handleQuery(s, b, from)
		return
	}
	if len(b) > beat.Size {
		h.handleProbe(s, b, from)
		return
	}
	var m beat.Message
	if err := h.key.Open(b, &m); err != nil {
		h.countInvalid(err)
		return
	}
	if m.To != h.o.Number {
		h.counters.Foreign++
		return
	}
	if m.Network != s.network || detector.Family(m.Family) != s.family {
		h.counters.Misplaced++
		return
	}
	p := h.byPath[detector.Path{Peer: m.From, Network: m.Network, Family: s.family}]
	if p == nil {
		h.counters.Unknown++
		return
	}
	if m.Kind == beat.Answer {
		p.handleAnswer(&m, at)
		return
	}
	if !p.handleBeat(&m, at) {
		return
	}
	h.learnAddress(p, from, p.stamp.LastAnswer, at)
	h.answer(s, &m, from, at)
}

// learnAddress redirects a path to the source of the peer's beats if its current destination has
// not answered for four intervals.
func (h *Service) learnAddress(p *pathState, from netip.Addr, answered, now time.Duration) {
	if !p.shouldLearn(from, answered, now, 4*h.o.Interval) {
		return
	}
	h.o.Log.Info("a peer's heartbeats come from another address",
		"node", p.stamp.Peer, "network", p.stamp.Network, "address", from, "before", p.remote)
	p.setRemote(from)
}

// learnKernelAddresses calls learnAddress for the paths that the kernel stamps.
func (h *Service) learnKernelAddresses(stamps []kernel.Stamp, now time.Duration) {
	if h.o.Kernel == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for i := range stamps {
		s := &stamps[i]
		if now-s.LastAnswer <= 4*h.o.Interval || now-s.LastBeat > 4*h.o.Interval || !h.inKernel[s.Path] {
			continue
		}
		if p := h.byPath[detectorPath(s.Path)]; p != nil {
			h.learnAddress(p, s.Source, s.LastAnswer, now)
		}
	}
}

func (h *Service) countInvalid(err error) {
	switch {
	case errors.Is(err, beat.ErrForged):
		h.counters.Forged++
	case errors.Is(err, beat.ErrContent):
		h.counters.Malformed++
	default:
		h.counters.Foreign++
	}
}

// answer replies to the source of a beat. The age is 0, since the daemon itself is answering.
func (h *Service) answer(s *udpSocket, m *beat.Message, to netip.Addr, arrived time.Duration) {
	now := Now()
	answer := beat.Message{
		Kind: beat.Answer, From: h.o.Number, To: m.From, Network: m.Network, Family: m.Family, Age: beat.AgeOf(0),
		Incarnation: h.o.Incarnation, Sequence: m.Sequence, Sent: uint64(now), Echo: m.Sent, Hold: uint64(now - arrived),
	}
	var b [beat.Size]byte
	h.key.Seal(&b, &answer)
	if s.send(b[:], sockaddr(to, s.index, h.o.Port)) != nil {
		h.counters.Unsent++
	}
}
