package operation

import (
	"context"

	"lunar/appliance/api"
)

// ChangeLock serializes changes to this node's volumes and exports. Its holder may block.
type ChangeLock struct {
	token chan struct{} // holds one value while the lock is free
}

// NewChangeLock returns a lock that is free.
func NewChangeLock() *ChangeLock {
	l := &ChangeLock{
		token: make(chan struct{}, 1),
	}
	l.token <- struct{}{}
	return l
}

// Acquire waits for the lock until ctx ends. The caller releases it by calling end.
func (l *ChangeLock) Acquire(ctx context.Context) (end func(), err error) {
	end = func() { l.token <- struct{}{} }
	select {
	case <-l.token: // a free lock is taken even if ctx has ended
		return end, nil
	default:
	}
	select {
	case <-l.token:
		return end, nil
	case <-ctx.Done():
		return nil, api.Errorf(api.Busy, "another change of this node's configuration is still in progress: %v",
			ctx.Err())
	}
}
