package replica

import (
	"context"
	"time"

	"lunar/appliance/api"
)

const (
	// maxTransfers bounds the points that a node sends at once.
	maxTransfers = 8
	// maxFinals is how many points of planned failovers may go beyond that. Hosts wait for them, and a first copy
	// may take days.
	maxFinals = 2
	// slotPatience is how long a step waits for a slot. Its replica takes no point meanwhile.
	slotPatience = 30 * time.Second
)

// sendSlots bounds the points that a node sends. Each channel holds a value for each of them.
type sendSlots struct {
	ordinary, spare chan struct{}
	patience        time.Duration
}

func newSendSlots() *sendSlots {
	return &sendSlots{make(chan struct{}, maxTransfers), make(chan struct{}, maxFinals), slotPatience}
}

// slotClaim is a place in the queue, and then a slot. Its owner must release it.
type slotClaim struct {
	urgent bool
	cancel context.CancelFunc
	done   chan struct{} // is closed when it has left the queue
	slot   chan struct{} // is set before that; nil: it was cancelled
}

func (s *sendSlots) claim(ctx context.Context, urgent bool) *slotClaim {
	c := &slotClaim{urgent: urgent, done: make(chan struct{})}
	ctx, c.cancel = context.WithCancel(context.WithoutCancel(ctx))
	var spare chan struct{}
	if urgent {
		spare = s.spare
	}
	go func() {
		defer close(c.done)
		select {
		case s.ordinary <- struct{}{}:
			c.slot = s.ordinary
		case spare <- struct{}{}:
			c.slot = spare
		case <-ctx.Done():
		}
	}()
	return c
}

// slotHolder has one loop's claim. One goroutine uses it.
type slotHolder struct {
	slots  *sendSlots
	claim  *slotClaim // nil: none
	queued bool       // this step has waited in vain
}

// take waits until the node may send the loop's point. An urgent one may use a spare slot.
func (h *slotHolder) take(ctx context.Context, urgent bool) error {
	if h.claim == nil || h.claim.urgent != urgent {
		h.release()
		h.claim = h.slots.claim(ctx, urgent)
	}
	h.queued = true
	select {
	case <-h.claim.done:
		h.queued = false
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(h.slots.patience):
		return api.Errorf(api.Busy, "the point is queued: a node sends at most %d points at once", maxTransfers).
			WithHint("to send it sooner, pause a replica that is sending; `lunarctl replica list` shows the replicas")
	}
}

func (h *slotHolder) isUrgent() bool { return h.claim != nil && h.claim.urgent }

// endStep gives the slot back. A step that has waited in vain leaves its place in the queue to the next one, so
// that later points of other replicas do not pass it for ever.
func (h *slotHolder) endStep() {
	if !h.queued {
		h.release()
	}
	h.queued = false
}

func (h *slotHolder) release() {
	if c := h.claim; c != nil {
		c.cancel()
		if <-c.done; c.slot != nil {
			<-c.slot
		}
	}
	h.claim = nil
}
