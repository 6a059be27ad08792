package chain

import (
	"slices"
	"sort"
	"sync"
	"time"

	"lunar/datapath/coordinator/internal/layoutmem"
	"lunar/datapath/layout"
)

// An index tells a View from memory where each block is, however many layers follow its point. For each region that has
// been read, it holds the combined answer of the View's first few layers. Nothing makes such an answer wrong, so nothing
// has to invalidate it (IndexOfSealedLayers):
//
//   - A save goes to the active layer, which is never indexed. Its Writer is asked at each read instead.
//   - A snapshot, a takeover or a failed save only appends layers. A region records the first layer that it lacks.
//   - A deletion removes no layer of a View, which pins its point.
//   - A merge keeps the numbers of both layers, and gives the merged file the data of both (MergeAddsOnly). A region
//     names layers by number, and a layer that has grown beyond the region's last number is indexed again.
//   - A revert makes another file with another chain. The old base, which the View reads, stays as it is.
//   - A layer whose metadata cannot be read is not indexed, nor is any after it. Reads that need those ask the layers
//     themselves, and the region is tried again after indexRetry. The index holds no data, so a bad sector fails each
//     read of it.

const (
	// MaxIndexBytes bounds the indexes of all Views of the process.
	MaxIndexBytes = 64 << 20
	// maxRegion bounds the work of the first read in a region.
	maxRegion = 32 << 20
	// missesPerRegion rations new regions while the memory is short. Indexing a region costs more than one read saves,
	// so scattered reads would otherwise be slower than without an index.
	missesPerRegion = 64
	// indexRetry is how long a region stays as it is after a read error. A bad sector may take seconds to fail, which
	// reads that do not need it should rarely wait for.
	indexRetry = 30 * time.Second

	regionBytes, extentBytes = 128, 16
)

// IndexBudget is the memory of all indexes. Beyond it, the largest index forgets regions.
var IndexBudget = layoutmem.New(MaxIndexBytes, 0)

// sourceExtent is a part of a region with one source. It begins where the previous extent ends.
type sourceExtent struct {
	end    int64
	source int64 // a number of the layer that has the data, holeSource or noSource
}

const (
	holeSource = -1
	noSource   = -2 // no indexed layer has the extent
)

// indexedRegion is what the layers before next have of a part of the image. Its extents never change. The zero value
// has no layer.
type indexedRegion struct {
	extents  []sourceExtent
	next     int64
	dataOnly bool // one of those layers has the region's page, so all without a source was data (HolesAtOnce)

	retryAt time.Time // set if the layer next could not be read
}

func (g indexedRegion) extentAt(off int64) sourceExtent {
	if g.extents == nil {
		return sourceExtent{end: layout.MaxSize, source: noSource}
	}
	return g.extents[sort.Search(len(g.extents), func(i int) bool { return g.extents[i].end > off })]
}

func (g indexedRegion) memory() int64 {
	if g.extents == nil && g.retryAt.IsZero() {
		return 0
	}
	return regionBytes + extentBytes*int64(cap(g.extents))
}

func (g *indexedRegion) add(r sourceExtent) {
	if n := len(g.extents); n > 0 && g.extents[n-1].source == r.source {
		g.extents[n-1].end = r.end
	} else {
		g.extents = append(g.extents, r)
	}
}

// with returns the region, which covers bounds, with a further sealed layer. It fails if that cannot be read at once.
func (g indexedRegion) with(sealed *layerReader, bounds layout.Range, verified bool) (_ indexedRegion, ok bool) {
	if !sealed.file.warm.Load() || !sealed.file.tryRetain() {
		return g, false
	}
	defer sealed.file.release()
	l := sealed.chain.newReader(sealed.layer, sealed.file)
	l.dataOnly = g.dataOnly
	grown := indexedRegion{next: l.last + 1, extents: make([]sourceExtent, 0, len(g.extents))}
	for rest := bounds; rest.Len > 0; {
		r := g.extentAt(rest.Off)
		if r.source == noSource {
			e, err := l.at(rest, false)
			if err != nil {
				return g, false
			}
			r.end = min(r.end, e.End())
			if e.State == layout.Hole {
				r.source = holeSource
			} else if e.State != absent {
				r.source = l.first
			}
		}
		grown.add(r)
		rest = from(rest, r.end)
	}
	grown.dataOnly = verified && (g.dataOnly || l.content != nil)
	return grown, true
}

