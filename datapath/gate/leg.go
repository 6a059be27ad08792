package gate

import (
	"fmt"
	"net"

	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/datapath/wire/nbd"
)

// leg is a gate's side of an nbd device. One goroutine receives requests, and whoever has the sender's role replies.
// The array's mutex guards the lists, and a slot belongs to whoever has taken it from one.
type leg struct {
	path         string
	diskSize     int64
	bitmapOffset int64
	socket       net.Conn
	wire         *nbd.Transmission

	slots   [machine.LogTag + 1]*slot // by tag
	free    []machine.Tag             // a stack, so that few buffers are in use and stay in the cache
	replies []*slot
	sending bool          // a goroutine has the sender's role
	unsent  chan struct{} // hands that role to the goroutine in sendRest
	sent    []*slot       // the sender's batch
}

// slot holds one request from md.
type slot struct {
	request link.Request
	buffer  []byte
	cookie  uint64
	result  machine.Result
	lent    bool // a session has the request and the buffer
}

func newLeg(o Leg, bitmapOffset int64) *leg {
	l := &leg{
		path: o.Path, diskSize: o.DiskSize, bitmapOffset: bitmapOffset,
		socket: o.Socket, wire: nbd.NewTransmission(o.Socket, machine.Depth), unsent: make(chan struct{}, 1),
		replies: make([]*slot, 0, machine.Depth), sent: make([]*slot, 0, machine.Depth),
	}
	memory := link.Aligned(machine.Depth*MaxRequest + link.Alignment)
	for tag := range machine.Tag(machine.Depth) {
		l.slots[tag] = &slot{buffer: memory[int(tag)*MaxRequest:][:MaxRequest]}
		l.free = append(l.free, tag)
	}
	l.slots[machine.LogTag] = newLogSlot(o.DiskSize)
	l.slots[machine.ProbeTag] = &slot{request: link.Request{
		Command: link.Read, Offset: bitmapOffset, Length: link.Alignment, Data: memory[machine.Depth*MaxRequest:],
		Tag: uint64(machine.ProbeTag),
	}}
	return l
}

// abandonBuffers replaces the slots that a dropped copy's session still has. A hung disk may yet write their buffers,
// so the payload of a later request must not land there. Nobody reads the payloads of a dropped copy.
func (l *leg) abandonBuffers() {
	var scratch []byte
	for tag, s := range l.slots[:machine.Depth] {
		if !s.lent {
			continue
		}
		if scratch == nil {
			scratch = make([]byte, MaxRequest)
		}
		l.slots[tag] = &slot{request: link.Request{Tag: uint64(tag)}, buffer: scratch, cookie: s.cookie}
	}
}

// receive passes md's requests to the machine. Those that have arrived together are checked and forwarded together.
func (g *gate) receive() error {
	l := g.leg
	for {
		h, err := l.wire.ReadRequest()
		if err != nil {
			return err
		}
		r, err := l.parse(h)
		if err != nil {
			return err
		}
		s := g.take(h, r.Op != machine.Write || l.wire.HasPayload(int(h.Length)))
		if s == nil {
			return errRemoved
		}
		if r.Op == machine.Write {
			r.Data = s.request.Data
			if err := l.wire.ReadPayload(r.Data); err != nil {
				return err
			}
		}
		if err := g.admit(machine.Tag(s.request.Tag), r, l.wire.HasRequest()); err != nil {
			return err
		}
	}
}

// parse refuses what the kernel never sends to a leg. The commands of package link have NBD's values.
func (l *leg) parse(h nbd.Header) (machine.Request, error) {
	r := machine.Request{Offset: int64(h.Offset), Length: int64(h.Length)}
	limit := int64(MaxRequest)
	switch link.Command(h.Command) {
	case link.Read:
		r.Op = machine.Read
	case link.Write:
		r.Op = machine.Write
	case link.Discard:
		r.Op = machine.Discard
		limit = link.MaxDiscard
	default:
		return r, fmt.Errorf("the kernel sent command %d", h.Command)
	}
	if r.Length == 0 || r.Length > limit || r.Offset < 0 || r.Offset > md.LegSize(l.diskSize)-r.Length {
		return r, fmt.Errorf("the kernel sent a request of %d bytes at %d", h.Length, h.Offset)
	}
	return r, nil
}

