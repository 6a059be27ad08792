package reflink

import (
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A successor finishes a snapshot's clone by one rule, TargetTells: where the target has no extent,
// the source still has the content of the instant. Cloned data is an extent. A hole is none, so
// before the source's hole is written, the target gets a mark there: an unwritten extent, which reads
// as zeroes. Nothing needs a commit of its own, since XFS logs the clone or the mark before the change
// of the source, and replays its log in order.

// clonePledge keeps TargetTells for one Clone, whose mu guards it.
type clonePledge struct {
	bare      protocol.Uncloned // where the target may have no extent
	binding   bool              // the snapshot was answered, so it must not fail
	inherited bool              // an earlier term may have given the target extents
	marked    bool              // the target may have marks
	complete  bool              // the target is recorded as such
	swept     int64             // there is no mark before this offset
}

// recordCloned records that the target has got these extents within r. p may be nil.
func (p *clonePledge) recordCloned(r layout.Range, extents []layout.Extent) {
	if p == nil {
		return
	}
	for _, run := range extent.Runs(extents) {
		p.bare.Remove(run.Intersect(r))
	}
}

// skipInherited counts up to limit extents that the target has in run as cloned, and returns their
// number. p may be nil.
func (p *clonePledge) skipInherited(k *Clone, run layout.Range, limit int) (int, error) {
	if p == nil || !p.inherited {
		return 0, nil
	}
	extents, _, err := filesystem.FirstExtents(k.Target, run, limit)
	for _, done := range extent.Runs(extents) {
		k.left.Remove(done.Intersect(run))
	}
	p.recordCloned(run, extents)
	return len(extents), err
}

// markHoles marks the holes of r, all of whose data has been cloned.
func (p *clonePledge) markHoles(k *Clone, r layout.Range) error {
	for hole, ok := p.bare.First(r); ok; hole, ok = p.bare.First(r) {
		p.marked = true
		if err := unix.Fallocate(int(k.Target.Fd()), unix.FALLOC_FL_KEEP_SIZE, hole.Off, hole.Len); err != nil {
			return err
		}
		p.bare.Remove(hole)
	}
	return nil
}

// revoke tells a successor not to finish the clone, and reports whether that was allowed and done.
// It commits, since the log does not order the overwrites that may follow.
func (p *clonePledge) revoke(k *Clone) bool {
	return !p.binding && k.reg.vol.Snapshots.ReleaseSource(k.Into) == nil && k.reg.fs.CommitUnsharing() == nil
}

// redeem is one step of what remains after the last extent: it records the target as complete, frees
// the marks, and releases the source.
func (p *clonePledge) redeem(k *Clone, budget int) (more bool, err error) {
	if !p.complete {
		if err := k.reg.vol.Snapshots.SetComplete(k.Target); err != nil {
			return false, err
		}
		p.complete, p.bare = true, protocol.Uncloned{}
	}
	if !p.marked || p.swept == layout.MaxSize {
		return false, k.reg.vol.Snapshots.ReleaseSource(k.Into)
	}
	rest := layout.Range{Off: p.swept, Len: layout.MaxSize - p.swept}
	extents, front, err := filesystem.FirstExtents(k.Target, rest, budget)
	if err != nil {
		return false, err
	}
	marks := slices.DeleteFunc(extents, func(e layout.Extent) bool { return e.State != layout.Unwritten })
	for _, mark := range extent.Runs(marks) {
		// A mark that stays only takes space.
		if err := k.reg.fs.PunchHole(k.Target, mark); err != nil && !errors.Is(err, unix.ENOSPC) {
			return false, err
		}
	}
	p.swept = front.End()
	return true, nil
}

// Pledge makes a clone that has not started one that a successor could finish.
func (k *Clone) Pledge() { k.pledge = &clonePledge{} }

// IsPledged reports whether Pledge was called. The clone has not started.
func (k *Clone) IsPledged() bool { return k.pledge != nil }

// Inherit replaces Pledge and Start for a clone that an earlier term has pledged, into a target of that size. The
// caller adds it to the Registry.
func (k *Clone) Inherit(size int64, complete bool) error {
	k.pledge = &clonePledge{binding: true, inherited: true, marked: true, complete: complete}
	if complete {
		return nil
	}
	return k.cover(size)
}

// Bind makes the clones of a snapshot outrank the writes to its images. It fails if a clone has failed already.
func Bind(clones []*Clone) (err error) {
	for _, k := range clones {
		k.mu.Lock()
		if err = errors.Join(err, k.err); k.pledge != nil && err == nil {
			k.pledge.binding = true
		}
		k.mu.Unlock()
	}
	return err
}
