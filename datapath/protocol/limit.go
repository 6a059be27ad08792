package protocol

import (
	"context"
	"sync/atomic"
	"time"
)

// Limit says until when a change may begin. After that its sender may have repeated it elsewhere
// and written newer data. It travels with the change, in the context of a call or in a Transfer,
// and is checked after every wait. What has begun is completed. The zero value sets no limit.
type Limit struct {
	Deadline time.Time    // zero: none
	Aborted  *atomic.Bool // true once the sender has given the change up; may be nil
	// Stated is Deadline on the clock of a remote coordinator, or 0 if that clock is unknown. So the
	// time on the network and in its sockets counts too.
	Stated Stamp
}

// Stamp is a time on the monotonic clock of one process, in milliseconds.
type Stamp int64

// stampOrigin lies before every time of this process, so that no Stamp is 0.
var stampOrigin = time.Now().Add(-time.Hour)

// StampOf returns t on this process's clock.
func StampOf(t time.Time) Stamp { return Stamp(t.Sub(stampOrigin).Milliseconds()) }

// Time returns the time that s is on this process's clock.
func (s Stamp) Time() time.Time { return stampOrigin.Add(time.Duration(s) * time.Millisecond) }

// Passed reports whether the change must not begin any more.
func (l Limit) Passed() bool {
	return l.IsAborted() || !l.Deadline.IsZero() && time.Until(l.Deadline) <= 0
}

// IsAborted reports whether the sender has given the change up.
func (l Limit) IsAborted() bool { return l.Aborted != nil && l.Aborted.Load() }

// UnstatedWait is how long a node's change may wait at the coordinator if it arrives without a
// deadline.
const UnstatedWait = time.Second

type limitKey struct{}

// WithLimit returns the context for a change with that limit. Unlike the end of a context, a limit
// interrupts no wait: a recall that was cut short would have to start again at the next try.
func WithLimit(ctx context.Context, l Limit) context.Context {
	return context.WithValue(ctx, limitKey{}, l)
}

// LimitOf returns the limit of the change that ctx belongs to.
func LimitOf(ctx context.Context) Limit {
	if l, ok := ctx.Value(limitKey{}).(Limit); ok {
		return l
	}
	return Limit{}
}

// Drainer is a Coordinator or DataPath on another node. A change that ends there without an answer
// may still take effect.
type Drainer interface {
	// Drain returns nil once none of this node's unanswered changes of an image can take effect.
	Drain(ctx context.Context, call Call) error
}
