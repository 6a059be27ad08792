package heartbeat

import (
	"math/bits"
	"net/netip"
	"time"

	"golang.org/x/sys/unix"

	kernel "lunar/bpf/heartbeat"
	"lunar/netft/beat"
	"lunar/netft/detector"
	"lunar/netft/pathmtu"
)

const (
	// sentRing is how many of our beats may wait for their answer on a path.
	sentRing = 64
	// replayWindow is how far below the highest sequence number a reordered beat can be
	// distinguished from a duplicate.
	replayWindow = 64
)

// pathState is the user-space state of a path. It follows the receiver's rule of package beat.
type pathState struct {
	stamp      kernel.Stamp
	configured netip.Addr // the peer's address as given to Set
	remote     netip.Addr // where beats go
	index      int        // of our interface
	address    unix.Sockaddr
	sequence   uint64
	sent       [sentRing]sentBeat
	seen       uint64 // bit i: sequence stamp.Sequence-i was accepted
	echo       uint64 // the peer's latest Sent
	echoAt     time.Duration
	transit    time.Duration // of the latest beat, as defined by RFC 3550

	mtu    int             // as given to Set
	prober *pathmtu.Prober // nil if mtu is 0
}

type sentBeat struct {
	sequence uint64
	at       time.Duration
}

// setTarget sets the path's destination. A learnt address stays until the target changes.
func (p *pathState) setTarget(t PathTarget, index int) {
	if p.configured == t.Remote && p.index == index {
		return
	}
	p.configured, p.index = t.Remote, index
	p.setRemote(t.Remote)
}

func (p *pathState) setRemote(remote netip.Addr) {
	p.remote, p.address = remote, nil
}

func (p *pathState) destination(port uint16) unix.Sockaddr {
	if p.address == nil {
		p.address = sockaddr(p.remote, p.index, port)
	}
	return p.address
}

func sockaddr(a netip.Addr, index int, port uint16) unix.Sockaddr {
	if a.Is4() {
		return &unix.SockaddrInet4{Port: int(port), Addr: a.As4()}
	}
	to := &unix.SockaddrInet6{Port: int(port), Addr: a.As16()}
	if a.IsLinkLocalUnicast() {
		to.ZoneId = uint32(index)
	}
	return to
}

// nextBeat returns the next beat to send and records it as unanswered.
func (p *pathState) nextBeat(h *Service, now time.Duration) beat.Message {
	p.sequence++
	p.sent[p.sequence%sentRing] = sentBeat{p.sequence, now}
	m := beat.Message{
		Kind: beat.Beat, From: h.o.Number, To: p.stamp.Peer, Network: p.stamp.Network, Family: beat.Family(p.stamp.Family),
		Incarnation: h.o.Incarnation, Sequence: p.sequence, Sent: uint64(now), Echo: p.echo,
	}
	if p.echo != 0 {
		m.Hold = uint64(now - p.echoAt)
	}
	return m
}

// handleBeat records a peer's beat with its arrival time, and reports whether it was new.
func (p *pathState) handleBeat(m *beat.Message, at time.Duration) bool {
	s := &p.stamp
	if m.Incarnation < s.Incarnation {
		s.Replayed++
		return false
	}
	if m.Incarnation > s.Incarnation {
		p.setIncarnation(m.Incarnation)
	}
	if m.Sequence <= s.Sequence {
		p.countLate(m.Sequence)
		return false
	}
	p.advance(m.Sequence)
	p.updateJitter(m, at)
	p.echo, p.echoAt = m.Sent, at
	if s.FirstSeen == 0 {
		s.FirstSeen = at
	}
	s.LastBeat, s.Daemon = max(s.LastBeat, at), max(s.Daemon, at)
	s.Beats++
	return true
}

// setIncarnation switches to a new incarnation of the peer, which an answer has to confirm.
func (p *pathState) setIncarnation(incarnation uint64) {
	s := &p.stamp
	if s.Incarnation != 0 {
		s.Restarts++
	}
	s.Incarnation, s.Sequence, s.Confirmed = incarnation, 0, false
	p.seen, p.transit = 0, 0
}

func (p *pathState) countLate(sequence uint64) {
	s := &p.stamp
	back := s.Sequence - sequence
	switch {
	case back >= replayWindow:
		s.Replayed++
	case p.seen&(1<<back) != 0:
		s.Duplicates++
	default:
		p.seen |= 1 << back
		s.Reordered++
	}
}

func (p *pathState) advance(sequence uint64) {
	s := &p.stamp
	step := sequence - s.Sequence
	if s.Sequence != 0 {
		s.Gaps += step - 1
	}
	if step >= replayWindow {
		p.seen = 0
	} else {
		p.seen <<= step
	}
	p.seen |= 1
	s.Sequence = sequence
}

// updateJitter follows RFC 3550 §6.4.1. The offset between the two clocks cancels out.
func (p *pathState) updateJitter(m *beat.Message, at time.Duration) {
	transit := at - time.Duration(m.Sent)
	if p.transit != 0 {
		d := transit - p.transit
		if d < 0 {
			d = -d
		}
		p.stamp.Jitter += (d - p.stamp.Jitter) / 16
	}
	p.transit = transit
}

// handleAnswer records an answer and returns true if it matches a beat that is still unanswered.
func (p *pathState) handleAnswer(m *beat.Message, at time.Duration) bool {
	s, slot := &p.stamp, &p.sent[m.Sequence%sentRing]
	if slot.sequence != m.Sequence || uint64(slot.at) != m.Echo {
		s.Unsolicited++
		return false
	}
	slot.sequence = 0
	s.Answers++
	s.LastAnswer = max(s.LastAnswer, at)
	p.recordRTT(at-slot.at, time.Duration(m.Hold))
	if m.Incarnation > s.Incarnation {
		p.setIncarnation(m.Incarnation)
	}
	if m.Incarnation == s.Incarnation {
		s.Confirmed = true
		if age, known := m.Age.Duration(); known && age < at {
			s.Daemon = max(s.Daemon, at-age)
		}
	}
	return true
}

func (p *pathState) recordRTT(rtt, hold time.Duration) {
	if hold >= 0 && hold < rtt {
		rtt -= hold
	}
	s := &p.stamp
	s.LastRTT = max(rtt, 1)
	if s.MinRTT == 0 || s.LastRTT < s.MinRTT {
		s.MinRTT = s.LastRTT
	}
	s.RTT[min(bits.Len64(uint64(s.LastRTT))-1, kernel.RTTBuckets-1)]++
}

// shouldLearn reports whether the path should switch to the source address of the peer's beat,
// because its current destination does not answer.
//
// A peer whose kernel stamps heartbeats keeps answering at its old address until the neighbour
// entry expires, so an unannounced change of address is learnt only after about 30 s.
func (p *pathState) shouldLearn(from netip.Addr, answered, now, timeout time.Duration) bool {
	return from != p.remote && from.IsValid() && from.Is4() == (detector.Family(p.stamp.Family) == detector.IPv4) &&
		(answered == 0 || now-answered > timeout)
}
