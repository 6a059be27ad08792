package compare

import (
	"context"
	"errors"
	"fmt"
	"os"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// FileRef names an image, or by its protocol.SnapshotPath an image of a snapshot.
type FileRef struct {
	Path string
	ID   protocol.ImageID
}

// snapshotVersion names an image of a snapshot by Name, Path, and ID unless that is 0.
func (cr *Comparer) snapshotVersion(s protocol.Snapshot) versionOpener {
	return func(ctx context.Context) (*versionCursor, error) {
		f, st, err := cr.vol.Snapshots.OpenImage(s.Name, s.Path)
		if err != nil {
			return nil, err
		}
		v := &versionCursor{comparer: cr, f: f, id: st.ID, path: s.Path, size: st.Size,
			unchanging: true, refusesOpaque: true}
		if s.ID != 0 && st.ID != s.ID {
			err = fmt.Errorf("snapshot %s of image %s: %w: another file has that name now",
				s.Name, s.Path, filesystem.ErrNotFound)
		} else {
			err = v.openSnapshot(ctx, st)
		}
		return v.unlessFailed(err)
	}
}

// fileVersion names any file. Its blocks that have no place on the disk yet count as data, and as changed.
func (cr *Comparer) fileVersion(ref FileRef, unchanging bool) versionOpener {
	return func(ctx context.Context) (*versionCursor, error) {
		f, st, err := cr.vol.Tree.OpenImageOrSnapshot(ref.Path)
		if err != nil {
			return nil, catalog.Explain(ref.Path, "compare", err)
		}
		v := &versionCursor{comparer: cr, f: f, id: ref.ID, path: ref.Path, size: st.Size, unchanging: unchanging}
		if st.ID != ref.ID {
			err = fmt.Errorf("image %s: %w: another file has that name now", ref.Path, filesystem.ErrNotFound)
		} else if _, _, snapshot := protocol.CutSnapshotPath(ref.Path); snapshot {
			err = v.openSnapshot(ctx, st)
		}
		return v.unlessFailed(err)
	}
}

// openSnapshot opens the view of a stub, or finishes a plain file of a snapshot.
func (v *versionCursor) openSnapshot(ctx context.Context, st protocol.Stat) (err error) {
	if v.view, err = v.comparer.vol.Chains.OpenView(v.f, st); v.view == nil && err == nil {
		err = v.comparer.clones.CompleteFile(ctx, v.f, st.ID, false)
	}
	return catalog.Explain(v.path, "compare", err)
}

func (v *versionCursor) unlessFailed(err error) (*versionCursor, error) {
	if err != nil {
		v.close()
		return nil, err
	}
	return v, nil
}

// versionCursor reads the extents of a file from its start to its end, one window at a time. The file stays open, so
// a snapshot that is deleted meanwhile keeps its blocks, and no other file can get them.
type versionCursor struct {
	comparer      *Comparer
	f             *os.File
	view          *chain.View // has the content if f is a stub
	id            protocol.ImageID
	path          string // for messages
	size          int64
	unchanging    bool // its holes are confirmed
	refusesOpaque bool

	window []layout.Extent // without gaps, up to read
	read   int64
	asked  int // extents of the view
}

func (v *versionCursor) close() {
	v.view.Close()
	_ = v.f.Close()
}

// awaitMap waits until the kernel has the file's extent map. v may be nil.
func (v *versionCursor) awaitMap(ctx context.Context) error {
	if v == nil {
		return nil
	}
	if v.view != nil {
		return catalog.Explain(v.path, "compare", v.view.AwaitMaps(ctx))
	}
	return catalog.Explain(v.path, "compare", v.comparer.maps.Load(ctx, v.f))
}

// findData is filesystem.Mount.FindData for the version.
func (v *versionCursor) findData(ctx context.Context, r layout.Range) (layout.Range, error) {
	if v.view != nil {
		return v.view.FindData(ctx, r)
	}
	return v.comparer.fs.FindData(v.f, r, func() error { return v.comparer.term.CheckActive(ctx) })
}

func (v *versionCursor) end() int64 { return layout.Sectors(v.size) }

// at returns the extent at the start of r, which must not lie before the previous result. It reads no extent beyond r.
// All beyond the file is withheld.
func (v *versionCursor) at(ctx context.Context, r layout.Range) (layout.Extent, error) {
	if r.Off >= v.end() {
		return layout.Extent{FileOff: r.Off, Len: layout.MaxSize - r.Off, State: layout.Withheld}, nil
	}
	r = r.Intersect(layout.Range{Len: v.end()})
	if v.view != nil {
		e, err := v.inView(ctx, r)
		return e, catalog.Explain(v.path, "compare", err)
	}
	for len(v.window) > 0 && v.window[0].End() <= r.Off {
		v.window = v.window[1:]
	}
	if len(v.window) == 0 {
		if err := v.readWindow(ctx, r); err != nil {
			return layout.Extent{}, catalog.Explain(v.path, "compare", err)
		}
	}
	return v.window[0], nil
}

// compareWindow is the number of extents that a comparison reads in one step. On a slow disk each extent may cost a read
// of its reference count, and a step must still end often enough to count as progress.
const compareWindow = 512

var errOpaque = fmt.Errorf("%w: the file system does not report the location of all its blocks",
	filesystem.ErrUnsupported)

func (v *versionCursor) inView(ctx context.Context, r layout.Range) (layout.Extent, error) {
	if v.asked++; v.asked%compareWindow == 0 {
		v.comparer.vol.Steps.CountWindow(v.id)
		if err := v.comparer.term.CheckActive(ctx); err != nil {
			return layout.Extent{}, err
		}
	}
	e, err := v.view.Extent(ctx, r)
	if err == nil && e.State == layout.Withheld && v.refusesOpaque {
		err = errOpaque
	}
	return e, err
}

func (v *versionCursor) readWindow(ctx context.Context, rest layout.Range) error {
	extents, front, err := v.comparer.vol.ReadExtents(ctx, v.f, rest, compareWindow)
	if err != nil {
		return err
	}
	if v.window, err = layout.Tile(front, extents); err != nil {
		return err
	}
	if v.read > 0 {
		v.comparer.vol.Steps.CountWindow(v.id)
	}
	v.read = front.End()
	for _, e := range v.window {
		if e.State == layout.Withheld && v.refusesOpaque {
			return errOpaque
		}
	}
	return v.confirmHoles(ctx)
}

// confirmHoles checks all that the window of an unchanging file shows as zeroes (NoFalseHole). Backups and replicas
// skip or discard those ranges, and later delete the older copies that still have the data.
func (v *versionCursor) confirmHoles(ctx context.Context) error {
	if !v.unchanging {
		return nil
	}
	var holes []layout.Range
	for _, e := range v.window {
		if e.State.Zero() {
			holes = layout.AppendRange(holes, e.Range())
		}
	}
	for _, hole := range holes {
		err := filesystem.AsReadError(v.comparer.fs.ConfirmZeroes(v.f, hole))
		if err = errors.Join(err, v.comparer.term.CheckActive(ctx)); err != nil {
			return err
		}
	}
	return nil
}
