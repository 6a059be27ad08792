package peers

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// Stream declares a POST to a volume's coordinator that reports its progress, with one line of JSON per step. The last
// step carries the result. A stream is not repeatable.
type Stream[In, Step any] struct {
	Path string
	Last func(Step) bool // recognizes the last step
	// Takeover is as for a Route.
	Takeover time.Duration
	// WriteTimeout bounds the wait for a caller that does not read a step. Zero means no limit.
	WriteTimeout time.Duration
}

// StreamHandler reports steps, one at a time, and returns the last step. It may return an error only before its first
// report. Its context ends when the caller disconnects.
type StreamHandler[In, Step any] = func(ctx context.Context, in In, report func(Step) error) (last Step, err error)

// ErrInterrupted is the cause of a NoAnswerError for a stream that has begun, but has ended before its last step.
var ErrInterrupted = errors.New("the response was interrupted")

// Serve registers the handler, for the calls of the other nodes and of this node.
func (s Stream[In, Step]) Serve(c *Client, mux *http.ServeMux, handler StreamHandler[In, Step]) {
	e := routePattern{http.MethodPost, s.Path}
	c.handlers.Store(e, handler)
	serve(c, mux, e, func(ctx context.Context, w http.ResponseWriter, in In) error {
		lines, control := json.NewEncoder(w), http.NewResponseController(w)
		report := func(step Step) error {
			if s.WriteTimeout > 0 {
				_ = control.SetWriteDeadline(time.Now().Add(s.WriteTimeout)) // fails only if the write fails too
			}
			if err := lines.Encode(step); err != nil {
				return err
			}
			return control.Flush()
		}
		last, err := handler(ctx, in, report)
		if err == nil {
			_ = report(last) // the caller notices that it is missing
		}
		return err
	})
}

// OnCoordinator is like Route.OnCoordinator. It passes the steps to report, and returns the last step.
func (s Stream[In, Step]) OnCoordinator(
	ctx context.Context, c *Client, locate Locator, in In, report func(Step) error,
) (Step, error) {
	e := routePattern{http.MethodPost, s.Path}
	return coordinatorCall[Step]{
		client: c, locate: locate, takeover: s.Takeover,
		local: func(ctx context.Context) (last Step, err error) {
			handler, err := handlerOf[StreamHandler[In, Step]](c, e)
			if err != nil {
				return last, err
			}
			return handler(withCaller(ctx, c.deps.Node), in, report)
		},
		remote: func(ctx context.Context, peer records.Member) (last Step, err error) {
			body, err := c.send(ctx, c.transport, peer, e, in)
			if err != nil {
				return last, err
			}
			defer func() { _ = body.Close() }()
			if last, err = s.read(body, report); err != nil {
				return last, &NoAnswerError{peer.Name, fmt.Errorf("%w: %w", ErrInterrupted, err)}
			}
			return last, nil
		},
	}.run(ctx)
}

func (s Stream[In, Step]) read(body io.Reader, report func(Step) error) (last Step, err error) {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, api.MaxBody)
	for lines.Scan() {
		var step Step
		if err := json.Unmarshal(lines.Bytes(), &step); err != nil {
			return last, err
		}
		if s.Last(step) {
			return step, nil
		}
		if err := report(step); err != nil {
			return last, err
		}
	}
	return last, cmp.Or(lines.Err(), io.ErrUnexpectedEOF)
}

// Download declares a POST whose response is a file.
type Download[In any] struct{ Path string }

// Serve registers the function that opens the file. A read error truncates the response, so the caller must verify it.
func (d Download[In]) Serve(c *Client, mux *http.ServeMux, open func(In) (io.ReadCloser, error)) {
	serve(c, mux, routePattern{http.MethodPost, d.Path}, func(_ context.Context, w http.ResponseWriter, in In) error {
		file, err := open(in)
		if err != nil {
			return err
		}
		defer func() { _ = file.Close() }()
		_, _ = io.Copy(w, file)
		return nil
	})
}

// From requests the file from another member. The caller closes it.
func (d Download[In]) From(ctx context.Context, c *Client, peer records.Member, in In) (io.ReadCloser, error) {
	file, err := c.send(ctx, c.transport, peer, routePattern{http.MethodPost, d.Path}, in)
	return file, withoutDecline(err)
}
