package coordinator

import (
	"context"
	"errors"
	"os"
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

// chainCleaner queues the chains that may have something to free. Each is queued at most once.
type chainCleaner struct {
	wake chan struct{}

	mu      sync.Mutex // guards the fields below; no other lock is taken under it
	queue   []protocol.ImageID
	queued  map[protocol.ImageID]bool
	failed  map[protocol.ImageID]error
	deleted []protocol.Snapshot // one for each path whose snapshots were deleted since the queue was empty
	idle    chan struct{}       // closed when the queue is empty and no chain is being cleaned; nil if that is so
}

func (q *chainCleaner) init() {
	q.wake = make(chan struct{}, 1)
	q.queued = map[protocol.ImageID]bool{}
	q.failed = map[protocol.ImageID]error{}
}

func (q *chainCleaner) add(ids ...protocol.ImageID) {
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
func (q *chainCleaner) take() (id protocol.ImageID, ok bool, deleted []protocol.Snapshot) {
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
func (q *chainCleaner) recordResult(id protocol.ImageID, err error) (first bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	first = err != nil && q.failed[id] == nil
	if delete(q.failed, id); err != nil {
		q.failed[id] = err
	}
	return first
}

// failures returns the chains whose last cleanup has failed, and one of the errors.
func (q *chainCleaner) failures() (ids []protocol.ImageID, err error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for id, failure := range q.failed {
		ids = append(ids, id)
		err = failure
	}
	return ids, err
}

// startChainCleanup begins with all chains, which also finds the damaged snapshots, and what a crash has left.
func (c *Coordinator) startChainCleanup() {
	if c.fs.Type() != filesystem.XFS {
		return
	}
	c.cleaner.add(c.vol.Chains.IDs()...)
	c.term.Go(func() { c.recordSnapshotOrigins(c.term.Ctx) })
	c.term.Go(func() {
		ctx := c.term.Ctx
		recheck := time.NewTicker(chainRecheck)
		defer recheck.Stop()
		for {
			select {
			case <-c.cleaner.wake:
				c.cleanQueuedChains(ctx)
			case <-recheck.C:
				c.cleaner.add(c.vol.Chains.Unreadable()...)
				failed, _ := c.cleaner.failures()
				c.cleaner.add(append(failed, c.vol.Chains.DeletedImages()...)...)
			case <-ctx.Done():
				return
			}
		}
	})
}

func (c *Coordinator) cleanQueuedChains(ctx context.Context) {
	for c.term.AwaitBarrier(ctx) == nil && ctx.Err() == nil {
		id, ok, deleted := c.cleaner.take()
		if !ok {
			if len(deleted) > 0 { // clones of those snapshots may have their blocks to themselves now
				c.unshare.recheck(deleted)
			}
			return
		}
		err := c.cleanChain(ctx, id)
		if c.cleaner.recordResult(id, err) && ctx.Err() == nil && !c.term.IsDown() {
			c.opts.Log.Warn("cannot free the space of deleted snapshots; trying again",
				"device", c.dev.Path, "chain", id, "err", err)
		}
	}
}

func (c *Coordinator) cleanChain(ctx context.Context, id protocol.ImageID) error {
	err := c.vol.Chains.Clean(ctx, id)
	c.vol.Chains.RecheckLayers(ctx, id)
	if c.vol.Chains.Has(id) {
		// A new layer makes each unit be saved again, which is worth it only when space is short.
		if im := c.images.find(id); im != nil && im.saver.Load().LostItsPoint() && c.vol.Snapshots.CheckSpace() != nil {
			err = errors.Join(err, unlessClosed(im.restartSaving(ctx)))
		}
		return err
	}
	c.vol.NamesMu.Lock() // an image that was being opened has its Writer after this
	im := c.images.find(id)
	c.vol.NamesMu.Unlock()
	if im != nil && im.saver.Load() != nil {
		err = errors.Join(err, unlessClosed(im.endSaving(ctx)))
	}
	return err
}

// unlessClosed drops the error which says that an image has been closed meanwhile.
func unlessClosed(err error) error {
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	return err
}

// snapshotsDeleted follows each try to delete snapshots. A chain that is not loaded yet is still queued from the mount.
func (c *Coordinator) snapshotsDeleted(deleted []protocol.Snapshot) {
	c.unshare.recheck(deleted)
	c.reserve.recheck()
	q := &c.cleaner
	for _, s := range deleted {
		if id, ok := c.vol.Chains.ChainOf(s.ID); ok {
			q.mu.Lock()
			if !slices.ContainsFunc(q.deleted, func(other protocol.Snapshot) bool { return other.Path == s.Path }) {
				q.deleted = append(q.deleted, s)
			}
			q.mu.Unlock()
			q.add(id)
		}
	}
}

// AwaitChainCleanup waits until the layers of deleted snapshots have been dropped or merged. Their blocks may still be in
// the trash.
func (c *Coordinator) AwaitChainCleanup(ctx context.Context) (err error) {
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Exit(&err)
	return c.cleanAllChains(ctx)
}

func (c *Coordinator) cleanAllChains(ctx context.Context) error {
	q := &c.cleaner
	failed, _ := q.failures()
	q.add(append(failed, c.vol.Chains.IDs()...)...)
	q.mu.Lock()
	idle := q.idle
	q.mu.Unlock()
	if idle != nil {
		select {
		case <-idle:
		case <-c.term.Ctx.Done():
			return term.ErrEnded
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	_, err := q.failures()
	return filesystem.AsReadError(err) // it may concern one chain alone
}

// chainHost implements chain.Host.
type chainHost struct{ c *Coordinator }

// AwaitMap implements chain.Host.
func (h chainHost) AwaitMap(ctx context.Context, f *os.File) error { return h.c.maps.Load(ctx, f) }

// HasMap implements chain.Host.
func (h chainHost) HasMap(f *os.File) bool { return h.c.maps.Has(f) }

// Step implements chain.Host.
func (h chainHost) Step(ctx context.Context) error {
	h.c.vol.Steps.Count()
	return h.c.term.CheckActive(ctx)
}

// Remove implements chain.Host.
func (h chainHost) Remove(ctx context.Context, p string) error {
	c := h.c
	files, err := c.fs.FilesAt(p)
	if err != nil {
		return err
	}
	var ids []protocol.ImageID
	for _, f := range files {
		ids = append(ids, f.ID)
	}
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	if err := mounted.UntilDone(func() error { return c.maps.AwaitUnlocked(ctx, ids...) }); err != nil {
		return err
	}
	return c.fs.RemoveAll(p)
}

// IsRead implements chain.Host.
func (h chainHost) IsRead(id protocol.ImageID) bool {
	return h.c.clones.IsCloned(id) || h.c.images.isOpen(id)
}

// CleanupDue implements chain.Host.
func (h chainHost) CleanupDue(id protocol.ImageID) { h.c.cleaner.add(id) }

// recordSnapshotOrigins lets a recovery find the places of the snapshots that an older release has taken.
func (c *Coordinator) recordSnapshotOrigins(ctx context.Context) {
	if c.term.AwaitBarrier(ctx) != nil {
		return
	}
	_ = c.fs.RecordFixedOrigins()
	names, _ := c.vol.Snapshots.Names() // the next mount tries again
	for _, name := range names {
		if ctx.Err() != nil {
			return
		}
		c.vol.NamesMu.Lock()
		_ = c.vol.Snapshots.RecordOrigins(name)
		c.vol.NamesMu.Unlock()
	}
}
