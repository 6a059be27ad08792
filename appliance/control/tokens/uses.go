package tokens

import (
	"context"
	"maps"
	"sync"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/internal/clock"
)

// useInterval is the least time between two writes of the tokens' last uses by one node.
const useInterval = time.Minute

// useTracker collects the uses that the database does not have yet.
type useTracker struct {
	wake chan struct{}

	mu      sync.Mutex                  // guards unsaved
	unsaved map[string]records.TokenUse // by the token's ID
}

func (u *useTracker) note(id string, use records.TokenUse) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.unsaved == nil {
		u.unsaved = map[string]records.TokenUse{}
	}
	u.unsaved[id] = use
	u.requestSave()
}

func (u *useTracker) requestSave() {
	select {
	case u.wake <- struct{}{}:
	default:
	}
}

func (u *useTracker) snapshot() map[string]records.TokenUse {
	u.mu.Lock()
	defer u.mu.Unlock()
	return maps.Clone(u.unsaved)
}

func (u *useTracker) forget(saved map[string]records.TokenUse) {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.unsaved, func(id string, use records.TokenUse) bool { return saved[id] == use })
}

// Run stores the tokens' last uses until ctx ends, and once more then.
func (svc *Service) Run(ctx context.Context) {
	for ctx.Err() == nil {
		select {
		case <-svc.uses.wake:
			svc.saveUses(ctx)
			_ = clock.Sleep(ctx, useInterval)
		case <-ctx.Done():
		}
	}
	last, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.RecordTimeout)
	defer cancel()
	svc.saveUses(last)
}

func (svc *Service) saveUses(ctx context.Context) {
	uses := svc.uses.snapshot()
	if len(uses) == 0 {
		return
	}
	if err := svc.store.AddUses(ctx, uses); err != nil {
		svc.d.Log.Debug("the tokens' last uses were not stored", "error", err)
		svc.uses.requestSave()
		return
	}
	svc.uses.forget(uses)
}
