package stream

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"lunar/appliance/api"
	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/internal/memory"
	"lunar/internal/seeds"
)

func inBubble(t *testing.T, test func(t *testing.T, r *testRig)) {
	// Their channels are made at the first use, and must belong to no bubble.
	_, _ = decompressor().DecodeAll(compressor().EncodeAll([]byte{1}, nil), nil)
	synctest.Test(t, func(t *testing.T) { test(t, newRig(t)) })
}

// addRandomImage makes stretches of holes, data and written zeroes, before and after. It returns the bytes
// of data that a map calls changed.
func addRandomImage(r *testRig, rng *rand.Rand) (changed int64) {
	var near, far []byte
	var m coordinator.SnapshotMap
	basis := Basis(rng.IntN(3))
	stretch := func(n int64) (p []byte, mapped bool) {
		switch rng.IntN(4) {
		case 0:
			return make([]byte, n), false
		case 1:
			return make([]byte, n), true
		case 2:
			return bytes.Repeat([]byte{byte(1 + rng.IntN(255))}, int(n)), true
		}
		return randomBytes(rng.Uint64(), n), true
	}
	for range rng.IntN(12) {
		n := []int64{layout.Sector, unit, 20 * unit, 100 * unit}[rng.IntN(4)] * (1 + rng.Int64N(3))
		c := change(int64(len(near)), n)
		before, was := stretch(n)
		if basis == Empty {
			before, was = make([]byte, n), false
		}
		after, is := before, was
		if differs := rng.IntN(2) == 0; differs {
			after, is = stretch(n)
			if c.New = !was; was || is {
				m.Changes = append(m.Changes, c)
			}
			if is {
				changed += n
			}
		}
		if is {
			m.Data = append(m.Data, c)
		}
		near, far = append(near, after...), append(far, before...)
	}
	if basis == Unknown {
		m.Changes = nil
	}
	r.add(basis, near, far, m)
	if len(near) > 0 {
		r.sources[len(r.sources)-1].Size -= rng.Int64N(layout.Sector)
	}
	if basis == Unknown {
		return int64(len(near)) // sums tell only of whole blocks
	}
	return changed
}

// Batches arrive in any order or twice, connections break, and the receiver loses what it has not flushed.
func TestImagesArriveThroughFaults(t *testing.T) {
	for _, seed := range seeds.List(t, 40) {
		inBubble(t, func(t *testing.T, r *testRig) {
			t.Logf("seed %d", seed)
			rng, changed := rand.New(rand.NewPCG(seed, 1)), int64(0)
			for range rng.IntN(6) {
				changed += addRandomImage(r, rng)
			}
			r.opts.NoCompress = seed%2 == 0
			var mu sync.Mutex
			plain := r.around
			r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
				mu.Lock()
				delay, fate := time.Duration(rng.Int64N(int64(20*time.Second))), rng.IntN(8)
				mu.Unlock()
				time.Sleep(delay)
				if fate != 0 {
					serve()
				}
				if fate <= 1 {
					panic(http.ErrAbortHandler)
				}
			}
			for range 3 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rng.Int64N(int64(30*time.Second))))
				r.open().Run(ctx)
				cancel()
				time.Sleep(time.Minute)
				synctest.Wait() // unlike the sleep, it orders what follows after the handlers
				for _, f := range r.files {
					f.losePower()
				}
			}
			r.around = plain
			if c := r.transfer(); c.Sent > changed {
				t.Errorf("%d bytes were sent for %d that changed", c.Sent, changed)
			}
		})
	}
}

func TestOnlyChangesTravel(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		far := randomBytes(1, 4*mib)
		near := slices.Clone(far)
		copy(near[unit:], randomBytes(2, unit))
		clear(near[mib : 2*mib])             // a hole
		clear(near[3*mib : 3*mib+blockSize]) // written zeroes
		f := r.add(Base, near, far, coordinator.SnapshotMap{
			Data: []coordinator.Change{change(0, mib), change(2*mib, 2*mib)},
			// The base was larger.
			Changes: []coordinator.Change{change(unit, unit), change(mib, mib), change(3*mib, blockSize),
				change(4*mib, mib)},
		})
		same := r.add(Base, far, far, coordinator.SnapshotMap{Data: []coordinator.Change{change(0, 4*mib)}})
		if waiting := r.open().Counts().Waiting; waiting != unit+blockSize {
			t.Errorf("%d bytes are waiting", waiting)
		}
		c := r.transfer()
		if c.Sent != unit || f.written != unit || c.Changed != unit+mib+blockSize || c.Wire > unit+kib {
			t.Errorf("%+v, and %d bytes written", c, f.written)
		}
		if far := r.receiver.Counts(); far != c {
			t.Errorf("the receiver counts %+v, the sender %+v", far, c)
		}
		if same.calls != 0 {
			t.Error("an image without changes was used")
		}
	})
}

