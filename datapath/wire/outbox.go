package wire

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
)

// outbox orders a session's messages to its node and resends them on a new stream. It does no I/O.
// The session's mutex guards it.
type outbox struct {
	window int // limit of unacknowledged bytes

	number  uint64         // the last number assigned
	queue   []*outboxEntry // not sent on this stream, in order
	unacked []*outboxEntry // sent on this stream, not acknowledged, in order
	bytes   int            // size of unacked
	holders map[uint32]*holderQueue
}

// holderQueue is the outbox's state for one holder.
type holderQueue struct {
	open      map[uint64]*outboxEntry // recalls that are not answered, by their number
	announced map[uint64]struct{}     // recalls sent or queued that no grant has ended
	unsent    *outboxEntry            // queued grants that can still be merged
	order     int                     // grows with each recall
}

// outboxEntry is a recall, or one or more grants. It is numbered when it is first sent and does not
// change afterwards.
type outboxEntry struct {
	number uint64
	holder uint32
	size   int

	recall   *protocol.Recall
	repeated bool      // the node may have an earlier try of the recall
	deadline time.Time // of the recall; zero for none
	answer   chan error

	grants *mergedGrants
	order  int           // holderQueue.order when the grants were queued
	sent   chan struct{} // closed when an Attach's grant was sent; nil for others
}

func newOutbox(window int) outbox { return outbox{window: window, holders: map[uint32]*holderQueue{}} }

// add registers a holder and queues its first grant, ahead of anything else for it. sent is closed
// when the grant has been sent.
func (o *outbox) add(holder uint32, g protocol.Grant) (sent <-chan struct{}) {
	o.holders[holder] = &holderQueue{open: map[uint64]*outboxEntry{}, announced: map[uint64]struct{}{}}
	e := &outboxEntry{holder: holder, grants: newMergedGrants(g), sent: make(chan struct{})}
	o.queue = append(o.queue, e)
	return e.sent
}

// remove unregisters a holder and completes its open recalls with answer.
func (o *outbox) remove(holder uint32, answer error) {
	b := o.holders[holder]
	if b == nil {
		return
	}
	for _, e := range b.open {
		e.answer <- answer
	}
	delete(o.holders, holder)
	o.queue = slices.DeleteFunc(o.queue, func(e *outboxEntry) bool { return e.holder == holder })
}

// recall queues a recall for a registered holder. The answer arrives once on the entry's channel.
func (o *outbox) recall(holder uint32, r protocol.Recall, until time.Time) *outboxEntry {
	b := o.holders[holder]
	b.order++
	e := &outboxEntry{holder: holder, recall: &r, deadline: until, answer: make(chan error, 1), size: 64}
	_, e.repeated = b.announced[r.Number]
	b.open[r.Number], b.announced[r.Number] = e, struct{}{}
	o.queue = append(o.queue, e)
	return e
}

// cancel removes a recall whose caller has stopped waiting.
func (o *outbox) cancel(e *outboxEntry) {
	b := o.holders[e.holder]
	if b == nil || b.open[e.recall.Number] != e {
		return
	}
	delete(b.open, e.recall.Number)
	o.queue = slices.DeleteFunc(o.queue, func(q *outboxEntry) bool { return q == e })
	if e.number == 0 && !e.repeated {
		delete(b.announced, e.recall.Number)
	}
}

// answered ends a recall, if it is open.
func (o *outbox) answered(holder uint32, number uint64, err error) {
	b := o.holders[holder]
	if b == nil || b.open[number] == nil {
		return
	}
	e := b.open[number]
	delete(b.open, number)
	// It may be queued for resending on a new stream.
	o.queue = slices.DeleteFunc(o.queue, func(q *outboxEntry) bool { return q == e })
	e.answer <- err
}

