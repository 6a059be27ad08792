package peers

import (
	"context"
	"errors"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/internal/clock"
)

// coordinatorPoll is the pause between two attempts, and the interval at which a call checks for a new coordinator.
const coordinatorPoll = 200 * time.Millisecond

// Locator returns the node that coordinates a volume as far as this node knows, or "". expected is false if waiting
// for a coordinator is pointless. See failover.Manager.Locator.
type Locator func() (node string, expected bool)

type declinedError struct{ error }

func (e declinedError) Unwrap() error { return e.error }

// Decline marks the error of a handler that has done nothing, because this node does not coordinate the volume.
// OnCoordinator then tries again, even if the call is not repeatable.
func Decline(err error) error { return declinedError{err} }

func isDeclined(err error) bool { return errors.As(err, new(declinedError)) }

// withoutDecline removes the mark before an error reaches the caller. The caller may be a handler that has already done
// part of its work, and must not pass the mark on.
func withoutDecline(err error) error {
	if declined, ok := errors.AsType[declinedError](err); ok {
		return declined.error
	}
	return err
}

var errMoved = errors.New("it no longer coordinates the volume")

// OnCoordinator makes the call on a volume's coordinator. If no other present node coordinates the volume, the handler
// runs on this node, and should Decline unless it can do the work.
//
// For the route's Takeover, a call that has certainly not run is tried again: the handler has declined it, or the node
// could not be reached. A Repeatable call is also repeated after api.Unavailable or a NoAnswerError.
//
// The error is that of the last attempt. The handler's error has passed through operation.APIError on any node.
func (r Route[In, Out]) OnCoordinator(ctx context.Context, c *Client, locate Locator, in In) (Out, error) {
	call := coordinatorCall[Out]{
		client: c, locate: locate, takeover: r.Takeover, repeatable: r.Repeatable,
		local: func(ctx context.Context) (Out, error) { return r.local(ctx, c, in) },
		remote: func(ctx context.Context, to records.Member) (Out, error) {
			return r.remote(ctx, c, c.transport, to, in)
		},
	}
	if r.Repeatable && r.RepeatIf != nil {
		call.repeatIf = func(err error) bool { return r.RepeatIf(in, err) }
	}
	return call.run(ctx)
}

// coordinatorCall is one call of OnCoordinator.
type coordinatorCall[Out any] struct {
	client     *Client
	locate     Locator
	takeover   time.Duration
	repeatable bool
	repeatIf   func(error) bool // optional
	local      func(context.Context) (Out, error)
	remote     func(context.Context, records.Member) (Out, error)
}

func (call coordinatorCall[Out]) run(ctx context.Context) (Out, error) {
	var end time.Time
	for {
		out, mayHaveRun, err := call.attempt(ctx)
		if err == nil || !call.shouldRetry(err, mayHaveRun) {
			return out, err
		}
		if end.IsZero() { // from the first failure, which may come after long work
			end = time.Now().Add(call.takeover)
		}
		if !time.Now().Before(end) || clock.Sleep(ctx, coordinatorPoll) != nil {
			return out, err
		}
	}
}

func (call coordinatorCall[Out]) shouldRetry(err error, mayHaveRun bool) bool {
	if call.repeatIf != nil {
		return call.repeatIf(err)
	}
	_, expected := call.locate()
	interrupted := api.CodeOf(err) == api.Unavailable || errors.As(err, new(*NoAnswerError))
	return expected && (!mayHaveRun || call.repeatable && interrupted)
}

func (call coordinatorCall[Out]) attempt(ctx context.Context) (out Out, mayHaveRun bool, err error) {
	node, _ := call.locate()
	peer, absent := call.client.Find(node)
	if absent != nil {
		out, err = call.local(ctx)
		return out, !isDeclined(err), operation.APIError(withoutDecline(err))
	}
	var connected atomic.Bool
	var watcher sync.WaitGroup
	defer watcher.Wait()
	ctx, abandon := context.WithCancelCause(ctx)
	defer abandon(nil)
	watcher.Go(func() { // a dead node closes no connection
		for clock.Sleep(ctx, coordinatorPoll) == nil {
			if now, _ := call.locate(); now != "" && now != node && (call.repeatable || !connected.Load()) {
				abandon(errMoved)
			}
		}
	})
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	out, err = call.remote(httptrace.WithClientTrace(ctx, trace), peer)
	return out, connected.Load() && !isDeclined(err), withoutDecline(err)
}
