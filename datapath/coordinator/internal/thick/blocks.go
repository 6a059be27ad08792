package thick

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// An image that is marked thick stays wholly allocated when it is grown or reverted.

// extentsPerStep bounds the extents between two looks at the term.
const extentsPerStep = 256

// MarkCache holds the result of IsMarkedThick for an open image, because reading the attributes costs about as much as
// freeing a small range. It is valid until any attribute on the volume changes. The zero value is empty.
type MarkCache struct{ last atomic.Pointer[cachedMark] }

type cachedMark struct {
	generation uint64 // mounted.Volume.AttributeGeneration before the attributes were read
	thick      bool
}

// IsMarkedThick is false if the image's attributes cannot be read. cache belongs to f.
func (r *Reserve) IsMarkedThick(f *os.File, cache *MarkCache) bool {
	if !r.protectsThick() {
		return false
	}
	generation := r.vol.AttributeGeneration.Load()
	if last := cache.last.Load(); last != nil && last.generation == generation {
		return last.thick
	}
	kind, st, err := provisioningOf(f)
	if err == nil && st.Size > 0 { // an empty image is thin only until it grows
		cache.last.Store(&cachedMark{generation: generation, thick: kind == markedThick})
	}
	return kind == markedThick
}

// AllocateGrowth allocates what a thick image is about to gain. The caller has lifted the seal.
func (r *Reserve) AllocateGrowth(f *os.File, from, to int64) (err error) {
	if to <= from || !r.IsMarkedThick(f, new(MarkCache)) {
		return nil
	}
	// Unlike CheckNewImage, this does not wait for freed space: the caller holds NamesMu or the end of an open image.
	if err := r.checkUnreserved(to - from); err != nil {
		return err
	}
	r.fs.Allocate(func() { err = filesystem.Preallocate(f, layout.Range{Off: from, Len: to - from}) })
	if err != nil {
		return errors.Join(err, f.Truncate(from))
	}
	return nil
}

// CheckNewImage returns ErrNoSpace if a new image would allocate a part of the floor (FloorIsTheirs). It may wait for
// seconds, so the caller does not hold NamesMu.
func (r *Reserve) CheckNewImage(ctx context.Context, o protocol.CreateOptions) error {
	if r.size.Load() == 0 || !o.Thick && !o.Eager {
		return nil
	}
	var shortage error
	_, err := filesystem.AwaitFreeSpace(ctx, func() (bool, error) {
		if shortage = r.checkUnreserved(o.Size); shortage == nil {
			return true, nil
		}
		r.fs.CrashPoint("no space for a new image")
		return false, r.term.CheckActive(ctx)
	})
	if err != nil {
		return err
	}
	return shortage
}

// checkUnreserved returns ErrNoSpace unless a thick image may allocate n more bytes.
func (r *Reserve) checkUnreserved(n int64) error {
	if free := r.UnreservedBytes(); free < n {
		return fmt.Errorf("%w: a thick image needs all %d new bytes, and %d are free", filesystem.ErrNoSpace, n, free)
	}
	return nil
}

// UnreservedBytes returns the free space that any image may have (FloorIsTheirs).
func (r *Reserve) UnreservedBytes() int64 {
	if r.size.Load() == 0 {
		return r.fs.FreeBytes()
	}
	return max(0, r.fs.FreeBytes()-r.Floor())
}

// AllocateReverted fills the holes of the file that replaces the thick image at p, because a clone lacks the unwritten
// blocks of its source. A revert must work on a full volume too, so this only warns.
func (r *Reserve) AllocateReverted(p string, target *os.File) {
	if kind, _, _ := r.provisioningAt(p); kind != markedThick || !r.protectsThick() {
		return
	}
	if err := r.vol.WithoutNames(func() error { return r.allocateHoles(target) }); err != nil {
		r.vol.Log.Warn("cannot allocate all of a reverted thick image, so writes to it can fail",
			"device", r.vol.Dev.Path, "image", p, "err", err)
	}
}

func (r *Reserve) allocateHoles(f *os.File) error {
	st, err := filesystem.StatAt(int(f.Fd()), "", "")
	if err != nil || st.Used >= st.Size {
		return err
	}
	if r.fs.FreeBytes()-r.Floor() < st.Size-st.Used {
		return unix.ENOSPC
	}
	for off := int64(0); off < st.Size; {
		extents, front, err := filesystem.FirstExtents(f, layout.Range{Off: off, Len: st.Size - off}, extentsPerStep)
		if err != nil {
			return err
		}
		for _, e := range append(extents, layout.Extent{FileOff: front.End()}) {
			if hole := (layout.Range{Off: off, Len: e.FileOff - off}); hole.Len > 0 && err == nil {
				r.fs.Allocate(func() { err = filesystem.Preallocate(f, hole) })
			}
			off = max(off, e.End())
		}
		if err != nil {
			return err
		}
		if err := r.term.CheckActive(r.term.Ctx); err != nil {
			return err
		}
	}
	return nil
}
