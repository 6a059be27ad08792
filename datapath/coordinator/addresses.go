package coordinator

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// A local holder of a mirrored volume can read the node's own copy instead of the image's file. For that it needs the
// blocks' addresses on the device, which the layout does not have.
//
// ForgetBeforeChange: addresses are looked up like a grant to remote holders, with the mapping frozen. They are
// forgotten wherever such a grant would be recalled: when a change gets its range, and before a first write. Nothing
// waits for a read. Instead, the reader discards its data if any address of the image has been forgotten meanwhile.

const (
	// maxAddressMemory bounds the addresses of all images in this process.
	maxAddressMemory = 32 << 20
	// Lookups hold first writes up, so they take a twentieth of the time at most.
	lookupPauseFactor = 20
	minLookupPause    = 10 * time.Millisecond
	// fullPause follows a lookup for which there was no memory.
	fullPause = 10 * time.Second
)

var addressMemory atomic.Int64

// addressCache has the addresses of an image's blocks. Changes need image.mu.
type addressCache struct {
	im *image

	known      atomic.Pointer[layout.Layout] // unknown regions are Withheld; nil if all are
	generation atomic.Uint64                 // counts the times that addresses were forgotten
	looking    atomic.Bool                   // a lookup, or the pause after it, is running
}

func (a *addressCache) store(l *layout.Layout) {
	addressMemory.Add(l.Memory() - a.known.Swap(l).Memory())
}

// forget forgets the regions of r.
func (a *addressCache) forget(r layout.Range) {
	l := a.known.Load()
	switch {
	case l == nil:
		return
	case r == protocol.Everywhere:
		a.store(nil)
	case l.Is(protocol.Regions(r), isWithheld):
		return
	default:
		a.store(l.Withhold(protocol.Regions(r)))
	}
	a.generation.Add(1) // last, since a reader that sees the new generation must not find the old addresses
}

// forgetFor forgets what an operation that has got its range may move or free.
func (a *addressCache) forgetFor(op *protocol.Op) {
	switch {
	case op.Resizes:
		a.forget(protocol.Everywhere)
	case op.Change && op.Recalls != protocol.FromNobody:
		a.forget(op.Range)
	}
}

// Locate returns the extent on the device with which r begins, clipped to r. It is Withheld unless it has been looked
// up. What is read there is valid if StillLocated(generation) holds after the read. Locate does not block.
func (l *laneFile) Locate(r layout.Range) (e layout.Extent, generation uint64) {
	a := &l.im.addresses
	generation = a.generation.Load()
	e = layout.Extent{FileOff: r.Off, Len: r.Len}
	if known := a.known.Load(); known != nil {
		e, _ = known.At(r.Off)
	}
	if e.State == layout.Withheld && !a.looking.Load() {
		l.im.addresses.startLookup(r.Off)
	}
	return e.Clip(r.Off, r.End()), generation
}

// StillLocated reports whether the addresses that Locate has returned with generation are still valid.
func (l *laneFile) StillLocated(generation uint64) bool {
	return l.im.addresses.generation.Load() == generation
}

// startLookup looks up the addresses from off to the end of its window. The files of snapshots and of unfinished clones
// are left out, because operations on other images change them.
func (a *addressCache) startLookup(off int64) {
	t := a.im.c.term
	if !a.looking.CompareAndSwap(false, true) || a.im.readOnly || a.im.filledBy != nil || t.Enter() != nil {
		return
	}
	defer t.Leave()
	t.Go(func() {
		start := off &^ (protocol.Region - 1)
		_ = clock.Sleep(t.Ctx, a.lookUp(layout.Range{Off: start, Len: grantWindow - start%grantWindow}))
		a.looking.Store(false)
	})
}

// lookUp looks up the front of window, and returns the pause before the next lookup. After an error the reads go on
// using the file.
func (a *addressCache) lookUp(window layout.Range) (pause time.Duration) {
	began := time.Now()
	a.im.mu.Lock()
	due := a.isLocatable(window.Off, began) && !a.im.writes.timer.HasStalled() && !a.im.mapLoader.cold.Load()
	isFull := addressMemory.Load() >= maxAddressMemory
	if isFull { // so that the images which are being read share the memory in turn
		a.forget(protocol.Everywhere)
	}
	a.im.mu.Unlock()
	if isFull {
		return fullPause
	}
	if due {
		ctx, cancel := context.WithTimeout(a.im.c.term.Ctx, protocol.StallAge)
		defer cancel()
		_ = a.im.locks.freezeMapping(ctx, window, func() error { return a.storeAddresses(window) })
	}
	return min(max(lookupPauseFactor*time.Since(began), minLookupPause), fullPause)
}

// isLocatable reports whether a region has settled, and has no range that has failed or is not loaded. The caller holds
// image.mu.
func (a *addressCache) isLocatable(region int64, now time.Time) bool {
	isKnown := func(s layout.State) bool { return s != layout.Withheld }
	return a.im.remote.regions.settled(region, now) &&
		a.im.layout.Is(layout.Range{Off: region, Len: protocol.Region}, isKnown)
}

// storeAddresses reads the addresses of whole regions at the start of a frozen window.
func (a *addressCache) storeAddresses(window layout.Range) error {
	extents, front, err := filesystem.FirstExtents(a.im.file, window, maxFrozenExtents)
	if err != nil {
		return err
	}
	front.Len &^= protocol.Region - 1
	found, err := layout.New(layout.MaxSize, extents)
	if err != nil {
		return err
	}
	a.im.mu.Lock()
	defer a.im.mu.Unlock()
	known := a.known.Load()
	if known == nil {
		known = found.Withhold(protocol.Everywhere)
	}
	if known, err = known.Replace(front, slices.Collect(found.In(front))); err != nil {
		return err
	}
	var unknown []layout.Range
	for at, now := front.Off, time.Now(); at < front.End(); at += protocol.Region {
		if !a.isLocatable(at, now) {
			unknown = layout.AppendRange(unknown, layout.Range{Off: at, Len: protocol.Region})
		}
	}
	for _, r := range unknown {
		a.forget(r) // a later change finds the range withheld, and would not warn a read that is under way
		known = known.Withhold(r)
	}
	a.store(known)
	return nil
}
