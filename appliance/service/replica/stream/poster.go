package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptrace"
	"net/textproto"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
	"lunar/internal/pace"
)

// Limits of a request. The sender cannot see how far its body has come, since the socket takes all of it at
// once. So the receiver says "102 Processing" while a batch gets on, and only silence on all connections counts as a
// stall: on a slow link, they starve each other.
const (
	stallLimit       = 30 * time.Second
	progressInterval = 5 * time.Second
	requestLimit     = 30 * time.Minute // however well it gets on; enough for the slowest link that does not stall
	postAttempts     = 3                // when a connection breaks
	retryPause       = 200 * time.Millisecond
)

// Constants of the rate limit.
const (
	burstsPerSecond = int64(time.Second / pace.Slack)
	requestOverhead = 256 // about the bytes of HTTP's header
)

// batchPoster takes the batches of one transfer to the receiver.
type batchPoster struct {
	SendOptions
	turn  chan struct{} // held while waiting for pacer, so that batches leave one by one
	pacer *pace.Pacer

	hedger *tailHedger
	heard  atomic.Pointer[time.Time] // when any request last made progress
}

func newBatchPoster(opts SendOptions) *batchPoster {
	if opts.Rate == nil {
		opts.Rate = func() int64 { return 0 }
	}
	return &batchPoster{SendOptions: opts, turn: make(chan struct{}, 1), pacer: pace.New(0), hedger: newTailHedger()}
}

// burst returns how many bytes should leave at once.
func (p *batchPoster) burst() int64 {
	if limit := p.Rate(); limit > 0 {
		return burstAt(limit)
	}
	return math.MaxInt64
}

func burstAt(limit int64) int64 { return max(blockSize, limit/burstsPerSecond) }

// awaitRate waits until n bytes may leave. It asks for the rate at least once a second.
func (p *batchPoster) awaitRate(ctx context.Context, n int64) error {
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	for limit := p.Rate(); limit > 0 && n > 0; limit = p.Rate() {
		part := min(n, limit, burstAt(limit))
		p.pacer.SetRate(limit)
		if err := p.pacer.Wait(ctx, part); err != nil {
			return err
		}
		n -= part
	}
	return nil
}

// post returns the receiver's answer.
func (p *batchPoster) post(ctx context.Context, body []byte) ([]byte, error) {
	if p.Local != nil {
		return p.Local.receive(ctx, body)
	}
	for attempt := 1; ; attempt++ {
		if err := p.awaitRate(ctx, int64(len(body))+requestOverhead); err != nil {
			return nil, err
		}
		answer, broken, err := p.postHedged(ctx, body)
		if !broken {
			return answer, err
		}
		if attempt == postAttempts {
			return nil, api.Errorf(api.Unavailable, "the connection to the other site was lost: %v", err)
		}
		if err := clock.Sleep(ctx, retryPause); err != nil {
			return nil, err
		}
	}
}

// postOnce reports as broken a failure that another connection may not have.
func (p *batchPoster) postOnce(ctx context.Context, body []byte) (answer []byte, broken bool, err error) {
	ctx, release := p.limitStalls(ctx)
	defer release()
	lent := &lentBody{rest: body}
	defer lent.withdraw()
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, p.URL, lent)
	if err != nil {
		return nil, false, err
	}
	req.ContentLength = int64(len(body))
	req.Header.Set("Content-Type", "application/octet-stream")
	resp, err := p.Client.Do(req)
	if err == nil {
		defer func() { _ = resp.Body.Close() }()
		if resp.StatusCode != http.StatusOK {
			return nil, false, p.refusal(resp)
		}
		p.heard.Store(new(time.Now()))
		answer, err = io.ReadAll(io.LimitReader(resp.Body, maxFrames+1))
	}
	if err != nil && ctx.Err() != nil {
		return nil, errors.Is(context.Cause(ctx), errStarved), context.Cause(ctx)
	}
	return answer, err != nil, err
}

// lentBody keeps a transport, which may read on after its request has ended, from a buffer's next content.
type lentBody struct {
	mu   sync.Mutex
	rest []byte
}

func (b *lentBody) Read(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.rest) == 0 {
		return 0, io.EOF
	}
	n := copy(p, b.rest)
	b.rest = b.rest[n:]
	return n, nil
}

func (b *lentBody) withdraw() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.rest = nil
}

var errStarved = errors.New("it has made no progress while other connections have")

// limitStalls returns the context for one request.
func (p *batchPoster) limitStalls(ctx context.Context) (_ context.Context, release func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	fail := func(format string, d time.Duration) func() {
		return func() { cancel(api.Errorf(api.Unavailable, format, d)) }
	}
	silence := func() time.Duration { return time.Since(*cmp.Or(p.heard.Load(), &time.Time{})) }
	stop := onStall(silence, fail("the other site has accepted no data for %v", stallLimit))
	whole := time.AfterFunc(requestLimit, fail("the other site has not accepted a batch of data within %v",
		requestLimit))
	starved := time.AfterFunc(starvedLimit-stallLimit, func() { cancel(errStarved) }) // before the receiver refuses
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{Got1xxResponse: func(int, textproto.MIMEHeader) error {
		starved.Reset(starvedLimit - stallLimit)
		p.heard.Store(new(time.Now()))
		return nil
	}})
	return ctx, func() {
		cancel(nil)
		stop()
		whole.Stop()
		starved.Stop()
	}
}

// onStall calls stalled once silence reaches stallLimit, but neither within stallLimit nor after stop has returned.
func onStall(silence func() time.Duration, stalled func()) (stop func()) {
	var mu sync.Mutex
	var timer *time.Timer
	mu.Lock()
	defer mu.Unlock()
	timer = time.AfterFunc(stallLimit, func() {
		mu.Lock()
		defer mu.Unlock()
		switch left := stallLimit - silence(); {
		case timer == nil:
		case left > 0:
			timer.Reset(left)
		default:
			stalled()
		}
	})
	return func() {
		mu.Lock()
		defer mu.Unlock()
		timer.Stop()
		timer = nil
	}
}

func (p *batchPoster) refusal(resp *http.Response) error {
	if p.Refusal != nil {
		if err := p.Refusal(resp); err != nil {
			return err
		}
	}
	return fmt.Errorf("the other site has answered a batch of data with status %d", resp.StatusCode)
}
