package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/layout"
)

// Reads from a Source: how many run at once, and the unit of the search for zeroes.
const (
	parallelReads = 8
	scanSize      = 2 << 20
)

// Source is an image in a snapshot.
type Source struct {
	Image                 // without File
	Base    *Image        // from BaseIndex.Find or Writer.OriginBase; nil for a full copy
	Data    layout.Ranges // everything else reads as zeroes; see DataUnit
	Changed layout.Ranges // since Base, including all beyond its end

	Compress bool

	// Read fills p, which has whole sectors. It is called concurrently.
	Read func(p []byte, off int64) error
}

// DataUnit returns the most by which Add widens changes. An increment needs Data only in the units that have a change
// or a resize.
func (s *Source) DataUnit() int64 {
	size := layout.Sectors(s.Size)
	if s.Compress {
		return qcow2.BestCluster(size, size+qcow2.ClusterSize(size))
	}
	return qcow2.ClusterSize(size)
}

// BytesToRead returns the data that the image's file must get, before Add widens it to clusters.
func (s *Source) BytesToRead() int64 {
	if s.Base == nil {
		return s.Data.Bytes()
	}
	return s.Data.Intersect(s.Changed).Bytes()
}

// CheckBase returns why an image of that size cannot be an increment of base, or nil.
func (w *Writer) CheckBase(base *Image, size int64) error {
	depth := 0
	for name := base.File; name != ""; name = w.Files[name].Backing {
		if depth++; w.Files[name].Damaged || !w.present(name) {
			return fmt.Errorf("%s is missing or damaged, and so are the points that depend on it", name)
		}
	}
	switch {
	case depth >= maxChain:
		return fmt.Errorf("its chain has reached %d files", maxChain)
	case qcow2.ClusterSize(size) != qcow2.ClusterSize(base.Size):
		return errors.New("its new size requires a different qcow2 cluster size")
	}
	return nil
}

// Add writes and verifies one image of a pending point. It keeps what an interrupted run wrote.
func (w *Writer) Add(ctx context.Context, p *Point, s Source) error {
	stored := StoredPath(s.Path)
	if w.pathsIn(p)[stored] {
		return api.Errorf(api.Invalid, "two images would have the name %s in the backup", stored).WithHint("rename one")
	}
	s.File = fmt.Sprintf("%s@%s.%08x.qcow2", safeName(s.Path), p.Name, uint32(s.SnapshotID^s.SnapshotID>>32))
	encrypted := w.suffix == qcow2.LUKSSuffix
	plan, err := s.plan(encrypted || !w.store.Sparse())
	if err != nil {
		return err
	}
	plan.LUKS = encrypted
	sums := qcow2.NewChecksums(plan.FileSize())
	verify := func(r io.Reader) error { return verifyFile(s.File, plan, sums.Tee(r)) }
	version, found, err := w.findWritten(ctx, s.File, plan, verify)
	if err == nil && !found {
		version, err = w.store.Put(ctx, w.folder+"/"+s.File, qcow2.NewEncoder(s.File, plan, s.fill), verify)
	}
	if err == nil {
		err = w.addChecksums(ctx, s.File, version, sums)
	}
	if err != nil {
		return err
	}
	w.Files[s.File], s.Path = fileOf(plan, version), stored
	if !w.present(s.File) { // for its clones, until the next listing
		written := destination.Entry{Name: w.pathOf(s.File), Version: version, Size: plan.FileSize()}
		w.byName[s.File] = append(w.byName[s.File], written)
	}
	p.Images, w.added[stored] = append(p.Images, s.Image), true
	return nil
}

// pathsIn returns the paths of a pending point's images. Add keeps them up to date.
func (w *Writer) pathsIn(p *Point) map[string]bool {
	if w.addedTo != p || len(w.added) != len(p.Images) {
		w.addedTo, w.added = p, map[string]bool{}
		for _, im := range p.Images {
			w.added[im.Path] = true
		}
	}
	return w.added
}

func fileOf(p qcow2.Plan, version string) *storedFile {
	return &storedFile{Version: version, Backing: p.Backing, Size: p.Size, Length: p.FileSize(), Zeroed: p.Zero.Bytes(),
		Compressed: p.Compressed()}
}

