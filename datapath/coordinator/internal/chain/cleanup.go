package chain

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

var errFrozen = errors.New("nothing is freed until the next mount, because the recovery after a repair has failed")

// Clean frees what no point of an image's chain needs any more, and removes a chain without points. It merges at most
// two layers, and asks for another call if there may be more to do. Calls must not overlap.
func (s *Store) Clean(ctx context.Context, id protocol.ImageID) error {
	isRead := s.host.IsRead(id)
	ch, err := s.lock(id)
	if ch == nil {
		return err
	}
	if !isRead { // a snapshot in progress holds a name of its own
		ch.withdrawDeletion()
	}
	if s.frozen.Load() {
		ch.mu.Unlock()
		return errFrozen
	}
	garbage, err := ch.prune()
	ch.mu.Unlock()
	for _, p := range garbage {
		s.fs.CrashPoint("chain pruned")
		err = errors.Join(err, s.host.Remove(ctx, p))
	}
	if err != nil || ch.dropped.Load() {
		return err
	}
	for _, pair := range ch.mergeable() { // a pair with a bad block must not hold up the others
		delete(ch.digested, pair[0])
		mergeErr := ch.merge(ctx, pair[0], pair[1])
		if mergeErr == nil {
			merged := ch.pathOf(layer{first: pair[0].first, last: pair[1].last, span: pair[0].span}.name())
			_ = s.withFile(merged, func(f *os.File) error { return filesystem.SetOrigin(f, merged) })
			s.host.CleanupDue(id)
			return err
		}
		err = cmp.Or(err, mergeErr)
		if ctx.Err() != nil {
			return err
		}
	}
	_ = ch.digestLayers(s.warmOnly(ctx)) // Store.End tries again
	return errors.Join(err, ch.trimBase(ctx))
}

// withdrawDeletion drops the record of a deletion that has failed, or has left the image another name. The caller holds mu.
func (ch *chain) withdrawDeletion() {
	if !ch.status.deleted || ch.lifts.Load() > 0 {
		return
	}
	if base, err := ch.describe(baseName); err == nil && !ch.isNameless(base) {
		ch.status.deleted = false
		_ = ch.writeRecord() // the next change of the seal tries again
	}
}

// prune forgets the points that have ended and the layers before the oldest point. It returns the paths to remove. The
// caller holds mu.
func (ch *chain) prune() (garbage []string, err error) {
	for _, p := range slices.Clone(ch.points) {
		if err := ch.removeIfEnded(p); err != nil {
			return nil, err
		}
	}
	if err := ch.rescueBase(); err != nil {
		return nil, err
	}
	if len(ch.points) == 0 {
		return ch.drop()
	}
	_ = ch.describeOlderFiles() // the next call tries again
	oldest := slices.MinFunc(ch.points, byNumber).number
	kept := slices.DeleteFunc(slices.Clone(ch.layers), func(l layer) bool { return l.last < oldest && !l.active() })
	if len(kept) < len(ch.layers) {
		ch.setLayers(kept)
	}
	names, err := ch.store.fs.Names(ch.folder)
	for _, name := range names {
		l, isLayer := parseLayerName(name)
		if isLayer && !slices.ContainsFunc(kept, func(k layer) bool { return k.first == l.first && k.last == l.last }) {
			garbage = append(garbage, ch.pathOf(name))
		}
	}
	return garbage, err
}

// removeIfEnded removes a point whose stub has been deleted or detached. The caller holds mu.
func (ch *chain) removeIfEnded(p *point) error {
	if p.pins > 0 {
		return nil
	}
	if p.linked {
		stub, err := ch.store.fs.Open(p.path(), unix.O_PATH, 0)
		if err != nil {
			return err
		}
		defer func() { _ = stub.Close() }()
		st, statErr := filesystem.DescribeAt(stub, "", "")
		isStub, err := HasStubAttribute(stub)
		if err := errors.Join(statErr, err); err != nil || isStub && st.Links > 1 {
			return err
		}
		unlink := func(folder int) error { return unix.Unlinkat(folder, path.Base(p.path()), 0) }
		if err := filesystem.UnlessLocked(stub, func() error { return ch.inFolder(unlink) }); err != nil {
			return err
		}
	}
	ch.removePoint(p)
	if n := len(ch.layers); n > 1 && ch.layers[n-1].active() && ch.layers[n-1].first == p.number {
		ch.activeLostPoint = true
	}
	return nil
}

// drop durably moves the chain's folder to where the next mount would remove it. Only then may the image be overwritten
// freely: a crash could otherwise bring a snapshot back. The caller holds mu.
func (ch *chain) drop() (garbage []string, err error) {
	s := ch.store
	s.fs.CrashPoint("dropping chain")
	staged := path.Join(filesystem.StagingFolder, protocol.NewKey().String())
	if err := s.fs.WithReserve(func() error { return s.fs.RenameNew(ch.folder, staged) }); err != nil {
		return nil, err
	}
	ch.dropped.Store(true)
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.chains, ch.id)
	return []string{staged}, nil
}

// isTrimDue reports whether trimBase may have work. The chain has a point, and the caller holds mu.
func (ch *chain) isTrimDue() bool {
	return ch.hasBase && ch.status.deleted && ch.trimmed != slices.MaxFunc(ch.points, byNumber).number+1
}

// trimBase frees the blocks of a deleted or replaced image that even the newest point reads from a layer.
func (ch *chain) trimBase(ctx context.Context) error {
	s := ch.store
	ch.mu.Lock()
	newest := slices.MaxFunc(ch.points, byNumber).number
	due := ch.isTrimDue()
	ch.mu.Unlock()
	if !due {
		return nil
	}
	st, err := ch.describe(baseName)
	if err != nil || st.Links > 1 || s.host.IsRead(ch.id) {
		return err
	}
	layers, _ := ch.layersFrom(newest)
	readers, err := ch.openWarm(ctx, layers...)
	if err != nil {
		return err
	}
	defer releaseAll(readers)
	f, err := s.fs.Open(ch.pathOf(baseName), unix.O_RDONLY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	base, err := s.fs.Reopen(f, unix.O_RDWR|unix.O_DIRECT) // keeps the seal
	if err != nil {
		return err
	}
	defer func() { _ = base.Close() }()
	if err := s.host.AwaitMap(ctx, f); err != nil {
		return err
	}
	if err := ch.beginTrim(f); err != nil {
		return err
	}
	whole := layout.Range{Len: st.Size}.Align(s.fs.BlockSize())
	punch := func(e layout.Extent, _ *layerReader) error { return s.punch(ctx, base, e.Range()) }
	if err := s.eachSaved(ctx, readers, whole, punch); err != nil {
		return err
	}
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.trimmed = newest + 1
	return nil
}

// beginTrim records that base is no complete image any more, so that a repair's lost+found does not offer it as one.
func (ch *chain) beginTrim(base *os.File) error {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	ch.forgetBaseDigest()
	return ch.whileLifted(func() error { return filesystem.SetOrigin(base, base.Name()) })
}

// DeletedImages returns the loaded chains whose images have been deleted since they were last cleaned.
func (s *Store) DeletedImages() (ids []protocol.ImageID) {
	for _, id := range s.IDs() {
		ch := s.find(id)
		if ch == nil {
			continue
		}
		ch.mu.Lock()
		due := ch.loaded && ch.hasBase && ch.trimmed == 0
		ch.mu.Unlock()
		if !due {
			continue
		}
		if base, err := ch.describe(baseName); err == nil && base.Links == 1 {
			ids = append(ids, id)
		}
	}
	return ids
}
