package stream

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/datapath/layout"
	"lunar/internal/memory"
)

// The batches that a transfer has under way, each on a connection. A fast link that loses packets needs many, and a
// slow one would choke on them. So there are two more after each large batch that took less than quickBatch, and one
// fewer after each that took more than slowBatch. Only batches that outlast stallLimit take the count below
// FirstConnections.
const (
	MaxConnections      = 48
	FirstConnections    = 16
	slowLinkConnections = 2
	quickBatch          = time.Second
	slowBatch           = 5 * time.Second
)

// Sizes that the sender chooses.
const (
	blockSize  = 64 << 10      // is compared by one sum, or found to be zeroes
	smallBatch = 4 * blockSize // near the end, so that all connections have a share
)

// SendOptions says where and how to send.
type SendOptions struct {
	Client *http.Client // should keep MaxConnections idle connections, and have no Timeout
	URL    string       // at which the far Receiver serves
	// Refusal returns the error in an answer that is no success. If it is nil, the status is the error.
	Refusal func(*http.Response) error

	From       int64        // the receiver's checkpoint
	Rate       func() int64 // bytes a second on the wire, asked for each batch; nil or 0: no limit
	NoCompress bool

	Local *Receiver // takes the batches on this node, in place of Client and URL

	Connections int // to begin with: what the last Sender on this link has ended with, or 0

	Memory *memory.Budget // fewer connections carry a batch while it is short
}

// Sender sends one point once.
type Sender struct {
	images []SourceImage
	row    *imageRow
	poster *batchPoster
	window *memory.BufferWindow

	mu          sync.Mutex
	plan        *sendPlan
	counts      Counts
	begun       bool
	connections int // each has a worker until the plan runs out
}

// NewSender plans a transfer. It reads nothing yet.
func NewSender(images []SourceImage, opts SendOptions) (*Sender, error) {
	row, err := newImageRow(len(images), func(i int) (string, int64) { return images[i].Key, images[i].Size })
	if err != nil {
		return nil, err
	}
	if err := row.checkCheckpoint(opts.From); err != nil {
		return nil, err
	}
	plan, err := newSendPlan(images, row, opts.From)
	if err != nil {
		return nil, err
	}
	return &Sender{images: images, row: row, poster: newBatchPoster(opts), plan: plan,
		window:      opts.Memory.NewBufferWindow(),
		connections: min(cmp.Or(opts.Connections, FirstConnections), MaxConnections),
		counts:      Counts{Waiting: bytesToRead(plan.pieces)}}, nil
}

// Connections returns how many the link has proved to bear.
func (s *Sender) Connections() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.connections
}

// Counts returns what the receiver has acknowledged. It may be called during Run.
func (s *Sender) Counts() Counts {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.counts
}

// Run returns nil when the receiver has acknowledged every span. No Source is in use when it returns.
// After an error the transfer is continued by a new Sender and a new Receiver.
func (s *Sender) Run(ctx context.Context) error {
	s.mu.Lock()
	again := s.begun
	s.begun = true
	s.mu.Unlock()
	if again {
		return errors.New("a sender runs only once")
	}
	workers, ctx := errgroup.WithContext(ctx)
	s.startWorkers(ctx, workers, s.Connections())
	return workers.Wait()
}

func (s *Sender) startWorkers(ctx context.Context, workers *errgroup.Group, n int) {
	for range n {
		workers.Go(func() error { return s.sendSpans(ctx, workers) })
	}
}

func (s *Sender) sendSpans(ctx context.Context, workers *errgroup.Group) error {
	for ctx.Err() == nil {
		shortages := s.window.Shortages()
		release, err := s.window.Acquire(ctx, batchMemory) // first, so that spans leave in their order
		if err != nil {
			return err
		}
		span, pieces := s.nextSpan()
		if span.Len == 0 {
			release()
			s.poster.hedger.enterTail()
			return nil
		}
		began := time.Now()
		wire, err := s.sendSpan(ctx, span, pieces)
		release()
		if err != nil {
			return err
		}
		more := s.adapt(wire, time.Since(began), s.window.Shortages() > shortages)
		if more < 0 {
			return nil
		}
		s.startWorkers(ctx, workers, more)
	}
	return context.Cause(ctx)
}

// adapt returns the change in the number of workers after a batch. A small one is quick on any link, and so is one
// that had the link to itself while other workers lacked memory.
func (s *Sender) adapt(wire int, took time.Duration, lackedMemory bool) (more int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case took > slowBatch && s.connections > FirstConnections, took > stallLimit && s.connections > slowLinkConnections:
		more = -1
	case lackedMemory:
	case took < quickBatch && wire >= blockSize:
		more = min(2, MaxConnections-s.connections)
	case took < stallLimit/2 && wire >= blockSize && s.connections < FirstConnections:
		more = 1
	}
	s.connections += more
	return more
}

func (s *Sender) nextSpan() (layout.Range, []planPiece) {
	most := min(maxData, s.poster.burst())
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.plan.cut(min(most, max(smallBatch, s.plan.cost/int64(s.connections))))
}

// sendSpan returns the bytes that it has put on the wire.
func (s *Sender) sendSpan(ctx context.Context, span layout.Range, pieces []planPiece) (wire int, err error) {
	buf, giveBack := borrowBuffer(int(bytesToRead(pieces)))
	defer giveBack()
	b := &batchBuilder{spanBatch: spanBatch{span: span}, buf: buf}
	for _, p := range pieces {
		if err := b.addPiece(ctx, p, s.images[p.image].Source); err != nil {
			return 0, fmt.Errorf("read image %s at offset %d: %w", s.images[p.image].Key, p.Off, err)
		}
	}
	answer, wire, err := s.post(ctx, b.finish())
	if err == nil && bytes.IndexByte(answer, frameDiffers) >= 0 {
		var second int
		_, second, err = s.post(ctx, b.differing(answer))
		wire += second
	}
	if err != nil {
		return 0, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts.Waiting -= int64(len(buf))
	return wire, nil
}

// post returns a valid answer, and the size of the encoded batch.
func (s *Sender) post(ctx context.Context, b *spanBatch) (answer []byte, wire int, err error) {
	b.waiting = s.Counts().Waiting
	body, giveBack := b.encode(s.row, !s.poster.NoCompress)
	defer giveBack()
	if answer, err = s.poster.post(ctx, body); err != nil {
		return nil, 0, err
	}
	valid := slices.EqualFunc(answer, b.frames, func(a byte, f wireFrame) bool {
		return a == frameDone || a == frameDiffers && f.Kind == sumFrame
	})
	if !valid {
		return nil, 0, errors.New("the other site's response does not match the batch")
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	b.countInto(&s.counts)
	s.counts.Wire += int64(len(body))
	return answer, len(body), nil
}
