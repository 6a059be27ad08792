package chain

import (
	"context"
	"os"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// resolvedRange is a range that one source has. Its file is nil for a hole and for an absent range.
type resolvedRange struct {
	layout.Extent
	file *sharedFile
}

// resolve returns what the layers have of the start of r now. The caller releases the file.
func (v *View) resolve(ctx context.Context, r layout.Range) (resolvedRange, error) {
	p, ok := v.index.at(r)
	if !ok {
		if !v.index.isCurrent() {
			if err := v.AwaitMaps(ctx); err != nil {
				return resolvedRange{}, err
			}
		}
		v.index.extend(r.Off)
		p, ok = v.index.at(r)
	}
	if ok && (p.file == nil || p.file.tryRetain()) {
		return p, nil
	}
	return v.askLayers(ctx, r)
}

// askLayers is resolve without the index. It reads only the metadata that r needs, and so has only the errors of r.
func (v *View) askLayers(ctx context.Context, r layout.Range) (p resolvedRange, err error) {
	err = v.locked(ctx, func() error {
		if err := v.catchUp(ctx); err != nil {
			return err
		}
		e, l, err := firstOf(v.layers, r, false)
		if p.Extent = e; err == nil && e.State == layout.Shared {
			p.file = l.file.retain()
		}
		return err
	})
	return p, err
}

// ReadAt fills p from off. Both must suit direct I/O.
func (v *View) ReadAt(ctx context.Context, p []byte, off int64) error {
	if err := v.enter(); err != nil {
		return err
	}
	defer v.leave()
	unsaved, err := v.readSaved(ctx, p, off, []layout.Range{{Off: off, Len: int64(len(p))}})
	if err != nil || len(unsaved) == 0 {
		return err
	}
	fs := v.point.chain.store.fs
	fs.CrashPoint("reading base")
	for _, r := range unsaved {
		if err := filesystem.ReadPadded(v.base.File, p[r.Off-off:][:r.Len], r.Off); err != nil {
			return filesystem.AsReadError(err)
		}
	}
	_, err = v.readSaved(ctx, p, off, unsaved) // LayersAfterBase
	return err
}

// readSaved reads what the layers have of the ranges into p, which begins at off, and returns the rest.
func (v *View) readSaved(
	ctx context.Context, p []byte, off int64, ranges []layout.Range,
) (unsaved []layout.Range, err error) {
	for _, r := range ranges {
		for r.Len > 0 {
			piece, err := v.resolve(ctx, r)
			if err != nil {
				return nil, err
			}
			part := p[piece.FileOff-off:][:piece.Len]
			switch {
			case piece.file != nil:
				err = filesystem.ReadFull(int(piece.file.Fd()), part, piece.FileOff, layout.Sector)
				piece.file.release()
			case piece.State == absent:
				unsaved = layout.AppendRange(unsaved, piece.Range())
			default:
				clear(part)
			}
			if err != nil {
				return nil, filesystem.AsReadError(err)
			}
			r = from(r, piece.End())
		}
	}
	return unsaved, nil
}

// Source is the one place that has a range of a View, for a caller that must not block and does the read itself. The
// zero value needs no release.
type Source struct {
	view  *View
	piece resolvedRange
	file  *sharedFile // the layer or base
}

// Locate returns the Source of r, if r has only one and the index knows it. It does not block. The caller reads r of
// File, asks Confirm, and releases the Source. ReadAt serves all other cases, and interprets errors.
func (v *View) Locate(r layout.Range) (s Source, ok bool) {
	p, ok := v.index.at(r)
	if !ok || p.Len < r.Len || v.Closed() {
		return Source{}, false
	}
	s = Source{view: v, piece: p, file: p.file}
	if p.State == absent {
		s.file = v.base
	}
	if s.file != nil && !s.file.tryRetain() {
		return Source{}, false
	}
	return s, true
}

// File returns the file that has the range at the image's offsets, or nil if the range is a hole.
func (s Source) File() *os.File {
	if s.file == nil {
		return nil
	}
	return s.file.File
}

// Confirm reports whether what has been read from File is the View's content (LayersAfterBase). It does not block.
func (s Source) Confirm() bool {
	now, ok := s.view.index.at(s.piece.Range())
	return ok && now == s.piece
}

// TryRelease releases the Source, unless that would close a file, which may block.
func (s Source) TryRelease() bool { return s.file == nil || s.file.tryRelease() }

// Release follows a TryRelease that has failed.
func (s Source) Release() { s.file.release() }
