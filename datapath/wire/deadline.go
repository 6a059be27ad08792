package wire

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"time"

	"google.golang.org/grpc/metadata"

	"lunar/datapath/protocol"
)

// deadlineKey is the gRPC metadata key that carries a change's protocol.Limit.Stated. gRPC's own
// deadline would also cut off the answer to a change that has begun in time.
const deadlineKey = "lunar-deadline"

// clockReadings is how many readings of the coordinator's clock a node keeps. One that was delayed
// does no harm then, and clocks cannot drift apart.
const clockReadings = 4

// coordinatorClock follows the coordinator's clock. It lags by the time that a reading took to
// arrive, so a deadline on it is early, never late. The zero value knows nothing.
type coordinatorClock struct {
	mu    sync.Mutex       // guards ahead
	ahead []protocol.Stamp // of this node's clock, by the last readings
}

// record notes a reading that has arrived at now. 0 is no reading.
func (c *coordinatorClock) record(reading protocol.Stamp, now time.Time) {
	if reading == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.ahead) == clockReadings {
		c.ahead = slices.Delete(c.ahead, 0, 1)
	}
	c.ahead = append(c.ahead, reading-protocol.StampOf(now)-1) // both are rounded down
}

// at returns t on the coordinator's clock, or 0 if t is zero or that clock is unknown.
func (c *coordinatorClock) at(t time.Time) protocol.Stamp {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.IsZero() || len(c.ahead) == 0 {
		return 0
	}
	return protocol.StampOf(t) + slices.Max(c.ahead)
}

// clockReading returns what the coordinator sends as its clock.
func clockReading() int64 { return int64(protocol.StampOf(time.Now())) }

// stateLimit returns the context in which the DataPath can state a change's deadline.
func (c *Client) stateLimit(ctx context.Context) context.Context {
	limit := protocol.LimitOf(ctx)
	if limit.Stated = c.clock.at(limit.Deadline); limit.Stated == 0 {
		return ctx
	}
	return protocol.WithLimit(ctx, limit)
}

// withDeadline adds a change's deadline to the metadata of its call.
func (c *Client) withDeadline(ctx context.Context, limit protocol.Limit) context.Context {
	stated := c.clock.at(limit.Deadline)
	if stated == 0 {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, deadlineKey, strconv.FormatInt(int64(stated), 10))
}

// withStatedLimit gives a call that has just arrived the limit that its metadata states. Only
// changes of an image's data heed it.
func withStatedLimit(ctx context.Context) context.Context {
	deadline := time.Now().Add(protocol.UnstatedWait)
	if values := metadata.ValueFromIncomingContext(ctx, deadlineKey); len(values) == 1 {
		if stamp, err := strconv.ParseInt(values[0], 10, stampBits); err == nil {
			deadline = protocol.Stamp(stamp).Time()
		}
	}
	return protocol.WithLimit(ctx, protocol.Limit{Deadline: deadline})
}

// stampBits bounds a stated deadline to what a time.Duration holds, over a hundred years.
const stampBits = 43

// Drain implements protocol.Drainer. It ends a turn that has left a change unanswered: the server
// welcomes the next turn only after all calls of the ended turn have returned.
func (c *Client) Drain(ctx context.Context, call protocol.Call) error {
	cc, err := c.awaitConn(ctx, "drain")
	for ; err == nil && cc.unanswered.Load(); cc, err = c.awaitConn(ctx, "drain") {
		cc.abandon(flushLimit)
	}
	if data, ok := c.opts.Data.(protocol.Drainer); ok && err == nil {
		return data.Drain(ctx, call)
	}
	return err
}
