package volumes

import (
	"context"
	"time"
)

// Gather calls ask for all volumes concurrently, and returns the answers by volume ID. It omits a volume that has not
// answered within limit and does not wait for it, so a volume that hangs cannot hide the others.
func Gather[T any](
	ctx context.Context, all []*Volume, limit time.Duration, ask func(context.Context, *Volume) T,
) map[string]T {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	type answer struct {
		id    string
		value T
	}
	answers := make(chan answer, len(all))
	for _, v := range all {
		go func() { answers <- answer{v.ID, ask(ctx, v)} }()
	}
	out := make(map[string]T, len(all))
	for range all {
		select {
		case a := <-answers:
			out[a.id] = a.value
		case <-ctx.Done():
			return out
		}
	}
	return out
}
