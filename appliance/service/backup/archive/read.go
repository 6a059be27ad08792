package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/layout"
)

// Readers take no lock, so a writer may delete a file that they are about to open. They start again
// if the destination has changed, maxReadAttempts times in all.
const maxReadAttempts = 5

// Bounds of a restore: the size of a write, and the writes in flight.
const (
	restoreChunk  = 1 << 20
	restoreWindow = 8
)

var restoreBuffers = sync.Pool{New: func() any { return new([restoreChunk]byte) }}

// fileReader is an open qcow2 file. It marks the file in the catalog if it finds it damaged.
type fileReader struct {
	*qcow2.Decoder
	name   string
	record *storedFile
	stream io.Closer
}

func (c *Catalog) openFile(ctx context.Context, s destination.Store, name string) (*fileReader, error) {
	record := c.Files[name]
	if record == nil {
		return nil, fmt.Errorf("the backing file %q is not in the catalog", name)
	}
	r, err := s.Open(ctx, c.pathOf(name), record.Version)
	if err != nil {
		return nil, &readError{name, err}
	}
	f := &fileReader{name: name, record: record, stream: r}
	if f.Decoder, err = qcow2.NewDecoder(name, r); err == nil && f.Size != record.Size {
		err = fmt.Errorf("%s %w: its size is wrong", name, qcow2.ErrDamaged)
	}
	if err != nil {
		f.close()
		return nil, f.note(err)
	}
	return f, nil
}

func (f *fileReader) note(err error) error {
	if err == nil {
		return nil
	}
	f.record.Damaged = f.record.Damaged || errors.Is(err, qcow2.ErrDamaged)
	return &readError{f.name, err}
}

func (f *fileReader) close()        { _ = f.stream.Close() }
func (f *fileReader) finish() error { return f.note(f.Finish()) }

// readInto fills the parts of p that ranges names.
func (f *fileReader) readInto(p qcow2.Piece, ranges layout.Ranges) error {
	for _, r := range ranges {
		if err := f.ReadData(p.Buf[r.Off-p.Off:][:r.Len], r.Off); err != nil {
			return f.note(err)
		}
	}
	return nil
}

// withCatalogs calls use with the catalogs of the named volume, or of all volumes.
func withCatalogs(ctx context.Context, s destination.Store, volume string, use func([]*Catalog) error) error {
	return WithSurvey(ctx, s, volume, func(sv *Survey) error {
		if err := sv.missing(); err != nil {
			return err
		}
		return use(sv.named)
	})
}

// withListing calls use with the destination's entries, and again if it fails while some are deleted.
func withListing(ctx context.Context, s destination.Store, use func([]destination.Entry) error) (err error) {
	var before []destination.Entry
	for attempt := range maxReadAttempts {
		entries, listErr := s.List(ctx)
		if attempt > 0 && (listErr != nil || !anyDeleted(before, entries)) {
			return err
		}
		if listErr != nil {
			return listErr
		}
		if before, err = entries, use(entries); err == nil {
			break
		}
	}
	return err
}

func anyDeleted(before, now []destination.Entry) bool {
	listed := map[destination.Entry]bool{}
	for _, e := range now {
		listed[e] = true
	}
	return slices.ContainsFunc(before, func(e destination.Entry) bool { return !e.Partial() && !listed[e] })
}

// Points lists the restore points of a volume, given by its name or its folder, or of all volumes.
// The points of each folder are in the order of their making.
func Points(ctx context.Context, s destination.Store, volume string) ([]api.BackupPoint, error) {
	out := []api.BackupPoint{}
	err := withCatalogs(ctx, s, volume, func(all []*Catalog) error {
		for _, c := range all {
			out = append(out, c.DescribePoints()...)
		}
		return nil
	})
	return out, err
}

// Copy is an image of a restore point, ready to be read.
type Copy struct {
	Image
	Volume, Point string
	Taken         time.Time
	Unmarked      string // a damaged file of which the destination has taken no note

	catalog   *Catalog
	store     destination.Store
	ambiguous bool // its point has another image of that path
}