func TestThinStaysThin(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		data := make([]byte, 8*mib)
		copy(data[5*mib:], randomBytes(1, blockSize))
		f := r.addNew(data)
		if r.transfer(); f.written != blockSize || f.calls != 1 {
			t.Errorf("%d bytes were written in %d calls", f.written, f.calls)
		}
	})
}

func TestSumsFindWhatDiffers(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		near := randomBytes(1, 8*mib)
		far := slices.Clone(near)
		far[0]++
		far[5*mib-1]++
		clear(near[7*mib:])
		f := r.add(Unknown, near, far, coordinator.SnapshotMap{Data: []coordinator.Change{change(0, 7*mib)}})
		c := r.transfer()
		if c.Sent != 2*blockSize || f.written != c.Sent || c.Changed != c.Sent || c.Wire > c.Sent+16*kib {
			t.Errorf("%+v, and %d bytes written", c, f.written)
		}
	})
}

func TestEqualSumsAreFlushed(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		data := randomBytes(1, unit)
		f := r.add(Unknown, data, data, coordinator.SnapshotMap{Data: []coordinator.Change{change(0, unit)}})
		clear(f.durable)
		r.transfer()
	})
}

func TestCompression(t *testing.T) {
	text := bytes.Repeat([]byte("a line of a log\n"), mib/16)
	for name, c := range map[string]struct {
		data        []byte
		off         bool
		least, most int64
	}{
		"text":     {text, false, 0, mib / 10},
		"text off": {text, true, mib, mib + kib},
		"mixed":    {slices.Concat(randomBytes(1, mib/2), text[:mib/2]), false, mib / 2, mib * 6 / 10},
		"random":   {randomBytes(1, mib), false, mib, mib + kib},
	} {
		inBubble(t, func(t *testing.T, r *testRig) {
			r.addNew(c.data)
			r.opts.NoCompress = c.off
			if got := r.transfer(); got.Sent != mib || got.Wire < c.least || got.Wire > c.most {
				t.Errorf("%s: %+v", name, got)
			}
		})
	}
}

func TestSmallImagesShareRoundTrips(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		for i := range 256 {
			r.addNew(randomBytes(uint64(i), unit))
		}
		r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
			time.Sleep(time.Second)
			serve()
		}
		start := time.Now()
		if r.transfer(); time.Since(start) > time.Second {
			t.Errorf("they took %v round trips", time.Since(start).Seconds())
		}
	})
}

func TestRateLimit(t *testing.T) {
	for _, limit := range []int64{kib, 100 * kib, 2 * mib} {
		inBubble(t, func(t *testing.T, r *testRig) {
			r.addNew(randomBytes(1, 4*mib))
			r.opts.Rate = func() int64 { return limit }
			start := time.Now()
			var arrived atomic.Int64
			r.around = func(_ http.ResponseWriter, req *http.Request, serve func()) {
				allowed := int64(time.Since(start).Seconds()*float64(limit)) + burstAt(limit)
				if n := arrived.Add(req.ContentLength); n > allowed {
					t.Errorf("%d bytes after %v at %d a second", n, time.Since(start), limit)
				}
				serve()
			}
			r.transfer()
			if got := 4 * mib / time.Since(start).Seconds(); got < 0.95*float64(limit) {
				t.Errorf("%.0f bytes a second of %d", got, limit)
			}
		})
	}
}

func TestRateChangesUnderWay(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.addNew(randomBytes(1, mib))
		var limit atomic.Int64
		limit.Store(10)
		r.opts.Rate = limit.Load
		time.AfterFunc(time.Minute, func() { limit.Store(0) })
		start := time.Now()
		if r.transfer(); time.Since(start) > time.Minute+time.Second {
			t.Errorf("it took %v", time.Since(start))
		}
	})
}

