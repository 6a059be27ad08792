package volume

import (
	"context"
	"iter"
	"math/bits"
	"sync/atomic"
	"time"
	"unsafe"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// An image's layout is kept in the LayoutCache, and forgotten, by windows.
const (
	minWindowShift = 30 // 1 GiB, which the coordinator grants for one demand
	maxWindowBits  = 12 // a larger image has larger windows
	// freeExtents is the number of extents that a window may always keep. To forget so few would gain nothing, and a
	// contiguous image must not lose its direct I/O to a fragmented one.
	freeExtents = 32
	// missesPerRequest is the number of I/Os that a forgotten window has to miss before it is asked for again. The
	// grant costs the coordinator about as much as they do.
	missesPerRequest = 64
	regrantLimit     = 5 * time.Second
)

// windowTable records the use of an image's windows. It is replaced when the image outgrows it.
type windowTable struct {
	shift   int
	windows []windowState
}

type windowState struct {
	used      atomic.Bool // since the last sweep
	forgotten atomic.Bool // the coordinator may believe that this node has more of it; changed under Image.mu
	misses    atomic.Uint32

	// Guarded by Image.mu.
	lastUse     time.Time // of the last sweep that found it used
	lastRequest time.Time
	bytes       int64 // the most that forgetting it has freed since that request
}

// windowShift returns the logarithm of the size of the windows of an image of size bytes.
func windowShift(size int64) int {
	return max(minWindowShift, bits.Len64(uint64(size-1))-maxWindowBits)
}

// earlyUses has a bit for each window that was used while no table covered it. The I/O that causes an image's first
// grant is such a use. A table for every image would take 500 times as much memory for each window.
type earlyUses [1 << maxWindowBits / 64]atomic.Uint64

// record records an I/O at off of an image of size bytes.
func (u *earlyUses) record(size, off int64) {
	window := off >> windowShift(size) % (1 << maxWindowBits) // an empty I/O may be at the image's end
	if word, bit := &u[window/64], uint64(1)<<(window%64); word.Load()&bit == 0 {
		word.Or(bit)
	}
}

// moveTo marks the windows of t as used. If the windows have grown since, it marks wrong ones, which costs only room.
func (u *earlyUses) moveTo(t *windowTable) {
	for i := range u {
		for word := u[i].Swap(0); word != 0; word &= word - 1 {
			if window := 64*i + bits.TrailingZeros64(word); window < len(t.windows) {
				t.windows[window].used.Store(true)
			}
		}
	}
}

// newWindowTable returns a table for an image of size bytes, with the flags of a smaller table. old may be nil.
func newWindowTable(size int64, old *windowTable) *windowTable {
	t := &windowTable{shift: windowShift(size)}
	t.windows = make([]windowState, 1<<max(0, bits.Len64(uint64(size-1))-t.shift))
	if old == nil {
		return t
	}
	for i := range old.windows {
		from, to := &old.windows[i], t.at(int64(i)<<old.shift)
		to.used.Store(to.used.Load() || from.used.Load() || !from.lastUse.IsZero())
		to.forgotten.Store(to.forgotten.Load() || from.forgotten.Load())
	}
	return t
}

// at returns the window that contains off, or nil if there is none. t may be nil.
func (t *windowTable) at(off int64) *windowState {
	if t == nil || off>>t.shift >= int64(len(t.windows)) {
		return nil
	}
	return &t.windows[off>>t.shift]
}

func (t *windowTable) rangeAt(off int64) layout.Range {
	return layout.Range{Off: off, Len: 1}.Align(1 << t.shift)
}

func (t *windowTable) memory() int64 {
	if t == nil {
		return 0
	}
	return int64(len(t.windows)) * int64(unsafe.Sizeof(windowState{}))
}

// fragmented yields the windows that overlap r and have more than freeExtents in l. t may be nil.
func (t *windowTable) fragmented(l *layout.Layout, r layout.Range) iter.Seq2[layout.Range, *windowState] {
	return func(yield func(layout.Range, *windowState) bool) {
		for off := r.Off; off < min(r.End(), l.Size()) && t.at(off) != nil; off = t.rangeAt(off).End() {
			if window := t.rangeAt(off); l.LenIn(window) > freeExtents && !yield(window, t.at(off)) {
				return
			}
		}
	}
}

// recordUse records an I/O at off. Called on a lane. It takes no lock, and allocates only for an I/O that cannot be
// direct.
func (im *Image) recordUse(view *imageView, off int64) {
	w := im.windows.Load().at(off)
	if w == nil {
		im.earlyUses.record(view.Layout.Size(), off)
		return
	}
	if !w.used.Load() {
		w.used.Store(true)
	}
	if !w.forgotten.Load() || view.Redirected {
		return
	}
	if e, _ := view.Layout.At(off); e.State != layout.Withheld || w.misses.Add(1) < missesPerRequest {
		return
	}
	if im.v.regranting.CompareAndSwap(false, true) {
		w.misses.Store(0)
		go im.requestWindow(off)
	}
}

// requestWindow asks the coordinator to grant a forgotten window again, if there is room for it. After a failure,
// the window stays forgotten.
//
//nolint:contextcheck,nolintlint // it outlives its I/O; contextcheck applies this line to all callers
func (im *Image) requestWindow(off int64) {
	defer im.v.regranting.Store(false)
	t, a, _ := im.route()
	now := time.Now()
	bytes, due := im.isRequestDue(off, now)
	if a == nil || !due || !im.v.layoutCache().makeRoom(bytes, now) {
		return
	}
	window := im.recordRequest(off, now)
	ctx, cancel := context.WithTimeout(context.Background(), regrantLimit)
	defer cancel()
	ctx, done := t.begin(ctx)
	defer done()
	if a.coordinator.Regrant(ctx, a.call, a.holder, window) != nil {
		im.mu.Lock()
		defer im.mu.Unlock()
		im.windows.Load().at(off).forgotten.Store(true)
	}
}

// isRequestDue also returns the size that the window had.
func (im *Image) isRequestDue(off int64, now time.Time) (bytes int64, due bool) {
	im.mu.Lock()
	defer im.mu.Unlock()
	w := im.windows.Load().at(off)
	return w.bytes, now.Sub(w.lastRequest) >= im.v.layoutCache().idleTime
}

// recordRequest precedes the request, since its grants may be forgotten again before it returns.
func (im *Image) recordRequest(off int64, now time.Time) (window layout.Range) {
	im.mu.Lock()
	defer im.mu.Unlock()
	t := im.windows.Load()
	w := t.at(off)
	w.lastRequest = now
	w.bytes = 0
	w.forgotten.Store(false)
	return t.rangeAt(off)
}

// heldLayoutLocked returns the layout of the view, also during Close, or nil. The caller holds mu.
func (im *Image) heldLayoutLocked() *layout.Layout {
	view := im.view.Load()
	if view == nil {
		view = im.closingView
	}
	if view == nil {
		return nil
	}
	return view.Layout
}

// accountLocked reports the memory of the present layout to the cache, and returns by how much it has grown. The caller
// holds mu.
func (im *Image) accountLocked() (growth int64) {
	var memory int64
	if l := im.heldLayoutLocked(); l != nil {
		if t := im.windows.Load(); l.Len() > freeExtents && t.at(l.Size()-1) == nil {
			t = newWindowTable(l.Size(), t)
			im.windows.Store(t)
			im.earlyUses.moveTo(t)
		}
		memory = l.Memory() + im.windows.Load().memory()
	}
	growth = memory - im.layoutMemory
	im.layoutMemory = memory
	im.v.layoutCache().size.Add(growth)
	return growth
}

// fitLocked follows a change of the layout in ranges. If the layout has outgrown the cache, it forgets windows there.
// The caller holds mu.
func (im *Image) fitLocked(ranges ...layout.Range) {
	cache := im.v.layoutCache()
	if im.accountLocked() <= 0 || cache.Size() <= cache.limitFor(false) {
		return
	}
	for _, r := range ranges {
		for window, w := range im.windows.Load().fragmented(im.heldLayoutLocked(), r) {
			if used := w.used.Load() || !w.lastUse.IsZero(); cache.Size() > cache.limitFor(used) {
				im.forgetLocked(window)
			}
		}
	}
}

// forgetLocked withholds a window. The caller holds mu.
func (im *Image) forgetLocked(window layout.Range) {
	_ = im.updateLocked(func(v *protocol.View) (*protocol.View, error) { return v.Forget(window), nil })
	w := im.windows.Load().at(window.Off)
	w.forgotten.Store(true)
	w.misses.Store(0)
	freed := -im.accountLocked()
	w.bytes = max(w.bytes, freed)
}

// idleWindow is a window that may be evicted.
type idleWindow struct {
	layout.Range
	im      *Image
	lastUse time.Time
}

// appendIdleWindows dates the uses since the last sweep, and appends the fragmented windows that are idle.
func (im *Image) appendIdleWindows(idle []idleWindow, now time.Time) []idleWindow {
	im.mu.Lock()
	defer im.mu.Unlock()
	t, l := im.windows.Load(), im.heldLayoutLocked()
	if t == nil || l == nil {
		return idle
	}
	for i := range t.windows {
		switch w := &t.windows[i]; {
		case w.used.Swap(false):
			w.lastUse = now
		case w.forgotten.Load() && now.Sub(w.lastUse) >= im.v.layoutCache().idleTime:
			w.lastUse = time.Time{} // a grant of it is for another node
		}
	}
	for window, w := range t.fragmented(l, protocol.Everywhere) {
		if now.Sub(w.lastUse) >= im.v.layoutCache().idleTime {
			idle = append(idle, idleWindow{window, im, w.lastUse})
		}
	}
	return idle
}

func (im *Image) evict(window layout.Range) {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.forgetLocked(window)
}

// dropView ends the use of an image that has no I/O any more, or whose I/O is to fail.
func (im *Image) dropView() {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.view.Store(nil)
	im.loseDelegationsLocked(protocol.Everywhere)
	im.accountLocked()
}