// WithCopy calls use with the chosen copy. It repeats a call that a concurrent Prune has made fail.
// Damage is qcow2.ErrDamaged, and is noted at the destination.
func WithCopy(ctx context.Context, s destination.Store, volume string, choose Chooser, use func(*Copy) error) error {
	var found *Copy
	err := WithSurvey(ctx, s, volume, func(sv *Survey) (err error) {
		if found, err = choose(sv); err != nil {
			return err
		}
		if err := found.checkUnambiguous(); err != nil {
			return err
		}
		return use(found)
	})
	if err != nil && found != nil {
		return found.remember(ctx, err)
	}
	return err
}

// Restore passes the image's data to write, each part once; the rest is zeroes. Parts are whole
// clusters, so the last may reach beyond the image. The data is verified only when it returns nil.
// The calls of write run concurrently, and have ended when it returns. A file that counts as damaged is tried too,
// and loses its mark if it is intact.
func (c *Copy) Restore(ctx context.Context, write func(p []byte, off int64) error) error {
	_, err := c.RestoreStored(ctx, func(p []byte, off int64) error {
		return destination.EachNonZero(p, func(run []byte, at int64) error { return write(run, off+at) })
	})
	return err
}

// RestoreStored is Restore for a target that is not empty. It passes on the stored zeroes too, and returns the ranges
// that it has not passed on.
func (c *Copy) RestoreStored(ctx context.Context, write func(p []byte, off int64) error) (layout.Ranges, error) {
	holes := layout.Span(0, layout.MaxSize)
	var intact []string
	err := c.walkChain(ctx, func(f *fileReader, ranges layout.Ranges) error {
		holes = holes.Subtract(ranges)
		err := f.copyOut(ctx, ranges, write)
		if err == nil && f.record.Damaged && f.Backing == f.record.Backing {
			intact = append(intact, f.name)
		}
		return err
	})
	for _, name := range intact {
		_ = c.catalog.clearDamage(ctx, c.store, name) // a verification reports a mark that stays
	}
	return holes, err
}

// walkChain calls visit with each file that the copy needs, and the data that comes from it.
func (c *Copy) walkChain(ctx context.Context, visit func(*fileReader, layout.Ranges) error) error {
	missing := layout.Span(0, c.Size).Align(qcow2.ClusterSize(c.Size))
	name := c.File
	for range maxChain {
		f, err := c.catalog.openFile(ctx, c.store, name)
		if err != nil {
			return err
		}
		err = visit(f, missing.Intersect(f.Data))
		f.close()
		if err == nil && f.Backing != "" && c.catalog.Files[f.Backing] == nil {
			err = f.note(fmt.Errorf("%s %w: its backing file is not in the catalog", name, qcow2.ErrDamaged))
		}
		inherited := layout.Span(0, f.Size).Align(qcow2.ClusterSize(f.Size)).Subtract(f.Data).Subtract(f.Zero)
		if name, missing = f.Backing, missing.Intersect(inherited); err != nil || name == "" || len(missing) == 0 {
			return err
		}
	}
	return fmt.Errorf("%s %w: its backing chain contains a loop", c.File, qcow2.ErrDamaged)
}

// copyOut passes ranges to write, and verifies the file.
func (f *fileReader) copyOut(ctx context.Context, ranges layout.Ranges, write func(p []byte, off int64) error) error {
	writes, running := errgroup.WithContext(ctx)
	writes.SetLimit(restoreWindow)
	for _, r := range ranges {
		for off := r.Off; off < r.End(); off += restoreChunk {
			buf, _ := restoreBuffers.Get().(*[restoreChunk]byte)
			p := buf[:min(restoreChunk, r.End()-off)]
			if err := cmp.Or(f.note(f.ReadData(p, off)), context.Cause(running)); err != nil {
				return cmp.Or(writes.Wait(), err)
			}
			writes.Go(func() error {
				defer restoreBuffers.Put(buf)
				return write(p, off)
			})
		}
	}
	if err := writes.Wait(); err != nil {
		return err
	}
	return f.finish()
}
