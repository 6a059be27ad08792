package cleanup

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Deleting a copy-before-write snapshot removes only its stub. One goroutine then drops or merges the layers.

// chainRecheck is how often the cleanup repeats what has failed, and looks for images that were deleted or replaced.
const chainRecheck = 30 * time.Second

// Images knows the open images.
type Images interface {
	// ChainCleaned lets the image follow the cleanup of its chain, if it is open.
	ChainCleaned(ctx context.Context, id protocol.ImageID) error
}

// Chains queues the chains that may have something to free. Each is queued at most once.
type Chains struct {
	vol     *mounted.Volume
	fs      *filesystem.Mount
	term    *term.Term
	images  Images
	sharing *Sharing
	wake    chan struct{}

	mu      sync.Mutex // guards the fields below; no other lock is taken under it
	queue   []protocol.ImageID
	queued  map[protocol.ImageID]bool
	failed  map[protocol.ImageID]error
	deleted []protocol.Snapshot // one for each path whose snapshots were deleted since the queue was empty
	idle    chan struct{}       // closed when the queue is empty and no chain is being cleaned; nil if that is so
}

// NewChains returns the cleaner of a volume's chains. It only queues them until Start.
func NewChains(vol *mounted.Volume, sharing *Sharing, images Images) *Chains {
	return &Chains{vol: vol, fs: vol.FS, term: vol.Term, sharing: sharing, images: images,
		wake:   make(chan struct{}, 1),
		queued: map[protocol.ImageID]bool{}, failed: map[protocol.ImageID]error{}}
}

// IsBusy reports whether a chain is queued or being cleaned.
func (q *Chains) IsBusy() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.idle != nil
}

// Add queues chains.
func (q *Chains) Add(ids ...protocol.ImageID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, id := range ids {
		if !q.queued[id] {
			q.queued[id] = true
			q.queue = append(q.queue, id)
		}
	}
	if len(q.queue) > 0 && q.idle == nil {
		q.idle = make(chan struct{})
		select {
		case q.wake <- struct{}{}:
		default:
		}
	}
}

// take returns the next chain. If there is none, it returns the deleted snapshots instead.
func (q *Chains) take() (id protocol.ImageID, ok bool, deleted []protocol.Snapshot) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queue) > 0 {
		id = q.queue[0]
		q.queue = q.queue[1:]
		delete(q.queued, id)
		return id, true, nil
	}
	if q.idle != nil {
		close(q.idle)
		q.idle = nil
	}
	deleted, q.deleted = q.deleted, nil
	return 0, false, deleted
}

// recordResult reports whether err is the first of a series.
func (q *Chains) recordResult(id protocol.ImageID, err error) (first bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	first = err != nil && q.failed[id] == nil
	if delete(q.failed, id); err != nil {
		q.failed[id] = err
	}
	return first
}

// failures returns the chains whose last cleanup has failed, and one of the errors.
func (q *Chains) failures() (ids []protocol.ImageID, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for id, failure := range q.failed {
		ids = append(ids, id)
		err = failure
	}
	return ids, err
}

// Start begins with all chains, which also finds the damaged snapshots, and what a crash has left.
func (q *Chains) Start() {
	if q.fs.Type() != filesystem.XFS {
		return
	}
	q.Add(q.vol.Chains.IDs()...)
	q.term.Go(func() { q.recordSnapshotOrigins(q.term.Ctx) })
	q.term.Go(func() {
		ctx := q.term.Ctx
		recheck := time.NewTicker(chainRecheck)
		defer recheck.Stop()
		for {
			select {
			case <-q.wake:
				q.cleanQueuedChains(ctx)
			case <-recheck.C:
				q.Add(q.vol.Chains.Unreadable()...)
				failed, _ := q.failures()
				q.Add(append(failed, q.vol.Chains.DeletedImages()...)...)
			case <-ctx.Done():
				return
			}
		}
	})
}

func (q *Chains) cleanQueuedChains(ctx context.Context) {
	for q.term.AwaitBarrier(ctx) == nil && ctx.Err() == nil {
		id, ok, deleted := q.take()
		if !ok {
			if len(deleted) > 0 { // clones of those snapshots may have their blocks to themselves now
				q.sharing.Recheck(deleted)
			}
			return
		}
		err := q.cleanChain(ctx, id)
		if q.recordResult(id, err) && ctx.Err() == nil && !q.term.IsDown() {
			q.vol.Log.Warn("cannot free the space of deleted snapshots; trying again",
				"device", q.vol.Dev.Path, "chain", id, "err", err)
		}
	}
}

func (q *Chains) cleanChain(ctx context.Context, id protocol.ImageID) error {
	err := q.vol.Chains.Clean(ctx, id)
	q.vol.Chains.RecheckLayers(ctx, id)
	return errors.Join(err, q.images.ChainCleaned(ctx, id))
}

// SnapshotsDeleted follows each try to delete snapshots. A chain that is not loaded yet is still queued from the mount.
func (q *Chains) SnapshotsDeleted(deleted []protocol.Snapshot) {
	for _, s := range deleted {
		if id, ok := q.vol.Chains.ChainOf(s.ID); ok {
			q.mu.Lock()
			if !slices.ContainsFunc(q.deleted, func(other protocol.Snapshot) bool { return other.Path == s.Path }) {
				q.deleted = append(q.deleted, s)
			}
			q.mu.Unlock()
			q.Add(id)
		}
	}
}

// CleanAll waits until the layers of deleted snapshots have been dropped or merged. Their blocks may still be in the
// trash. The caller is a call of the term.
func (q *Chains) CleanAll(ctx context.Context) error {
	failed, _ := q.failures()
	q.Add(append(failed, q.vol.Chains.IDs()...)...)
	q.mu.Lock()
	idle := q.idle
	q.mu.Unlock()
	if idle != nil {
		select {
		case <-idle:
		case <-q.term.Ctx.Done():
			return term.ErrEnded
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	_, err := q.failures()
	return filesystem.AsReadError(err) // it may concern one chain alone
}

// recordSnapshotOrigins lets a recovery find the places of the snapshots that an older release has taken.
func (q *Chains) recordSnapshotOrigins(ctx context.Context) {
	if q.term.AwaitBarrier(ctx) != nil {
		return
	}
	_ = q.fs.RecordFixedOrigins()
	names, _ := q.vol.Snapshots.Names() // the next mount tries again
	for _, name := range names {
		if ctx.Err() != nil {
			return
		}
		q.vol.NamesMu.Lock()
		_ = q.vol.Snapshots.RecordOrigins(name)
		q.vol.NamesMu.Unlock()
	}
}
