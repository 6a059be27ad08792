package coordinator

import (
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"time"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

const (
	// maxUnfinished bounds the unfinished snapshots of a volume, and so the clones that one write
	// serves. A further snapshot waits for the oldest.
	maxUnfinished = 16
	// stallRetry is the delay before another try at a snapshot that could not be finished.
	stallRetry = time.Second
	// stallOver is how long a try must last for its snapshot to count as getting on again.
	stallOver = 5 * time.Second
)

// unfinishedSnapshot is a snapshot that has its instant and its name, but not all of its blocks. It
// owns its clones' files.
type unfinishedSnapshot struct {
	name     string
	clones   []*reflink.Clone // fixed once it is in the set
	hasStubs bool             // it is a copy of a snapshot with both formats
	hidden   bool             // it has no clones, so it is finished as soon as its name is durable
	stalled  error            // of the last try; guarded by unfinishedSet.mu
}

// unfinishedSet holds a volume's unfinished snapshots. Adding or removing one also needs NamesMu.
type unfinishedSet struct {
	mu     sync.Mutex
	oldest []*unfinishedSnapshot // first
}

func (set *unfinishedSet) add(s *unfinishedSnapshot) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.oldest = append(set.oldest, s)
}

func (set *unfinishedSet) remove(s *unfinishedSnapshot) {
	set.mu.Lock()
	defer set.mu.Unlock()
	set.oldest = slices.DeleteFunc(set.oldest, func(o *unfinishedSnapshot) bool { return o == s })
}

func (set *unfinishedSet) all() []*unfinishedSnapshot {
	set.mu.Lock()
	defer set.mu.Unlock()
	return slices.Clone(set.oldest)
}

func (set *unfinishedSet) names() (names []string) {
	for _, s := range set.all() {
		names = append(names, s.name)
	}
	return names
}

// named returns the unfinished snapshot of that name, or nil.
func (set *unfinishedSet) named(name string) *unfinishedSnapshot {
	for _, s := range set.all() {
		if s.name == name {
			return s
		}
	}
	return nil
}

// setStalled records why s does not get on, or nil, and reports whether it was stalled before.
func (set *unfinishedSet) setStalled(s *unfinishedSnapshot, err error) (was bool) {
	set.mu.Lock()
	defer set.mu.Unlock()
	was, s.stalled = s.stalled != nil, err
	return was
}

// whyStalled returns why the named snapshot does not get on, or "".
func (set *unfinishedSet) whyStalled(name string) string {
	s := set.named(name)
	set.mu.Lock()
	defer set.mu.Unlock()
	if s == nil || s.stalled == nil {
		return ""
	}
	return s.stalled.Error()
}

// mark sets Unfinished and Stalled in the listed images of a snapshot. A list sees the rename that finishes a snapshot
// before that is durable, and a power cut could still undo the rename. So the snapshot is unfinished while it is in the set.
// A hidden snapshot does not exist yet, and mark returns none of its images.
func (set *unfinishedSet) mark(name string, images []protocol.Snapshot) []protocol.Snapshot {
	switch s := set.named(name); {
	case s == nil:
		return images
	case s.hidden:
		return nil
	}
	why := set.whyStalled(name)
	for i := range images {
		images[i].Unfinished = true
		images[i].Stalled = why
	}
	return images
}

// close stops the clones and closes their files. Unless the snapshot is finished or gone, nothing may
// change its images any more in this term.
func (s *unfinishedSnapshot) close() {
	for _, k := range s.clones {
		k.Close()
	}
}

// shareAll finishes the clones.
func (s *unfinishedSnapshot) shareAll(ctx context.Context, finish func(*reflink.Clone, context.Context) error) error {
	for _, k := range s.clones {
		if err := finish(k, ctx); err != nil {
			return err
		}
	}
	return nil
}

// finishSnapshot finishes s, unless it is deleted first. It may run on several goroutines.
func (c *Coordinator) finishSnapshot(ctx context.Context, s *unfinishedSnapshot) error {
	if err := c.term.AwaitBarrier(ctx); err != nil {
		return err
	}
	if err := s.shareAll(ctx, (*reflink.Clone).FinishWhenWarm); err != nil {
		return err
	}
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	return c.publishSnapshot(s)
}

