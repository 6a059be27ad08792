package failover

import (
	"context"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
)

// leaveLimit bounds the wait for background work, so that a stopping node has time to hand its volumes over.
const leaveLimit = 10 * time.Second

// TermWork is background work on a volume that this node coordinates. It must return when ctx ends.
type TermWork func(ctx context.Context, v *volumes.Volume, c *coordinator.Parts)

// WhileCoordinating runs work on each volume that this node coordinates, until ctx ends. The context of work ends with
// the term, or when the volume goes offline. If the volume stays online after all, work starts again. Two calls for one
// volume never overlap.
func (mgr *Manager) WhileCoordinating(ctx context.Context, work TermWork) {
	var calls sync.WaitGroup
	defer calls.Wait()
	var running sync.Map // by volume ID
	for ctx.Err() == nil {
		changed := mgr.Work.changed.Next()
		for _, v := range mgr.deps.Volumes.All() {
			c, term := mgr.PartsUntil(v)
			if _, busy := running.Load(v.ID); busy || c == nil || term.Err() != nil {
				continue
			}
			ctx, cancel := context.WithCancel(ctx)
			ctx, end, err := mgr.Work.Begin(ctx, v.ID)
			if err != nil {
				cancel()
				continue
			}
			running.Store(v.ID, true)
			calls.Go(func() {
				defer context.AfterFunc(term, cancel)()
				defer cancel()
				work(ctx, v, c)
				<-ctx.Done()
				end()
				running.Delete(v.ID)
				mgr.Work.changed.Signal()
			})
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// BackgroundWork tracks the work whose open images would keep a volume online. The zero value is ready to use.
type BackgroundWork struct {
	// CloseSessions closes the images that this node has open for another node's work. Set it before any volume is
	// online. It may be nil.
	CloseSessions func(ctx context.Context, volumeID string)

	changed operation.Broadcast // work may be able to start

	mu      sync.Mutex
	users   []*volumeUser
	leaving []string // the ID of a volume, once for each call that takes it offline
}

type volumeUser struct {
	volumeIDs []string
	cancel    context.CancelFunc
	ended     chan struct{}
}

// Begin registers work on volumes. Taking one of them offline cancels the returned context, and waits for end.
func (w *BackgroundWork) Begin(ctx context.Context, volumeIDs ...string) (_ context.Context, end func(), _ error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if slices.ContainsFunc(volumeIDs, func(id string) bool { return slices.Contains(w.leaving, id) }) {
		return nil, nil, api.Errorf(api.Unavailable, "the volume is going offline")
	}
	ctx, cancel := context.WithCancel(ctx)
	user := &volumeUser{volumeIDs, cancel, make(chan struct{})}
	w.users = append(w.users, user)
	return ctx, func() {
		cancel()
		w.mu.Lock()
		defer w.mu.Unlock()
		w.users = removeFirst(w.users, user)
		close(user.ended)
	}, nil
}

// leave ends the work on a volume, and refuses new work until resume is called.
func (w *BackgroundWork) leave(ctx context.Context, volumeID string) (resume func()) {
	var ending []*volumeUser
	w.mu.Lock()
	w.leaving = append(w.leaving, volumeID)
	for _, user := range w.users {
		if slices.Contains(user.volumeIDs, volumeID) {
			user.cancel()
			ending = append(ending, user)
		}
	}
	w.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, leaveLimit)
	defer cancel()
	for _, user := range ending {
		select {
		case <-user.ended:
		case <-ctx.Done():
		}
	}
	if w.CloseSessions != nil {
		w.CloseSessions(ctx, volumeID)
	}
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.leaving = removeFirst(w.leaving, volumeID)
		w.changed.Signal()
	}
}

func removeFirst[T comparable](all []T, one T) []T {
	i := slices.Index(all, one)
	return slices.Delete(all, i, i+1)
}