// take returns a slot for a request, or nil if the gate is over. It waits only until a send has finished, because
// the kernel has no more requests than there are slots. The batch so far is forwarded before the reader waits.
func (g *gate) take(h nbd.Header, hasArrived bool) *slot {
	a, l := g.array, g.leg
	a.mu.Lock()
	defer a.mu.Unlock()
	if !hasArrived || len(l.free) == 0 {
		a.act()
	}
	for len(l.free) == 0 && !g.isOver() {
		g.progress.Wait()
	}
	if g.isOver() {
		return nil
	}
	tag := l.free[len(l.free)-1]
	l.free = l.free[:len(l.free)-1]
	s := l.slots[tag]
	s.cookie = h.Cookie
	s.request = link.Request{
		Command: link.Command(h.Command), Offset: int64(h.Offset), Length: int64(h.Length), Tag: uint64(tag),
	}
	if s.request.Command != link.Discard {
		s.request.Data = s.buffer[:h.Length]
	}
	return s
}

func (g *gate) admit(tag machine.Tag, r machine.Request, moreFollow bool) error {
	a := g.array
	a.mu.Lock()
	defer a.mu.Unlock()
	if g.isOver() {
		return errRemoved
	}
	if r.Op == machine.Write && r.Offset+r.Length > g.leg.bitmapOffset {
		if err := g.noteMetadata(&g.leg.slots[tag].request); err != nil {
			return err
		}
	}
	a.machine.Request(g.number, tag, r)
	if !moreFollow {
		a.act()
	}
	return nil
}

func (l *leg) answer(tag machine.Tag, result machine.Result) {
	l.slots[tag].result = result
	l.replies = append(l.replies, l.slots[tag])
	if l.becomeSender() {
		l.unsent <- struct{}{}
	}
}

// becomeSender takes the sender's role, unless another goroutine has it.
func (l *leg) becomeSender() bool {
	was := l.sending
	l.sending = true
	return !was
}

// sendReplies sends the answers that wait, as far as the socket has room. The caller has the sender's role.
func (g *gate) sendReplies() {
	for g.nextReplies() {
		if !g.leg.wire.TrySend() {
			g.leg.unsent <- struct{}{}
			return
		}
	}
}

// sendRest sends the answers for which others would have to wait.
func (g *gate) sendRest() error {
	for {
		select {
		case <-g.ctx.Done():
			return errRemoved
		case <-g.leg.unsent:
		}
		for more := true; more; more = g.nextReplies() {
			if err := g.leg.wire.Send(); err != nil {
				return err
			}
		}
	}
}

// nextReplies frees the slots that have been sent, and encodes the answers that wait. If there are none, or the gate is
// over, the caller loses the sender's role.
func (g *gate) nextReplies() bool {
	l := g.leg
	g.array.mu.Lock()
	defer g.array.mu.Unlock()
	for _, s := range l.sent {
		l.free = append(l.free, machine.Tag(s.request.Tag))
	}
	g.progress.Broadcast()
	l.sent, l.replies = l.replies, l.sent[:0]
	if len(l.sent) == 0 || g.isOver() {
		l.sending = false
		return false
	}
	for _, s := range l.sent {
		switch {
		case s.result != machine.OK:
			l.wire.AddReply(s.cookie, nbd.EIO, nil)
		case s.request.Command == link.Read:
			l.wire.AddReply(s.cookie, 0, s.request.Data)
		default:
			l.wire.AddReply(s.cookie, 0, nil)
		}
	}
	return true
}
