package stream

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/api"
	"lunar/internal/memory"
)

// Limits of a receiver.
const (
	checkpointInterval = 10 * time.Second
	maxReceiving       = MaxConnections + FirstConnections // batches in memory; those of broken connections linger
	maxApplying        = 16                                // frames of one batch that are applied at once
	maxSyncing         = 16                                // images that are flushed at once
)

// ReceiveOptions says where a transfer begins, and who remembers how far it has come.
type ReceiveOptions struct {
	From int64 // a checkpoint of an earlier transfer into the same files, or 0
	// Checkpoint stores a position before which all has arrived and is durable. It holds for the same point,
	// if each image has the same Basis or Unknown. Calls come one at a time.
	Checkpoint func(ctx context.Context, position int64) error

	Memory *memory.Budget // batches wait on their connections for a time while it is short
}

// Receiver applies the batches of one transfer. After a failure of a Sink or of Checkpoint it refuses
// everything, since it cannot know what the files hold beyond the last checkpoint.
type Receiver struct {
	images []SinkImage
	row    *imageRow
	store  func(ctx context.Context, position int64) error
	slots  chan struct{}

	window   *memory.BufferWindow
	patience time.Duration // of a batch that waits for the window

	applying sync.WaitGroup
	aborted  context.Context // ends when Finish or Close can wait no longer
	abort    context.CancelFunc

	flushing sync.Mutex // held during a checkpoint; guards stored
	stored   int64

	mu        sync.Mutex
	applied   spanSet
	unflushed map[uint32]bool // by image
	counts    Counts
	heard     time.Time
	flushed   time.Time
	closed    bool
	failure   error
}

// NewReceiver prepares for a transfer. It starts no goroutine.
func NewReceiver(images []SinkImage, opts ReceiveOptions) (*Receiver, error) {
	row, err := newImageRow(len(images), func(i int) (string, int64) { return images[i].Key, images[i].Size })
	if err != nil {
		return nil, err
	}
	if err := row.checkCheckpoint(opts.From); err != nil {
		return nil, err
	}
	r := &Receiver{images: images, row: row, store: opts.Checkpoint, slots: make(chan struct{}, maxReceiving),
		stored: opts.From, applied: spanSet{{Len: opts.From}}, unflushed: map[uint32]bool{},
		window: opts.Memory.NewBufferWindow(), patience: memoryPatience, heard: time.Now(), flushed: time.Now()}
	r.aborted, r.abort = context.WithCancel(context.Background())
	return r, nil
}

// Counts returns what has been applied.
func (r *Receiver) Counts() Counts {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.counts
}

// Idle returns the time since a batch last got on.
func (r *Receiver) Idle() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.heard)
}

func (r *Receiver) hear() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.heard = time.Now()
}

// Finish is like Close, but returns nil only if all of the point has arrived and is durable.
func (r *Receiver) Finish(ctx context.Context) error {
	if err := r.Close(ctx); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if at := r.applied.watermark(); at < r.row.end() {
		return api.Errorf(api.Failed, "the point was received only up to byte %d of %d", at, r.row.end())
	}
	return nil
}

// Close refuses further batches, waits for those that are being written, and makes a last checkpoint. If ctx
// ends, it cancels the writes. No Sink is used after it has returned, and no Checkpoint made.
func (r *Receiver) Close(ctx context.Context) error {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	defer context.AfterFunc(ctx, r.abort)()
	r.applying.Wait()
	return r.checkpoint(ctx)
}

// receive applies an encoded batch and returns the answer.
func (r *Receiver) receive(ctx context.Context, body []byte) ([]byte, error) {
	room, giveBack := borrowBuffer(maxData)
	defer giveBack()
	b, err := decodeBatch(body, room, r.row)
	if err != nil {
		return nil, api.Errorf(api.Invalid, "a batch of data is refused: %v", err)
	}
	repeated, err := r.enter(b)
	if err != nil {
		return nil, err
	}
	defer r.applying.Done()
	answer := bytes.Repeat([]byte{frameDone}, len(b.frames))
	if repeated {
		return answer, nil
	}
	// A connection that breaks must not fail a write, and with it the receiver.
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(r.aborted, cancel)() //nolint:contextcheck // the receiver's end cancels it instead
	if err := r.applyFrames(ctx, b, answer); err != nil {
		return nil, r.fail(err)
	}
	due, err := r.record(b, len(body), bytes.IndexByte(answer, frameDiffers) < 0)
	if due {
		err = r.checkpoint(ctx)
	}
	return answer, err
}

