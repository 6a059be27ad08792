// Package querytimeout lets a caller give other nodes more time to answer its status queries. The default is short,
// because an administrator waits for the listing. A task that acts on the result must not mistake a busy node for a
// failed node.
package querytimeout

import (
	"context"
	"time"
)

type contextKey struct{}

// AtLeast returns a context in which a query of another node may take the given time.
func AtLeast(ctx context.Context, timeout time.Duration) context.Context {
	return context.WithValue(ctx, contextKey{}, timeout)
}

// Of returns the timeout of a query with the given default. The context's own deadline still applies.
func Of(ctx context.Context, byDefault time.Duration) time.Duration {
	extended, _ := ctx.Value(contextKey{}).(time.Duration)
	return max(extended, byDefault)
}
