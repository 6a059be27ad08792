package protocol

import "context"

type longWorkKey struct{}

// OnLongWork returns a context for a change of the namespace. The coordinator calls report before
// work that grows with an image and goes on if the caller gives up. From then on it makes a retry of
// that change wait itself. report may be called more than once and must not block.
func OnLongWork(ctx context.Context, report func()) context.Context {
	return context.WithValue(ctx, longWorkKey{}, report)
}

// ReportLongWork calls the function that OnLongWork has set, if there is one.
func ReportLongWork(ctx context.Context) {
	if report, ok := ctx.Value(longWorkKey{}).(func()); ok {
		report()
	}
}