// publishSnapshot ends a snapshot whose clones are finished. The caller holds NamesMu.
func (c *Coordinator) publishSnapshot(s *unfinishedSnapshot) error {
	if c.unfinished.named(s.name) != s {
		return nil
	}
	c.fs.CrashPoint("shared")
	if err := c.vol.Snapshots.Publish(s.name, s.hasStubs); err != nil {
		return err
	}
	c.unfinished.remove(s)
	s.close()
	c.opts.Log.Debug("snapshot finished", "name", s.name)
	return nil
}

func (c *Coordinator) finishInBackground(s *unfinishedSnapshot) {
	c.term.Go(func() { c.keepFinishing(s, c.opts.finishDelay) })
}

// keepFinishing tries to finish s, after delay, until that is done or the term ends.
func (c *Coordinator) keepFinishing(s *unfinishedSnapshot, delay time.Duration) {
	for ctx := c.term.Ctx; clock.Sleep(ctx, delay) == nil; delay = stallRetry {
		err := c.tryFinishing(ctx, s)
		if err == nil || ctx.Err() != nil || c.term.IsDown() {
			return
		}
		if c.term.FailIfFatal(err) {
			return
		}
	}
}

// tryFinishing is finishSnapshot, and records whether s is stalled.
func (c *Coordinator) tryFinishing(ctx context.Context, s *unfinishedSnapshot) error {
	gettingOn := time.AfterFunc(stallOver, func() { c.unfinished.setStalled(s, nil) })
	err := c.finishSnapshot(ctx, s)
	gettingOn.Stop()
	if err == nil || c.term.CheckActive(ctx) != nil {
		return err
	}
	if !c.unfinished.setStalled(s, err) {
		c.opts.Log.Warn("snapshot not finished; trying again", "name", s.name, "err", err)
	}
	return err
}

// StalledSnapshots returns why snapshots do not get on, by their names. It only reads memory.
func (c *Coordinator) StalledSnapshots() map[string]string {
	stalled := map[string]string{}
	for _, name := range c.unfinished.names() {
		if why := c.unfinished.whyStalled(name); why != "" {
			stalled[name] = why
		}
	}
	return stalled
}

// AwaitSnapshots finishes the snapshots that are unfinished now. It fails if one is stalled, but
// only after it has tried all.
func (c *Coordinator) AwaitSnapshots(ctx context.Context) (err error) {
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Exit(&err)
	for _, s := range c.unfinished.all() {
		if failure := c.tryFinishing(ctx, s); failure != nil {
			err = errors.Join(err, catalog.ExplainOf("snapshot "+s.name, "finish", failure))
			if c.term.CheckActive(ctx) != nil {
				break
			}
		}
	}
	return err
}

// removeSnapshot deletes the image p of a snapshot, or all of it. A clone is stopped only once its
// target is gone, since a successor would finish it. The caller holds NamesMu.
func (c *Coordinator) removeSnapshot(m protocol.Meta, name, p string) error {
	err := c.vol.Snapshots.Remove(m, name, p)
	s := c.unfinished.named(name)
	if s == nil {
		return err
	}
	rest, listErr := c.vol.Snapshots.List(name)
	gone := errors.Is(listErr, os.ErrNotExist)
	if listErr != nil && !gone {
		return errors.Join(err, listErr)
	}
	for _, k := range s.clones {
		if !slices.ContainsFunc(rest, func(kept protocol.Snapshot) bool { return kept.ID == k.Into }) {
			c.abandonClone(k)
		}
	}
	if gone {
		c.unfinished.remove(s)
	}
	return err
}

// abandonClone stops a clone whose target no snapshot has. Its image gets its blocks back for writing.
func (c *Coordinator) abandonClone(k *reflink.Clone) {
	k.Close()
	_ = c.vol.Snapshots.ReleaseSource(k.Into) // else the next mount does
	c.unshare.recheckFile(k.From)
}