func TestTransferContinuesAtCheckpoint(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		f := r.addNew(randomBytes(1, 6*mib))
		r.opts.Rate = func() int64 { return 100 * kib }
		ctx, cancel := context.WithTimeout(t.Context(), 45*time.Second)
		defer cancel()
		s := r.open()
		if err := s.Run(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		near, far := s.Counts().Waiting, r.receiver.Counts().Waiting
		if near < mib || near > 2*mib || far < near || far > near+(FirstConnections+4)*blockSize {
			t.Errorf("waiting: %d at the sender, %d at the receiver", near, far)
		}
		if s.Run(t.Context()) == nil {
			t.Error("a second run has passed over the spans that failed")
		}
		f.losePower()
		if c := r.transfer(); c.Sent > 3*mib {
			t.Errorf("%d bytes were sent after the break", c.Sent)
		}
	})
}

func TestCheckpointLeavesOutWhatArrivesDuringItsFlush(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		f := r.addNew(make([]byte, 2*unit))
		r.open()
		f.onSync = func() { r.deliver(dataBatch(unit, unit)) }
		time.Sleep(checkpointInterval)
		if err := r.deliver(dataBatch(0, unit)); err != nil || r.checkpoint != unit {
			t.Fatalf("checkpoint %d, %v", r.checkpoint, err)
		}
		f.onSync = nil
		if err := r.receiver.Finish(t.Context()); err != nil || f.durable[unit] == 0 {
			t.Fatalf("the second batch is not durable: %v", err)
		}
	})
}

func TestFinishNeedsEverySpan(t *testing.T) {
	for missing := range int64(3) {
		inBubble(t, func(t *testing.T, r *testRig) {
			f := r.addNew(make([]byte, 3*unit))
			r.open()
			for i := range int64(3) {
				if i != missing {
					r.deliver(dataBatch(i*unit, unit))
					r.deliver(dataBatch(i*unit, unit))
				}
			}
			wantCode(t, r.receiver.Finish(t.Context()), api.Failed)
			wantCode(t, r.deliver(dataBatch(missing*unit, unit)), api.Failed)
			if r.checkpoint != missing*unit || f.written != 2*unit {
				t.Errorf("checkpoint %d, %d bytes written", r.checkpoint, f.written)
			}
		})
	}
}

func TestDifferingSumLeavesSpanOpen(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.addNew(make([]byte, unit))
		r.open()
		b := dataBatch(0, unit)
		b.frames[0].Kind, b.contents = sumFrame, b.contents[:32]
		if err := r.deliver(b); err != nil {
			t.Fatal(err)
		}
		wantCode(t, r.receiver.Finish(t.Context()), api.Failed)
	})
}

func TestGapsAreBounded(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.addNew(make([]byte, mib))
		r.open()
		for i := range int64(maxGaps) {
			if err := r.deliver(dataBatch(i*kib+layout.Sector, layout.Sector)); err != nil {
				t.Fatal(err)
			}
		}
		wantCode(t, r.deliver(dataBatch(mib-kib, kib)), api.Invalid)
	})
}

func TestFullVolumeReachesSender(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		f := r.addNew(randomBytes(1, mib))
		f.writeErr = api.Errorf(api.Full, "the volume is full")
		err := r.open().Run(t.Context())
		if wantCode(t, err, api.Full); !strings.Contains(err.Error(), "the volume is full") {
			t.Error(err)
		}
		if r.receiver.Finish(t.Context()) == nil || r.checkpoint != 0 {
			t.Errorf("it has finished, or come to %d", r.checkpoint)
		}
	})
}

func TestFailedFlushIsNotForgotten(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		f := r.addNew(randomBytes(1, mib))
		f.syncErr = io.ErrShortWrite
		if err := r.open().Run(t.Context()); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := r.receiver.Finish(t.Context()); !errors.Is(err, io.ErrShortWrite) || r.checkpoint != 0 {
				t.Fatalf("checkpoint %d, %v", r.checkpoint, err)
			}
		}
	})
}

func TestScatteredWritesOfABatchOverlap(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		const rounds, latency = 3, 10 * time.Millisecond
		r.addNew(make([]byte, mib)).onWrite = func(context.Context) error {
			time.Sleep(latency)
			return nil
		}
		r.open()
		b := &spanBatch{span: layout.Range{Len: mib}, contents: randomBytes(1, rounds*maxApplying*unit)}
		for i := range int64(rounds * maxApplying) {
			b.frames = append(b.frames, wireFrame{dataFrame, 0, layout.Range{Off: 2 * i * unit, Len: unit}})
		}
		began := time.Now()
		if err := r.deliver(b); err != nil || time.Since(began) != rounds*latency {
			t.Errorf("%d writes of %v took %v: %v", len(b.frames), latency, time.Since(began), err)
		}
		for _, other := range []wireFrame{{Kind: sumFrame}, {Kind: dataFrame, Image: 1}} {
			b.frames[1] = other
			if n := b.concurrency(); n != 1 {
				t.Errorf("%d frames are applied at once beside %+v", n, other)
			}
		}
	})
}

