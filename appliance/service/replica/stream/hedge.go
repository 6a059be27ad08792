package stream

import (
	"context"
	"sync"
	"time"

	"lunar/internal/clock"
)

const (
	// minRetransmitTimeout is how long Linux waits, beyond the round trip, before it repeats the last packet of a message.
	minRetransmitTimeout = 200 * time.Millisecond
	// hedgeShare bounds duplicates to one byte for so many acknowledged bytes.
	hedgeShare = 16
	// maxHedges bounds the duplicates of a transfer, so that they fit into the receiver's slots beside the originals.
	maxHedges = maxReceiving - MaxConnections
)

// tailHedger decides when a batch is sent again on a second connection. On a lossy link, one of a transfer's last
// requests nearly always waits for a retransmission timeout while all other connections are idle.
type tailHedger struct {
	tail      chan struct{} // is closed when every span has a worker
	enterTail func()

	mu      sync.Mutex // guards the fields below
	fastest time.Duration
	budget  int64 // bytes
	hedges  int
}

func newTailHedger() *tailHedger {
	tail := make(chan struct{})
	return &tailHedger{tail: tail, enterTail: sync.OnceFunc(func() { close(tail) }), fastest: minRetransmitTimeout}
}

// observe records an acknowledged request.
func (h *tailHedger) observe(size int, took time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if size >= blockSize { // a small request is fast on any link
		h.fastest = min(h.fastest, took)
	}
	h.budget += int64(size) / hedgeShare
}

// awaitOverdue waits until a request is overdue at the end of the transfer, and reports whether to duplicate it.
func (h *tailHedger) awaitOverdue(ctx context.Context, size int, began time.Time) bool {
	select {
	case <-h.tail:
	case <-ctx.Done():
		return false
	}
	delay, useful := h.delay()
	return useful && clock.Sleep(ctx, delay-time.Since(began)) == nil && h.spend(int64(size))
}

// delay leaves time for two fast retransmissions, of a round trip each. On a slow link, a duplicate cannot
// arrive before TCP's own retransmission.
func (h *tailHedger) delay() (delay time.Duration, useful bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(3*h.fastest, minRetransmitTimeout/2), h.fastest < minRetransmitTimeout
}

func (h *tailHedger) spend(size int64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if size > h.budget || h.hedges == maxHedges {
		return false
	}
	h.budget -= size
	h.hedges++
	return true
}

// postHedged is postOnce with at most one duplicate. Either request can succeed, but only the original reports failure.
func (p *batchPoster) postHedged(ctx context.Context, body []byte) (answer []byte, broken bool, err error) {
	ctx, cancel := context.WithCancel(ctx)
	began := time.Now()
	duplicateAnswer := make(chan []byte, 1)
	go func() {
		defer close(duplicateAnswer)
		if !p.hedger.awaitOverdue(ctx, len(body), began) || p.awaitRate(ctx, int64(len(body))+requestOverhead) != nil {
			return
		}
		if answer, _, err := p.postOnce(ctx, body); err == nil {
			duplicateAnswer <- answer
			cancel()
		}
	}()
	answer, broken, err = p.postOnce(ctx, body)
	cancel()
	if answer, ok := <-duplicateAnswer; ok { // this also waits until body is no longer read
		return answer, false, nil
	}
	if err == nil {
		p.hedger.observe(len(body), time.Since(began))
	}
	return answer, broken, err
}
