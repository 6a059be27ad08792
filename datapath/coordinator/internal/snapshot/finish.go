package snapshot

import (
	"context"
	"errors"
	"iter"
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
	// MaxUnfinished bounds the unfinished snapshots of a volume, and so the clones that one write
	// serves. A further snapshot waits for the oldest.
	MaxUnfinished = 16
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
func (mgr *Manager) finishSnapshot(ctx context.Context, s *unfinishedSnapshot) error {
	if err := mgr.term.AwaitBarrier(ctx); err != nil {
		return err
	}
	if err := s.shareAll(ctx, (*reflink.Clone).FinishWhenWarm); err != nil {
		return err
	}
	mgr.vol.NamesMu.Lock()
	defer mgr.vol.NamesMu.Unlock()
	return mgr.publishSnapshot(s)
}

// publishSnapshot ends a snapshot whose clones are finished. The caller holds NamesMu.
func (mgr *Manager) publishSnapshot(s *unfinishedSnapshot) error {
	if mgr.unfinished.named(s.name) != s {
		return nil
	}
	mgr.fs.CrashPoint("shared")
	if err := mgr.vol.Snapshots.Publish(s.name, s.hasStubs); err != nil {
		return err
	}
	mgr.unfinished.remove(s)
	s.close()
	mgr.vol.Log.Debug("snapshot finished", "name", s.name)
	return nil
}

func (mgr *Manager) finishInBackground(s *unfinishedSnapshot) {
	mgr.term.Go(func() { mgr.keepFinishing(s, mgr.opts.FinishDelay) })
}

// FinishAll has the background finish all unfinished snapshots, after delay.
func (mgr *Manager) FinishAll(delay time.Duration) {
	for _, s := range mgr.unfinished.all() {
		mgr.term.Go(func() { mgr.keepFinishing(s, delay) })
	}
}

// Unfinished returns the clones of each unfinished snapshot, oldest first. It only reads memory.
func (mgr *Manager) Unfinished() iter.Seq2[string, []*reflink.Clone] {
	return func(yield func(string, []*reflink.Clone) bool) {
		for _, s := range mgr.unfinished.all() {
			if !yield(s.name, s.clones) {
				return
			}
		}
	}
}

// keepFinishing tries to finish s, after delay, until that is done or the term ends.
func (mgr *Manager) keepFinishing(s *unfinishedSnapshot, delay time.Duration) {
	for ctx := mgr.term.Ctx; clock.Sleep(ctx, delay) == nil; delay = stallRetry {
		err := mgr.tryFinishing(ctx, s)
		if err == nil || ctx.Err() != nil || mgr.term.IsDown() {
			return
		}
		if mgr.term.FailIfFatal(err) {
			return
		}
	}
}

// tryFinishing is finishSnapshot, and records whether s is stalled.
func (mgr *Manager) tryFinishing(ctx context.Context, s *unfinishedSnapshot) error {
	gettingOn := time.AfterFunc(stallOver, func() { mgr.unfinished.setStalled(s, nil) })
	err := mgr.finishSnapshot(ctx, s)
	gettingOn.Stop()
	if err == nil || mgr.term.CheckActive(ctx) != nil {
		return err
	}
	if !mgr.unfinished.setStalled(s, err) {
		mgr.vol.Log.Warn("snapshot not finished; trying again", "name", s.name, "err", err)
	}
	return err
}

// StalledSnapshots returns why snapshots do not get on, by their names. It only reads memory.
func (mgr *Manager) StalledSnapshots() map[string]string {
	stalled := map[string]string{}
	for _, name := range mgr.unfinished.names() {
		if why := mgr.unfinished.whyStalled(name); why != "" {
			stalled[name] = why
		}
	}
	return stalled
}

// AwaitSnapshots finishes the snapshots that are unfinished now. It fails if one is stalled, but
// only after it has tried all.
func (mgr *Manager) AwaitSnapshots(ctx context.Context) (err error) {
	if err := mgr.term.Enter(); err != nil {
		return err
	}
	defer mgr.term.Exit(&err)
	for _, s := range mgr.unfinished.all() {
		if failure := mgr.tryFinishing(ctx, s); failure != nil {
			err = errors.Join(err, catalog.ExplainOf("snapshot "+s.name, "finish", failure))
			if mgr.term.CheckActive(ctx) != nil {
				break
			}
		}
	}
	return err
}

// removeSnapshot deletes the image p of a snapshot, or all of it. A clone is stopped only once its
// target is gone, since a successor would finish it. The caller holds NamesMu.
func (mgr *Manager) removeSnapshot(m protocol.Meta, name, p string) error {
	err := mgr.vol.Snapshots.Remove(m, name, p)
	s := mgr.unfinished.named(name)
	if s == nil {
		return err
	}
	rest, listErr := mgr.vol.Snapshots.List(name)
	gone := errors.Is(listErr, os.ErrNotExist)
	if listErr != nil && !gone {
		return errors.Join(err, listErr)
	}
	for _, k := range s.clones {
		if !slices.ContainsFunc(rest, func(kept protocol.Snapshot) bool { return kept.ID == k.Into }) {
			mgr.abandonClone(k)
		}
	}
	if gone {
		mgr.unfinished.remove(s)
	}
	return err
}

// abandonClone stops a clone whose target no snapshot has. Its image gets its blocks back for writing.
func (mgr *Manager) abandonClone(k *reflink.Clone) {
	k.Close()
	_ = mgr.vol.Snapshots.ReleaseSource(k.Into) // else the next mount does
	mgr.sharing.RecheckFile(k.From)
}
