package coordinator

import (
	"context"
	"errors"
	"os"

	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// chainHost implements chain.Host.
type chainHost struct{ c *Coordinator }

// AwaitMap implements chain.Host.
func (h chainHost) AwaitMap(ctx context.Context, f *os.File) error { return h.c.maps.Load(ctx, f) }

// HasMap implements chain.Host.
func (h chainHost) HasMap(f *os.File) bool { return h.c.maps.Has(f) }

// Step implements chain.Host.
func (h chainHost) Step(ctx context.Context) error {
	h.c.vol.Steps.Count()
	return h.c.term.CheckActive(ctx)
}

// Remove implements chain.Host.
func (h chainHost) Remove(ctx context.Context, p string) error {
	c := h.c
	files, err := c.fs.FilesAt(p)
	if err != nil {
		return err
	}
	var ids []protocol.ImageID
	for _, f := range files {
		ids = append(ids, f.ID)
	}
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	if err := mounted.UntilDone(func() error { return c.maps.AwaitUnlocked(ctx, ids...) }); err != nil {
		return err
	}
	return c.fs.RemoveAll(p)
}

// IsRead implements chain.Host.
func (h chainHost) IsRead(id protocol.ImageID) bool {
	return h.c.clones.IsCloned(id) || h.c.images.isOpen(id)
}

// CleanupDue implements chain.Host.
func (h chainHost) CleanupDue(id protocol.ImageID) { h.c.cleaner.Add(id) }

// Copy implements chain.Host. It reads and writes as many ranges at once as a buffer holds.
func (h chainHost) Copy(from, to *os.File, ranges []layout.Range) (err error) {
	h.c.fs.Allocate(func() { err = h.copyRanges(from, to, ranges) }) // before the buffer, as in a fill
	return err
}

// copyBuffer returns a buffer for a copy of the ranges. For one unit it prefers the engine's pool, whose huge pages make
// the buffer a single segment for the disk. The fill buffer bounds such loans.
func (h chainHost) copyBuffer(ranges []layout.Range) (buf []byte, release func()) {
	fill := h.c.fillBuffers.get()
	if engine := h.c.opts.Engine; engine != nil && len(ranges) == 1 && ranges[0].Len <= h.c.saveUnit() {
		if buf := engine.Pool().Get(int(ranges[0].Len)); buf != nil {
			return buf, func() {
				engine.Pool().Put(buf)
				h.c.fillBuffers.put(fill)
			}
		}
	}
	return fill[:], func() { h.c.fillBuffers.put(fill) }
}

func (h chainHost) copyRanges(from, to *os.File, ranges []layout.Range) error {
	buf, release := h.copyBuffer(ranges)
	defer release()
	var pieces []*mappingWrite
	free := buf
	for _, r := range ranges {
		for r.Len > 0 {
			if len(free) == 0 || len(pieces) == aioDepth {
				if err := h.copyPieces(from, to, pieces); err != nil {
					return err
				}
				pieces = nil
				free = buf
			}
			n := min(r.Len, int64(len(free)))
			pieces = append(pieces, &mappingWrite{p: free[:n], off: r.Off})
			free = free[n:]
			r = layout.Range{Off: r.Off + n, Len: r.Len - n}
		}
	}
	return h.copyPieces(from, to, pieces)
}

// copyPieces leaves what AIO has not done to plain calls, which finish it or yield the error.
func (h chainHost) copyPieces(from, to *os.File, pieces []*mappingWrite) error {
	if len(pieces) == 0 {
		return nil
	}
	h.c.transferAll(int(from.Fd()), iocbPread, pieces)
	for _, piece := range pieces {
		if !piece.done {
			if err := filesystem.ReadPadded(from, piece.p, piece.off); err != nil {
				return filesystem.AsReadError(&unreadableError{piece.data(), err})
			}
		}
		piece.done = false
	}
	if len(pieces) > 1 {
		h.c.transferAll(int(to.Fd()), iocbPwrite, pieces)
	}
	for _, piece := range pieces {
		if !piece.done {
			if err := filesystem.WriteFull(int(to.Fd()), piece.p, piece.off, false); err != nil {
				return err
			}
		}
	}
	return nil
}

func (h host) ChainCleaned(ctx context.Context, id protocol.ImageID) error {
	c := h.c
	if c.vol.Chains.Has(id) {
		// A new layer makes each unit be saved again, which is worth it only when space is short.
		if im := c.images.find(id); im != nil && im.saver.Load().LostItsPoint() && c.vol.Snapshots.CheckSpace() != nil {
			return unlessClosed(im.restartSaving(ctx))
		}
		return nil
	}
	c.vol.NamesMu.Lock() // an image that was being opened has its Writer after this
	im := c.images.find(id)
	c.vol.NamesMu.Unlock()
	if im != nil && im.saver.Load() != nil {
		return unlessClosed(im.endSaving(ctx))
	}
	return nil
}

// unlessClosed drops the error which says that an image has been closed meanwhile.
func unlessClosed(err error) error {
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	return err
}
