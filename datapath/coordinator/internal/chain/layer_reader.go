package chain

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sort"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// windowExtents is the number of extents that a reader keeps of one file.
const windowExtents = 512

// extentWindow caches a part of a file's extent map.
type extentWindow struct {
	extents []layout.Extent // without gaps
}

// find returns the cached extent from off on.
func (w *extentWindow) find(off int64) (e layout.Extent, ok bool) {
	i := sort.Search(len(w.extents), func(i int) bool { return w.extents[i].End() > off })
	if i == len(w.extents) || w.extents[i].FileOff > off {
		return e, false
	}
	return w.extents[i].Clip(off, w.extents[i].End()), true
}

// load replaces the window by the start of r, which must be made of blocks. Adjacent holes and unwritten extents become
// one hole, so that a preallocated range costs its readers one step.
func (w *extentWindow) load(f *os.File, r layout.Range) error {
	w.extents = nil
	extents, front, err := filesystem.FirstExtents(f, r, windowExtents)
	if err != nil {
		return filesystem.AsReadError(err)
	}
	origin := front.Off // a Layout ends before the bitmap of the largest layer
	extents = slices.DeleteFunc(extents, func(e layout.Extent) bool { return e.State.Zero() })
	for i := range extents {
		extents[i] = extents[i].Clip(front.Off, front.End())
		extents[i].FileOff -= origin
	}
	tiled, err := layout.Tile(layout.Range{Len: front.Len}, extents)
	if err != nil {
		return err
	}
	for i := range tiled {
		tiled[i].FileOff += origin
	}
	w.extents = tiled
	return nil
}

// loadConfirmed is load for a layer, whose gaps make a reader take newer data. So it ends the window at the first gap in
// which SEEK_DATA finds data, which a save or a merge may have added since.
func (w *extentWindow) loadConfirmed(f *os.File, r layout.Range) error {
	if err := w.load(f, r); err != nil {
		return err
	}
	for i, e := range w.extents {
		if !e.State.Zero() {
			continue
		}
		next, err := filesystem.SeekData(f, e.FileOff)
		if err != nil {
			w.extents = nil
			return filesystem.AsReadError(err)
		}
		if next < e.End() && next != layout.MaxSize {
			w.extents = w.extents[:i]
			if next > e.FileOff {
				w.extents = append(w.extents, e.Clip(e.FileOff, next))
			}
			break
		}
	}
	return nil
}

// at returns a layer's extent from off on, and loads r first if necessary. Data that appears at off is seen by the second look.
func (w *extentWindow) at(f *os.File, off int64, r layout.Range) (layout.Extent, error) {
	e, ok := w.find(off)
	for look := 0; look < 2 && !ok; look++ {
		if err := w.loadConfirmed(f, r); err != nil {
			return e, err
		}
		e, ok = w.find(off)
	}
	if !ok || e.State == layout.Withheld {
		return e, filesystem.AsReadError(fmt.Errorf("%w: %s has data at offset %d, but its extent map does not show it", unix.EIO, f.Name(), off))
	}
	return e, nil
}

// layerReader finds out what a layer has. It is not safe for concurrent use.
type layerReader struct {
	layer
	chain    *chain
	geometry bitmapLayout
	file     *sharedFile
	mapErr   error // why the file is not warm; kept until a question has failed for it
	dataOnly bool  // it is asked only about blocks that are known to have been data (HolesAtOnce)

	data, bitmap extentWindow
	page         int64
	content      []byte // of that page; may be nil
}

func (ch *chain) newReader(l layer, f *sharedFile) *layerReader {
	return &layerReader{layer: l, chain: ch, geometry: ch.bitmapLayoutOf(l), file: f}
}

// forget drops all that is cached.
func (l *layerReader) forget() {
	l.data.extents = nil
	l.bitmap.extents = nil
	l.content = nil
}

// absent is the state of a range that a layer does not have.
const absent = layout.Withheld