func TestCloseWaitsForWrites(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		var ended atomic.Bool
		r.addNew(make([]byte, unit)).onWrite = func(ctx context.Context) error {
			<-ctx.Done()
			time.Sleep(time.Second)
			ended.Store(true)
			return ctx.Err()
		}
		r.open()
		go r.deliver(dataBatch(0, unit))
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := r.receiver.Close(ctx); err == nil || !ended.Load() {
			t.Errorf("the write goes on: %v", err)
		}
	})
}

// slowBody takes a second for each read of 4 KiB.
type slowBody struct{ io.ReadCloser }

func (b slowBody) Read(p []byte) (int, error) {
	time.Sleep(time.Second)
	return b.ReadCloser.Read(p[:min(len(p), unit)])
}

func TestSlowLinkIsNoStall(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.addNew(randomBytes(1, 4*mib))
		r.around = func(_ http.ResponseWriter, req *http.Request, serve func()) {
			body := req.Body
			req.Body = slowBody{body}
			serve()
			req.Body = body
		}
		start := time.Now()
		if r.transfer(); time.Since(start) < 2*stallLimit || r.receiver.Idle() > time.Second {
			t.Errorf("it took %v, and the receiver is idle for %v", time.Since(start), r.receiver.Idle())
		}
	})
}

func TestStarvedConnectionIsNoStall(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		r.addNew(randomBytes(1, 4*mib))
		var requests atomic.Int32
		r.around = func(_ http.ResponseWriter, req *http.Request, serve func()) {
			if requests.Add(1) == 1 {
				time.Sleep(2 * stallLimit)
			}
			body := req.Body
			req.Body = slowBody{body}
			serve()
			req.Body = body
		}
		r.transfer()
	})
}

func TestLostAnswerIsAskedForAgain(t *testing.T) {
	inBubble(t, func(t *testing.T, r *testRig) {
		f := r.addNew(randomBytes(1, unit))
		var requests atomic.Int32
		r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
			if serve(); requests.Add(1) == 1 {
				panic(http.ErrAbortHandler)
			}
		}
		if c := r.transfer(); c.Sent != unit || f.written != unit || requests.Load() != 2 {
			t.Errorf("%+v, and %d bytes written by %d requests", c, f.written, requests.Load())
		}
	})
}

func TestSlowFlushIsNoStall(t *testing.T) {
	for flush, arrives := range map[time.Duration]bool{diskLimit: true, 2 * diskLimit: false} {
		inBubble(t, func(t *testing.T, r *testRig) {
			r.addNew(randomBytes(1, unit)).onSync = func() { time.Sleep(flush) }
			s := r.open()
			time.Sleep(checkpointInterval)
			if err := s.Run(t.Context()); (err == nil) != arrives {
				t.Errorf("a flush of %v: %v", flush, err)
			}
		})
	}
}

func TestSenderGivesUp(t *testing.T) {
	for name, c := range map[string]struct {
		far   func(w http.ResponseWriter)
		after time.Duration
	}{
		"silence": {func(http.ResponseWriter) { time.Sleep(requestLimit) }, stallLimit},
		"breaks":  {func(http.ResponseWriter) { panic(http.ErrAbortHandler) }, (postAttempts - 1) * retryPause},
		"endless progress": {func(w http.ResponseWriter) {
			for range 100 {
				w.WriteHeader(http.StatusProcessing)
				time.Sleep(20 * time.Second)
			}
		}, requestLimit},
		"no answer":      {func(http.ResponseWriter) {}, 0},
		"a wrong answer": {func(w http.ResponseWriter) { w.Write([]byte{frameDiffers}) }, 0},
	} {
		inBubble(t, func(t *testing.T, r *testRig) {
			r.addNew(randomBytes(1, unit))
			r.around = func(w http.ResponseWriter, _ *http.Request, _ func()) { c.far(w) }
			start := time.Now()
			if err := r.open().Run(t.Context()); err == nil || time.Since(start) != c.after {
				t.Errorf("%s: %v after %v", name, err, time.Since(start))
			}
		})
	}
}