// publish queues a grant for a registered holder, merging it with the holder's unsent grants. The
// merged entry moves behind the holder's later recalls, so that a grant never overtakes a recall.
//
// Nothing is merged into a grant with KeepReadable, which would lose the flag. Each follows a recall that the node has
// answered, so they cannot pile up.
func (o *outbox) publish(holder uint32, g protocol.Grant) {
	b := o.holders[holder]
	if _, announced := b.announced[g.Ends]; !announced {
		g.Ends, g.KeepReadable = 0, false
	}
	delete(b.announced, g.Ends)
	e := b.unsent
	if e == nil {
		e = &outboxEntry{holder: holder, grants: newMergedGrants(g), order: b.order}
		if !g.KeepReadable {
			b.unsent = e
		}
		o.queue = append(o.queue, e)
		return
	}
	e.grants.add(g)
	if e.order != b.order {
		e.order = b.order
		o.queue = slices.DeleteFunc(o.queue, func(q *outboxEntry) bool { return q == e })
		o.queue = append(o.queue, e)
	}
}

// next returns the entry to send now, or nil if the queue is empty or the window is full.
func (o *outbox) next() *outboxEntry {
	for len(o.queue) > 0 && o.bytes < o.window {
		e := o.queue[0]
		if e.grants != nil && e.number == 0 {
			o.splitFront()
			continue
		}
		o.queue = slices.Delete(o.queue, 0, 1)
		if e.number == 0 {
			o.number++
			e.number = o.number
		}
		o.unacked = append(o.unacked, e)
		o.bytes += e.size
		return e
	}
	return nil
}

// splitFront replaces the merged grants at the front of the queue with a numbered entry each.
func (o *outbox) splitFront() {
	front := o.queue[0]
	if b := o.holders[front.holder]; b != nil && b.unsent == front {
		b.unsent = nil
	}
	var entries []*outboxEntry
	for _, g := range front.grants.grants() {
		o.number++
		entries = append(entries, &outboxEntry{number: o.number, holder: front.holder,
			size: encodedSize(g), grants: newMergedGrants(g), sent: front.sent})
	}
	o.queue = slices.Replace(o.queue, 0, 1, entries...)
}

// acknowledged drops the entries that the node has received. Recalls stay open until answered.
func (o *outbox) acknowledged(received uint64) {
	n := 0
	for n < len(o.unacked) && o.unacked[n].number <= received {
		o.bytes -= o.unacked[n].size
		n++
	}
	o.unacked = slices.Delete(o.unacked, 0, n)
}

// resume prepares for a new stream. It requeues the entries after received and every open recall,
// whose answer may have been lost.
func (o *outbox) resume(received uint64) {
	again := map[*outboxEntry]bool{}
	for _, b := range o.holders {
		for _, e := range b.open {
			again[e] = e.number != 0
		}
	}
	waiting := map[*outboxEntry]bool{}
	for _, e := range append(o.unacked, o.queue...) {
		switch {
		case o.holders[e.holder] == nil:
		case e.number == 0:
			waiting[e] = true
		case e.number > received:
			again[e] = e.recall == nil || o.holders[e.holder].open[e.recall.Number] == e
		}
	}
	rest := slices.DeleteFunc(o.queue, func(e *outboxEntry) bool { return !waiting[e] })
	maps.DeleteFunc(again, func(_ *outboxEntry, on bool) bool { return !on })
	o.queue = slices.SortedFunc(maps.Keys(again), func(a, b *outboxEntry) int { return cmp.Compare(a.number, b.number) })
	o.queue = append(o.queue, rest...)
	o.unacked, o.bytes = nil, 0
}

// messages encodes a numbered entry.
func (e *outboxEntry) messages(now time.Time) []*wirepb.ToNode {
	if e.recall == nil {
		return encodeGrant(e.number, e.holder, e.grants.last)
	}
	waitLimit := time.Duration(0)
	if !e.deadline.IsZero() {
		waitLimit = max(time.Millisecond, e.deadline.Sub(now))
	}
	return []*wirepb.ToNode{recallOut(e.number, e.holder, *e.recall, waitLimit)}
}