// at returns what the layer has from r.Off on, within r: an extent that is Shared, a Hole or absent. With ahead it
// prepares for questions about what follows r.
func (l *layerReader) at(r layout.Range, ahead bool) (layout.Extent, error) {
	if err := l.mapErr; err != nil {
		l.mapErr = nil
		return layout.Extent{}, err
	}
	e, err := l.lookUp(r, ahead)
	if err != nil { // a single error says nothing about the layer
		if e, err = l.lookUp(r, ahead); err != nil {
			l.noteUnreadable()
		}
	}
	return e, err
}

func (l *layerReader) noteUnreadable() { l.chain.store.faults.setUnreadable(l.chain.id, l.layer, true) }

// awaitMap waits for the layer's extent map. If that cannot be read, only the questions to this layer fail, because
// older layers may have all that a reader needs.
func (l *layerReader) awaitMap(ctx context.Context) error {
	if l.file.warm.Load() || l.mapErr != nil {
		return nil //nolint:nilerr // the questions to this layer return it
	}
	host := l.chain.store.host
	var err error
	for range 2 {
		if err = host.AwaitMap(ctx, l.file.File); err == nil {
			l.file.warm.Store(true)
			return nil
		}
		if host.Step(ctx) != nil {
			return err
		}
	}
	l.mapErr = err
	l.noteUnreadable()
	return nil
}

func (l *layerReader) lookUp(r layout.Range, ahead bool) (layout.Extent, error) {
	if r.Off >= l.span {
		return layout.Extent{FileOff: r.Off, Len: r.Len, State: layout.Hole}, nil
	}
	r = r.Intersect(layout.Range{Len: l.span})
	wanted := r.Align(l.geometry.block)
	if ahead {
		wanted.Len = l.span - wanted.Off
	}
	e, err := l.data.at(l.file.File, r.Off, wanted)
	if e = e.Clip(r.Off, r.End()); err != nil {
		return e, err
	}
	if e.State.Readable() { // OnlyWrittenCounts
		e.State = layout.Shared
		return e, nil
	}
	if l.dataOnly {
		return layout.Extent{FileOff: r.Off, Len: e.Len, State: absent}, nil
	}
	hole, end, err := l.holeAt(e.Range(), wanted.End())
	e = layout.Extent{FileOff: r.Off, Len: end - r.Off, State: absent}
	if hole {
		e.State = layout.Hole
	}
	return e, err
}

// holeAt reports whether the bitmap has the start of r, and up to where in r that stays so.
func (l *layerReader) holeAt(r layout.Range, wantedEnd int64) (hole bool, end int64, err error) {
	g := l.geometry
	page := g.pageAt(r.Off)
	if l.content == nil || l.page != page {
		at := g.offsetOf(page)
		e, err := l.bitmap.at(l.file.File, at, layout.Range{Off: at, Len: g.offsetOf(g.pageAt(wantedEnd-1)+1) - at})
		if err != nil {
			return false, 0, err
		}
		if !e.State.Readable() {
			return false, min(r.End(), (page+e.Len/g.block)*g.pageSpan()), nil
		}
		l.content = nil
		content := filesystem.AlignedBuffer(int(g.block))
		if err := filesystem.ReadFull(int(l.file.Fd()), content, at, int(g.block)); err != nil {
			return false, 0, filesystem.AsReadError(err)
		}
		l.page = page
		l.content = content
	}
	hole, end = g.holeRun(l.content, r.Off, r.End())
	return hole, end, nil
}

// firstOf returns what the first of the layers that has r.Off says, up to where another layer takes over. If the extent is
// absent, the reader is nil.
func firstOf(layers []*layerReader, r layout.Range, ahead bool) (layout.Extent, *layerReader, error) {
	for _, l := range layers {
		e, err := l.at(r, ahead && !l.active()) // an active layer's cache lasts only as long as that of base
		if err != nil || e.State != absent {
			return e, l, err
		}
		r = e.Range()
	}
	return layout.Extent{FileOff: r.Off, Len: r.Len, State: absent}, nil, nil
}
