package chainhost

import (
	"context"
	"os"

	"lunar/datapath/coordinator/internal/aio"
	"lunar/datapath/coordinator/internal/cleanup"
	"lunar/datapath/coordinator/internal/extentmap"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Host implements chain.Host.
type Host struct {
	Volume  *mounted.Volume
	Maps    *extentmap.Reader
	Clones  *reflink.Registry
	Cleaner *cleanup.Chains
	AIO     *aio.Pool
	Buffers *aio.Buffers
	IsOpen  func(protocol.ImageID) bool
}

// AwaitMap implements chain.Host.
func (h *Host) AwaitMap(ctx context.Context, f *os.File) error { return h.Maps.Load(ctx, f) }

// HasMap implements chain.Host.
func (h *Host) HasMap(f *os.File) bool { return h.Maps.Has(f) }

// Step implements chain.Host.
func (h *Host) Step(ctx context.Context) error {
	h.Volume.Steps.Count()
	return h.Volume.Term.CheckActive(ctx)
}

// Remove implements chain.Host.
func (h *Host) Remove(ctx context.Context, p string) error {
	files, err := h.Volume.FS.FilesAt(p)
	if err != nil {
		return err
	}
	var ids []protocol.ImageID
	for _, f := range files {
		ids = append(ids, f.ID)
	}
	h.Volume.NamesMu.Lock()
	defer h.Volume.NamesMu.Unlock()
	if err := mounted.UntilDone(func() error { return h.Maps.AwaitUnlocked(ctx, ids...) }); err != nil {
		return err
	}
	return h.Volume.FS.RemoveAll(p)
}

// IsRead implements chain.Host.
func (h *Host) IsRead(id protocol.ImageID) bool {
	return h.Clones.IsCloned(id) || h.IsOpen(id)
}

// CleanupDue implements chain.Host.
func (h *Host) CleanupDue(id protocol.ImageID) { h.Cleaner.Add(id) }

// Copy implements chain.Host. It reads and writes as many ranges at once as a buffer holds.
func (h *Host) Copy(from, to *os.File, ranges []layout.Range) (err error) {
	h.Volume.FS.Allocate(func() { err = h.copyRanges(from, to, ranges) }) // before the buffer, as in a fill
	return err
}

func (h *Host) copyRanges(from, to *os.File, ranges []layout.Range) error {
	buf := h.Buffers.Get()
	defer h.Buffers.Put(buf)
	var pieces []*aio.Transfer
	free := buf.Bytes
	for _, r := range ranges {
		for r.Len > 0 {
			if len(free) == 0 || len(pieces) == aio.Depth {
				if err := h.copyPieces(from, to, pieces); err != nil {
					return err
				}
				pieces = nil
				free = buf.Bytes
			}
			n := min(r.Len, int64(len(free)))
			pieces = append(pieces, &aio.Transfer{P: free[:n], Off: r.Off})
			free = free[n:]
			r = layout.Range{Off: r.Off + n, Len: r.Len - n}
		}
	}
	return h.copyPieces(from, to, pieces)
}

// copyPieces leaves what AIO has not done to plain calls, which finish it or yield the error.
func (h *Host) copyPieces(from, to *os.File, pieces []*aio.Transfer) error {
	if len(pieces) == 0 {
		return nil
	}
	h.AIO.TransferAll(int(from.Fd()), aio.Read, pieces)
	for _, piece := range pieces {
		if !piece.Done {
			if err := filesystem.ReadPadded(from, piece.P, piece.Off); err != nil {
				r := layout.Range{Off: piece.Off, Len: int64(len(piece.P))}
				return filesystem.AsReadError(&UnreadableError{r, err})
			}
		}
		piece.Done = false
	}
	if len(pieces) > 1 {
		h.AIO.TransferAll(int(to.Fd()), aio.Write, pieces)
	}
	for _, piece := range pieces {
		if !piece.Done {
			if err := filesystem.WriteFull(int(to.Fd()), piece.P, piece.Off, false); err != nil {
				return err
			}
		}
	}
	return nil
}

// UnreadableError is a failed read of old data.
type UnreadableError struct {
	Range layout.Range
	error
}

// Unwrap returns the cause.
func (e *UnreadableError) Unwrap() error { return e.error }