// enter adds to applying unless it fails.
func (r *Receiver) enter(b *spanBatch) (repeated bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failure != nil {
		return false, r.failure
	}
	if r.closed {
		return false, api.Errorf(api.Failed, "the transfer has ended")
	}
	r.applying.Add(1)
	return r.applied.contains(b.span), nil
}

// fail returns the first failure.
func (r *Receiver) fail(err error) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.failure == nil {
		r.failure = err
	}
	return r.failure
}

// applyFrames fills in the answer. Frames do not overlap, and concurrent writes share the commit that saves their
// old data for the previous point.
func (r *Receiver) applyFrames(ctx context.Context, b *spanBatch, answer []byte) error {
	frames, ctx := errgroup.WithContext(ctx)
	frames.SetLimit(b.concurrency())
	rest := b.contents
	for i, f := range b.frames {
		content := rest[:f.contentSize()]
		rest = rest[len(content):]
		frames.Go(func() (err error) {
			if answer[i], err = r.applyFrame(ctx, f, content); err != nil {
				return fmt.Errorf("image %s at offset %d: %w", r.images[f.Image].Key, f.Off, err)
			}
			return nil
		})
	}
	return frames.Wait()
}

// concurrency returns how many frames to apply at once. Sums and different images share no commit, and each would
// cost a buffer or an open file.
func (b *spanBatch) concurrency() int {
	for _, f := range b.frames {
		if f.Kind == sumFrame || f.Image != b.frames[0].Image {
			return 1
		}
	}
	return maxApplying
}

func (r *Receiver) applyFrame(ctx context.Context, f wireFrame, content []byte) (answer byte, err error) {
	if err := ctx.Err(); err != nil {
		return 0, err
	}
	sink := r.images[f.Image].Sink
	switch f.Kind {
	case dataFrame:
		return frameDone, sink.WriteAt(ctx, content, f.Off)
	case sumFrame:
		present, giveBack := borrowBuffer(int(f.Len))
		defer giveBack()
		if err := sink.ReadAt(ctx, present, f.Off); err != nil {
			return 0, err
		}
		if sum := sha256.Sum256(present); !bytes.Equal(sum[:], content) {
			return frameDiffers, nil
		}
		return frameDone, nil
	default:
		return frameDone, sink.Discard(ctx, f.Off, f.Len)
	}
}

// record notes a batch whose frames have been applied, and reports whether a checkpoint is due.
func (r *Receiver) record(b *spanBatch, wire int, complete bool) (due bool, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	// An equal sum needs a flush too: it may be that of what an earlier transfer wrote and never flushed.
	for _, f := range b.frames {
		r.unflushed[f.Image] = true
	}
	if r.applied.contains(b.span) {
		return false, nil
	}
	if complete && !r.applied.add(b.span) {
		return false, api.Errorf(api.Invalid, "a batch of data is refused: more than %d earlier batches are missing",
			maxGaps)
	}
	if r.counts.Wire == 0 || b.waiting < r.counts.Waiting {
		r.counts.Waiting = b.waiting
	}
	if r.applied.watermark() == r.row.end() {
		r.counts.Waiting = 0
	}
	b.countInto(&r.counts)
	r.counts.Wire += int64(wire)
	if time.Since(r.flushed) < checkpointInterval {
		return false, nil
	}
	r.flushed = time.Now()
	return true, nil
}

// checkpoint flushes all that has been recorded, and then stores the watermark from before the flush.
func (r *Receiver) checkpoint(ctx context.Context) error {
	r.flushing.Lock()
	defer r.flushing.Unlock()
	r.mu.Lock()
	position, unflushed, failure := r.applied.watermark(), r.unflushed, r.failure
	r.unflushed = map[uint32]bool{}
	r.mu.Unlock()
	if failure != nil {
		return failure
	}
	var flushes errgroup.Group
	flushes.SetLimit(maxSyncing)
	for image := range unflushed {
		flushes.Go(func() error {
			if err := r.images[image].Sink.Sync(ctx); err != nil {
				return fmt.Errorf("flush image %s: %w", r.images[image].Key, err)
			}
			return nil
		})
	}
	err := flushes.Wait()
	if err == nil && position > r.stored && r.store != nil {
		err = r.store(ctx, position)
	}
	if err != nil {
		return r.fail(err)
	}
	r.stored = position
	return nil
}
