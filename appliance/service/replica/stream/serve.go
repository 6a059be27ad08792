package stream

import (
	"context"
	"io"
	"net/http"
	"sync"
	"time"

	"lunar/appliance/api"
)

// readStep is how much of any body has to arrive within stallLimit. It is one record of TLS.
const readStep = 16 << 10

// starvedLimit is how long one connection may deliver nothing while others make progress.
const starvedLimit = 5 * time.Minute

// diskLimit is how long a sender is asked to wait for the writes and the flush of one batch.
const diskLimit = 5 * time.Minute

// memoryPatience is how long a batch may lie unread for lack of memory. The sockets of a site, also those of 0.8, have
// a TCP_USER_TIMEOUT of 30 s, which Linux applies to a closed window even if the peer answers every probe.
const memoryPatience = 15 * time.Second

// Serve answers a request of the Sender. If it returns an error, the caller has to answer with that. It needs
// the server's own ResponseWriter, or one that passes on deadlines and status 102.
func (r *Receiver) Serve(w http.ResponseWriter, req *http.Request) error {
	if req.ContentLength < 0 || req.ContentLength > MaxBatchBytes {
		return api.Errorf(api.Invalid, "a batch of data must state its length, of at most %d bytes", MaxBatchBytes)
	}
	ctx := req.Context()
	unread, cancel := context.WithTimeout(ctx, r.patience)
	defer cancel()
	select {
	case r.slots <- struct{}{}:
		defer func() { <-r.slots }()
	case <-time.After(stallLimit):
		return api.Errorf(api.Unavailable, "more than %d batches of data are in flight", maxReceiving)
	case <-ctx.Done():
		return ctx.Err()
	}
	x := &batchExchange{w: w, control: http.NewResponseController(w), receiver: r, told: time.Now()}
	if release, err := r.window.Acquire(unread, batchMemory); err == nil { // or it goes beyond the window
		defer release()
	}
	body, giveBack := borrowBuffer(int(req.ContentLength))
	defer giveBack()
	err := x.read(req.Body, body)
	var answer []byte
	if err == nil {
		x.whileWorking(func() { answer, err = r.receive(ctx, body) })
	}
	x.limitWrite() // the server lifts it after the answer
	if err == nil {
		w.Header().Set("Content-Type", "application/octet-stream")
		_, _ = w.Write(answer) // the sender repeats a batch without an answer
	}
	return err
}

// batchExchange keeps one request from stalling. Where w has no deadlines, it does without.
type batchExchange struct {
	w        http.ResponseWriter
	control  *http.ResponseController
	receiver *Receiver
	told     time.Time
}

// read leaves the deadline in place if it fails, so that the server does not wait for the rest either.
func (x *batchExchange) read(from io.Reader, body []byte) error {
	stop := onStall(x.receiver.Idle, func() { _ = x.control.SetReadDeadline(time.Now()) })
	for rest := body; len(rest) > 0; {
		_ = x.control.SetReadDeadline(time.Now().Add(starvedLimit))
		n, err := io.ReadFull(from, rest[:min(len(rest), readStep)])
		if err != nil {
			stop()
			return api.Errorf(api.Unavailable, "a batch of data was not received completely: %v", err)
		}
		rest = rest[n:]
		x.progress()
	}
	stop()
	_ = x.control.SetReadDeadline(time.Time{})
	return nil
}

// whileWorking calls work, and reports progress meanwhile: a flush or a discard gives no sign of its own.
func (x *batchExchange) whileWorking(work func()) {
	done := make(chan struct{})
	var reporter sync.WaitGroup
	defer reporter.Wait()
	defer close(done)
	reporter.Go(func() {
		for range diskLimit / progressInterval {
			select {
			case <-done:
				return
			case <-time.After(progressInterval):
				x.progress()
			}
		}
	})
	work()
}

func (x *batchExchange) progress() {
	x.receiver.hear()
	if time.Since(x.told) >= progressInterval {
		x.told = time.Now()
		x.limitWrite()
		x.w.WriteHeader(http.StatusProcessing)
	}
}

func (x *batchExchange) limitWrite() { _ = x.control.SetWriteDeadline(time.Now().Add(stallLimit)) }