// findWritten looks for a version of a file that is complete and has the plan.
func (w *Writer) findWritten(
	ctx context.Context, name string, plan qcow2.Plan, verify func(io.Reader) error,
) (version string, found bool, err error) {
	for _, e := range w.byName[name] {
		if e.Size >= 0 && e.Size != plan.FileSize() {
			continue
		}
		r, err := w.store.Open(ctx, e.Name, e.Version)
		if err != nil {
			return "", false, err
		}
		if errors.Join(verify(r), r.Close()) == nil {
			return e.Version, true, nil
		}
	}
	return "", false, nil
}

func verifyFile(name string, plan qcow2.Plan, r io.Reader) error {
	d, err := qcow2.NewDecoder(name, r)
	if err != nil {
		return err
	}
	if !d.Equal(plan) {
		return fmt.Errorf("%s %w: its tables differ from what was written", name, qcow2.ErrDamaged)
	}
	return d.Finish()
}

// plan returns what the image's file holds. With dropZeroes it reads the image to leave out zeroes
// that are allocated, such as those of a thick image.
func (s *Source) plan(dropZeroes bool) (p qcow2.Plan, err error) {
	p.Size = layout.Sectors(s.Size)
	cluster := qcow2.ClusterSize(p.Size)
	changed, inherited := layout.Span(0, p.Size).Align(cluster), layout.Ranges(nil)
	if s.Base != nil {
		// A resize changes the cluster in which the shorter image ends.
		shorter := min(s.Size, s.Base.Size)
		resized := layout.Span(shorter, max(s.Size, s.Base.Size))
		changed = changed.Intersect(s.Changed.Union(resized).Align(cluster))
		p.Backing, inherited = s.Base.File, layout.Span(0, shorter).Align(cluster)
	}
	if s.Compress {
		changed = widenIfCheap(changed, p.Size)
	}
	p.Data = changed.Intersect(s.Data.Align(cluster))
	if dropZeroes && !s.Compress {
		p.Data, err = s.withoutZeroes(p.Data, cluster)
	}
	p.Zero = changed.Subtract(p.Data).Intersect(inherited)
	if s.Compress {
		return p.Compress(inherited.Bytes(), s.fill)
	}
	return p, err
}

// widenIfCheap returns changes in the clusters that compress best, unless that adds more than a quarter.
func widenIfCheap(changed layout.Ranges, size int64) layout.Ranges {
	disk := layout.Span(0, size).Align(qcow2.ClusterSize(size))
	wide := changed.Align(qcow2.BestCluster(size, changed.Bytes())).Intersect(disk)
	if wide.Bytes() > changed.Bytes()+changed.Bytes()/4 {
		return changed
	}
	return wide
}

// withoutZeroes narrows the long ranges of data down. A part that begins with data is kept unread,
// so that little is read twice.
func (s *Source) withoutZeroes(data layout.Ranges, cluster int64) (out layout.Ranges, err error) {
	buf := make([]byte, scanSize)
	for _, r := range data {
		for ; r.Len >= scanSize; r.Off, r.Len = r.Off+scanSize, r.Len-scanSize {
			if err := s.read(buf[:cluster], r.Off); err != nil {
				return nil, err
			}
			if slices.Max(buf[:cluster]) != 0 {
				out = out.Append(layout.Range{Off: r.Off, Len: scanSize})
				continue
			}
			if err := s.read(buf, r.Off); err != nil {
				return nil, err
			}
			_ = destination.EachNonZero(buf, func(run []byte, off int64) error {
				out = out.Append(layout.Range{Off: r.Off + off, Len: int64(len(run))}.Align(cluster))
				return nil
			})
		}
		out = out.Append(r)
	}
	return out, nil
}

func (s *Source) fill(pieces []qcow2.Piece) error {
	var reads errgroup.Group
	reads.SetLimit(parallelReads)
	for _, p := range pieces {
		reads.Go(func() error { return s.read(p.Buf, p.Off) })
	}
	return reads.Wait()
}

// read fills p from the image, and with zeroes beyond its end.
func (s *Source) read(p []byte, off int64) (err error) {
	n := max(0, min(int64(len(p)), s.Size-off))
	if n > 0 {
		err = s.Read(p[:layout.Sectors(n)], off)
	}
	clear(p[n:])
	return err
}
