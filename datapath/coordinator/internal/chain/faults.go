package chain

import (
	"context"
	"maps"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// Read errors are reported, but never change what a point reads. A layer whose metadata cannot be read fails the reads
// that consult it. A unit of base that cannot be read is shared with the layer instead of copied, so a bad block stays
// in the points that had it, and is whole again if the error passes.

// badBlockAttribute marks a stub whose content includes a block that could not be read. It only informs.
const badBlockAttribute = "trusted.lunar.bad-block"

// faultSet holds what is known about the read errors of all chains. The zero value is empty.
type faultSet struct {
	mu         sync.Mutex                   // guards the fields below; no other lock is taken under it
	unreadable map[protocol.ImageID][]layer // by chain
	badBlocks  map[protocol.ImageID]bool    // by stub; caches badBlockAttribute
}

func (f *faultSet) setUnreadable(id protocol.ImageID, l layer, unreadable bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.unreadable == nil {
		f.unreadable = map[protocol.ImageID][]layer{}
	}
	layers := slices.DeleteFunc(slices.Clone(f.unreadable[id]), func(other layer) bool { return other.first == l.first })
	if unreadable {
		layers = append(layers, l)
	}
	if f.unreadable[id] = layers; len(layers) == 0 {
		delete(f.unreadable, id)
	}
}

func (f *faultSet) unreadableIn(id protocol.ImageID) []layer {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.unreadable[id]
}

// noteBadBlock returns whether the stub has a bad block. A mark is never taken back.
func (f *faultSet) noteBadBlock(stub protocol.ImageID, bad bool) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.badBlocks == nil {
		f.badBlocks = map[protocol.ImageID]bool{}
	}
	f.badBlocks[stub] = f.badBlocks[stub] || bad
	return f.badBlocks[stub]
}

// Faults reports whether an examined stub is known to have a bad block, and whether it may need a layer whose metadata
// could not be read.
func (s *Store) Faults(stub protocol.ImageID) (badBlock, unreadable bool) {
	p := s.findPoint(stub)
	if p == nil {
		return false, false
	}
	p.chain.mu.Lock()
	number, at := p.number, p.path()
	p.chain.mu.Unlock()
	unreadable = slices.ContainsFunc(s.faults.unreadableIn(p.chain.id), func(l layer) bool { return l.last >= number })
	s.faults.mu.Lock()
	badBlock, known := s.faults.badBlocks[stub]
	s.faults.mu.Unlock()
	if known {
		return badBlock, unreadable
	}
	if f, err := s.fs.Open(at, unix.O_PATH, 0); err == nil {
		defer func() { _ = f.Close() }()
		if mark, err := attribute(f, badBlockAttribute); err == nil {
			badBlock = s.faults.noteBadBlock(stub, mark != "")
		}
	}
	return badBlock, unreadable
}

// Unreadable returns the chains that RecheckLayers should look at. It also forgets the points that have ended.
func (s *Store) Unreadable() []protocol.ImageID {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.faults.mu.Lock()
	defer s.faults.mu.Unlock()
	maps.DeleteFunc(s.faults.badBlocks, func(stub protocol.ImageID, _ bool) bool { return s.points[stub] == nil })
	return slices.Collect(maps.Keys(s.faults.unreadable))
}

// RecheckLayers reads the metadata of a chain's unreadable layers again, and forgets the errors that have passed.
func (s *Store) RecheckLayers(ctx context.Context, id protocol.ImageID) {
	for _, failed := range s.faults.unreadableIn(id) {
		var layers []layer
		ch := s.find(id)
		if ch != nil {
			layers, _ = ch.layersFrom(failed.first)
		}
		if len(layers) == 0 || layers[0].first != failed.first || ch.readMetadata(ctx, layers[0]) == nil {
			s.faults.setUnreadable(id, failed, false)
		}
	}
}

func (ch *chain) readMetadata(ctx context.Context, l layer) error {
	readers, err := ch.openWarm(ctx, l)
	if err != nil {
		return err
	}
	defer releaseAll(readers)
	ignore := func(layout.Extent, *layerReader) error { return nil }
	return ch.store.eachSaved(ctx, readers, layout.Range{Len: l.span}, ignore)
}

// badBlockDelay separates the two failed reads that make a block bad.
const badBlockDelay = time.Second

// MarkBadBlock looks for a bad block in r, which the Writer has saved by cloning, and marks the points that have it.
// The caller holds no lock and no range.
func (w *Writer) MarkBadBlock(ctx context.Context, r layout.Range) (marked int, err error) {
	ch := w.chain
	w.mu.Lock()
	number := w.number
	w.mu.Unlock()
	layers, _ := ch.layersFrom(0)
	own := slices.IndexFunc(layers, func(l layer) bool { return l.first <= number && number <= l.last })
	if own < 0 {
		return 0, nil
	}
	bad, err := ch.findBadBlock(ctx, layers[own], r)
	if err != nil || bad.Len == 0 {
		return 0, err
	}
	oldest := int64(0)
	for _, l := range slices.Backward(layers[:own]) {
		has, err := ch.layerHas(ctx, l, bad)
		if err != nil {
			return 0, err
		}
		if has {
			oldest = l.last + 1
			break
		}
	}
	return ch.markBadBlock(oldest, number)
}

// findBadBlock returns the first block of r that a layer fails to return twice while the disk answers, or an empty range.
func (ch *chain) findBadBlock(ctx context.Context, l layer, r layout.Range) (layout.Range, error) {
	fs := ch.store.fs
	readers, err := ch.openWarm(ctx, l)
	if err != nil {
		return layout.Range{}, err
	}
	defer releaseAll(readers)
	buf := filesystem.AlignedBuffer(int(fs.BlockSize()))
	fails := func(off int64) bool { return filesystem.ReadPadded(readers[0].file.File, buf, off) != nil }
	for off := r.Off; off < r.End(); off += fs.BlockSize() {
		if !fails(off) {
			continue
		}
		if err := clock.Sleep(ctx, badBlockDelay); err != nil {
			return layout.Range{}, err
		}
		if err := fs.Probe(); err != nil {
			return layout.Range{}, err
		}
		if fails(off) {
			return layout.Range{Off: off, Len: fs.BlockSize()}, nil
		}
	}
	return layout.Range{}, nil
}

func (ch *chain) layerHas(ctx context.Context, l layer, block layout.Range) (bool, error) {
	readers, err := ch.openWarm(ctx, l)
	if err != nil {
		return false, err
	}
	defer releaseAll(readers)
	_, found, err := firstOf(readers, block, false)
	return found != nil, err
}

// markBadBlock durably marks the points with the numbers from oldest to newest.
func (ch *chain) markBadBlock(oldest, newest int64) (marked int, err error) {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	for _, p := range ch.points {
		if !p.linked || p.number < oldest || p.number > newest {
			continue
		}
		mark := func(stub *os.File) error { return setAttribute(stub, badBlockAttribute, "1") }
		if err := p.withStub(mark); err != nil {
			return marked, err
		}
		ch.store.faults.noteBadBlock(p.stub, true)
		marked++
	}
	return marked, ch.store.fs.SyncParent(ch.pathOf(baseName))
}