// layerIndex is safe for concurrent use.
type layerIndex struct {
	chain      *chain
	regionSize int64 // within one page of the bitmaps
	verified   bool  // of the point; constant, since a mount judges a chain only once, before any View of it opens
	account    *layoutmem.Account
	extending  [64]sync.Mutex // by region, so that its readers do the work once

	mu         sync.Mutex     // guards the fields below; not held during I/O
	layers     []*layerReader // the View's; only their constant fields may be used, and their files may be closed
	generation uint64         // of layers
	regions    map[int64]indexedRegion
	bytes      int64
	misses     int
}

func newLayerIndex(ch *chain, verified bool) *layerIndex {
	x := &layerIndex{chain: ch, verified: verified, regions: map[int64]indexedRegion{}}
	x.regionSize = min(maxRegion, ch.bitmapLayoutOf(layer{}).pageSpan())
	x.account = IndexBudget.Open(x, (*layerIndex).forgetSome)
	return x
}

// follow takes over the View's layers, whose extent maps have been awaited.
func (x *layerIndex) follow(layers []*layerReader, generation uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.layers = layers
	x.generation = generation
}

// close frees the regions. The index answers nothing afterwards, since no loaded chain has the generation 0.
func (x *layerIndex) close() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.layers, x.regions = nil, nil
	x.generation = 0
	x.addBytes(-x.bytes)
}

// isCurrent reports whether the index has the chain's present layers.
func (x *layerIndex) isCurrent() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.isCurrentLocked()
}

func (x *layerIndex) isCurrentLocked() bool { return x.generation == x.chain.generation.Load() }

// layersFrom returns the layer with that number and all later layers. The caller holds mu.
func (x *layerIndex) layersFrom(number int64) []*layerReader {
	return x.layers[sort.Search(len(x.layers), func(i int) bool { return x.layers[i].last >= number }):]
}

// at returns what the layers have of the start of r now, if that is known. It does not block, or retain the file.
func (x *layerIndex) at(r layout.Range) (p resolvedRange, ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if !x.isCurrentLocked() {
		return p, false
	}
	g := x.regions[r.Off/x.regionSize]
	found := g.extentAt(r.Off)
	p.Extent = layout.Extent{FileOff: r.Off, Len: min(r.End(), found.end) - r.Off, State: absent}
	switch rest := x.layersFrom(g.next); {
	case found.source == holeSource:
		p.State = layout.Hole
	case found.source != noSource:
		p.State = layout.Shared
		p.file = x.layersFrom(found.source)[0].file
	case len(rest) == 1 && rest[0].active():
		if p.Extent = rest[0].writer.layerAt(p.Range()); p.State == layout.Shared {
			p.file = rest[0].file
		}
	case len(rest) > 0:
		return p, false
	}
	return p, p.Len > 0
}

// extend indexes sealed layers for the region of off, until one of them has off. It may also do less, or nothing.
func (x *layerIndex) extend(off int64) {
	number := off / x.regionSize
	extending := &x.extending[number%int64(len(x.extending))]
	extending.Lock()
	defer extending.Unlock()
	g, layers, generation := x.admit(number)
	bounds, before := layout.Range{Off: number * x.regionSize, Len: x.regionSize}, g
	for _, l := range layers {
		if l.active() || g.extentAt(off).source != noSource {
			break
		}
		var ok bool
		if g, ok = g.with(l, bounds, x.verified); !ok {
			g.retryAt = time.Now().Add(indexRetry)
			break
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	changed := g.next > before.next || g.retryAt.After(before.retryAt)
	// After a change of the layers, a file that has been read may have been merged and freed meanwhile.
	if changed && generation == x.generation && x.isCurrentLocked() {
		g.extents = slices.Clone(g.extents)
		x.addBytes(g.memory() - x.regions[number].memory())
		x.regions[number] = g
	}
}

// admit returns a region, and the layers that may be added to it.
func (x *layerIndex) admit(number int64) (g indexedRegion, layers []*layerReader, generation uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	g, known := x.regions[number]
	if time.Now().Before(g.retryAt) {
		return g, nil, x.generation
	}
	if !known && !IndexBudget.HasRoom() {
		if x.misses++; x.misses%missesPerRegion != 0 {
			return g, nil, x.generation
		}
	}
	return g, x.layersFrom(g.next), x.generation
}

// forgetSome drops an eighth of the index, at random, and reports whether there was anything.
func (x *layerIndex) forgetSome() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	var freed int64
	for number, g := range x.regions {
		delete(x.regions, number)
		if freed += g.memory(); freed >= x.bytes/8 {
			break
		}
	}
	x.addBytes(-freed)
	return freed > 0
}

// addBytes accounts for a change of the regions. The caller holds mu.
func (x *layerIndex) addBytes(n int64) {
	x.bytes += n
	IndexBudget.Record(x.account, x.bytes, x.bytes)
}
