package remote

import (
	"io"
	"net/http"
	"sync"
	"time"
)

const (
	// stallLimit bounds one read from a client that does not send, and one write to a client that
	// does not read. A call as a whole may take any time.
	stallLimit = time.Minute
	// drainLimit bounds the HTTP server's wait for the rest of a body that nobody wants.
	drainLimit = time.Second
)

// timedExchange is a request's body and its response, with a deadline for each read and write. No
// deadline is left between them: it would end a quiet stream.
type timedExchange struct {
	http.ResponseWriter
	body    io.ReadCloser
	control *http.ResponseController
	limit   time.Duration

	mu       sync.Mutex // guards what follows; an upload's read may outlast its handler
	unread   bool       // the body has not ended
	finished bool
}

func newTimedExchange(w http.ResponseWriter, r *http.Request, limit time.Duration) *timedExchange {
	return &timedExchange{ResponseWriter: w, body: r.Body, control: http.NewResponseController(w), limit: limit, unread: r.ContentLength != 0}
}

// Read implements io.Reader.
func (x *timedExchange) Read(p []byte) (int, error) {
	x.setReadDeadline(time.Now().Add(x.limit), false)
	n, err := x.body.Read(p)
	x.setReadDeadline(time.Time{}, err == io.EOF)
	return n, err
}

func (x *timedExchange) setReadDeadline(at time.Time, ended bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.finished && x.unread {
		_ = x.control.SetReadDeadline(at)
		x.unread = !ended
	}
}

// Close implements io.Closer. The HTTP server closes the body.
func (x *timedExchange) Close() error { return nil }

// Write implements http.ResponseWriter.
func (x *timedExchange) Write(p []byte) (int, error) {
	x.beginWrite()
	defer x.endWrite()
	return x.ResponseWriter.Write(p)
}

// FlushError is called by http.ResponseController.
func (x *timedExchange) FlushError() error {
	x.beginWrite()
	defer x.endWrite()
	return x.control.Flush()
}

// beginWrite also bounds reading, because the HTTP server discards an unread body first.
func (x *timedExchange) beginWrite() {
	now := time.Now()
	x.setReadDeadline(now.Add(drainLimit), false)
	_ = x.control.SetWriteDeadline(now.Add(x.limit))
}

func (x *timedExchange) endWrite() { _ = x.control.SetWriteDeadline(time.Time{}) }

// Unwrap lets http.ResponseController reach Hijack.
func (x *timedExchange) Unwrap() http.ResponseWriter { return x.ResponseWriter }

// finish bounds what the HTTP server does after the handler has returned.
func (x *timedExchange) finish() {
	x.beginWrite()
	x.mu.Lock()
	defer x.mu.Unlock()
	x.finished = true
}
