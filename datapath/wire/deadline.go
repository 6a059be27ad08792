package wire

import (
	"context"
	"strconv"
	"time"

	"google.golang.org/grpc/metadata"

	"lunar/datapath/protocol"
)

// waitKey is the gRPC metadata key that carries the milliseconds for which a change may still wait.
// gRPC's own deadline would also cut off the answer to a change that has begun in time.
const waitKey = "lunar-wait"

// withWait adds the time that is left of a change's limit to the metadata of its call.
func withWait(ctx context.Context, limit protocol.Limit) context.Context {
	if limit.Deadline.IsZero() {
		return ctx
	}
	left := max(time.Until(limit.Deadline).Milliseconds(), 0)
	return metadata.AppendToOutgoingContext(ctx, waitKey, strconv.FormatInt(left, 10))
}

// withStatedLimit gives a call that has just arrived the limit that its metadata states. Only
// changes of an image's data heed it.
func withStatedLimit(ctx context.Context) context.Context {
	wait := protocol.UnstatedWait
	if values := metadata.ValueFromIncomingContext(ctx, waitKey); len(values) == 1 {
		if ms, err := strconv.ParseUint(values[0], 10, 32); err == nil {
			wait = time.Duration(ms) * time.Millisecond
		}
	}
	return protocol.WithLimit(ctx, protocol.Limit{Deadline: time.Now().Add(wait)})
}

// Drain implements protocol.Drainer. It ends a connection that has left a change unanswered: the
// server welcomes the next one only after all calls of that one have returned.
func (c *Client) Drain(ctx context.Context, call protocol.Call) error {
	cc, err := c.awaitConn(ctx, "drain")
	for ; err == nil && cc.unanswered.Load(); cc, err = c.awaitConn(ctx, "drain") {
		cc.abandon()
	}
	if data, ok := c.opts.Data.(protocol.Drainer); ok && err == nil {
		return data.Drain(ctx, call)
	}
	return err
}