func TestReceiverGivesUp(t *testing.T) {
	for length, after := range map[int64]time.Duration{mib: stallLimit, MaxBatchBytes + 1: 0, -1: 0} {
		inBubble(t, func(t *testing.T, r *testRig) {
			r.addNew(make([]byte, mib))
			r.open()
			served, start := make(chan time.Duration, 1), time.Now()
			r.around = func(_ http.ResponseWriter, _ *http.Request, serve func()) {
				serve()
				served <- time.Since(start)
			}
			silent, w := io.Pipe()
			defer w.Close()
			body := io.MultiReader(bytes.NewReader(zeroBlock[:]), silent)
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, r.opts.URL, body) // nobody reads the answer
			req.ContentLength = length
			go r.opts.Client.Do(req)
			if took := <-served; took != after {
				t.Errorf("a body of %d bytes was awaited for %v", length, took)
			}
		})
	}
}

func TestBadPlansAreRefused(t *testing.T) {
	unordered := coordinator.SnapshotMap{Data: []coordinator.Change{change(unit, unit), change(0, unit)}}
	for name, c := range map[string]struct {
		images []SourceImage
		from   int64
	}{
		"checkpoint beyond the end": {[]SourceImage{{Size: unit}}, 2 * unit},
		"negative checkpoint":       {[]SourceImage{{Size: unit}}, -unit},
		"checkpoint in a sector":    {[]SourceImage{{Size: unit}}, 1},
		"negative size":             {[]SourceImage{{Size: -1}}, 0},
		"sizes that overflow":       {slices.Repeat([]SourceImage{{Size: layout.MaxSize}}, 16), 0},
		"unordered map":             {[]SourceImage{{Size: mib, Map: unordered}}, 0},
	} {
		if _, err := NewSender(c.images, SendOptions{From: c.from, Memory: memory.Jobs()}); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

// The spans leave no gap, and none has more than the receiver accepts.
func TestSpansFitIntoBatches(t *testing.T) {
	const size = 1 << 40
	for _, seed := range seeds.List(t, 30) {
		rng := rand.New(rand.NewPCG(seed, 2))
		var m coordinator.SnapshotMap
		longest := int64(1) << rng.IntN(14)
		for off := int64(0); len(m.Data) < 3000; {
			c := change(off+rng.Int64N(longest)*layout.Sector, (1+rng.Int64N(longest))*layout.Sector)
			m.Data, off = append(m.Data, c), c.End()
		}
		m.Changes = []coordinator.Change{change(0, size)}
		s, err := NewSender([]SourceImage{{Size: size, Basis: Basis(seed % 3), Map: m}},
			SendOptions{Memory: memory.Jobs()})
		if err != nil {
			t.Fatal(err)
		}
		for next := int64(0); next < size; {
			span, pieces := s.nextSpan()
			frames := 2*len(pieces) + int(bytesToRead(pieces)/blockSize)
			if span.Off != next || span.Len <= 0 || bytesToRead(pieces) > maxData || frames > maxFrames {
				t.Fatalf("seed %d: at %d comes %v with %d pieces", seed, next, span, len(pieces))
			}
			next = span.End()
		}
	}
}

func TestConnectionsFitTheLink(t *testing.T) {
	const quick, slow = quickBatch / 2, 2 * slowBatch
	random, text := randomBytes(1, 32*mib), bytes.Repeat([]byte("text"), 8*mib)
	for name, c := range map[string]struct {
		data              []byte
		delay             time.Duration
		first, most, last int
	}{
		"a quick link":    {random, quick, 0, MaxConnections, MaxConnections},
		"a slow link":     {random, slow, 0, FirstConnections, FirstConnections},
		"small batches":   {text, quick, 0, FirstConnections, FirstConnections},
		"a crawling link": {random, 2 * stallLimit, 0, FirstConnections, slowLinkConnections},
		"no longer quick": {random, slow, MaxConnections, MaxConnections, FirstConnections},
	} {
		inBubble(t, func(t *testing.T, r *testRig) {
			var mu sync.Mutex
			underWay, most := 0, 0
			count := func(n int) {
				mu.Lock()
				defer mu.Unlock()
				underWay += n
				most = max(most, underWay)
			}
			r.addNew(c.data)
			r.opts.Connections = c.first
			r.around = func(w http.ResponseWriter, _ *http.Request, serve func()) {
				count(1)
				for range 4 {
					time.Sleep(c.delay / 4)
					w.WriteHeader(http.StatusProcessing)
				}
				count(-1)
				serve()
			}
			s := r.open()
			if err := errors.Join(s.Run(t.Context()), r.receiver.Finish(t.Context())); err != nil {
				t.Fatal(err)
			}
			if most != c.most || s.Connections() != c.last {
				t.Errorf("%s: %d at most and %d at last, want %d and %d", name, most, s.Connections(), c.most, c.last)
			}
		})
	}
}
