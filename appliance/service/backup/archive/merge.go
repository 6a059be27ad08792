package archive

import (
	"context"
	"errors"
	"io"
	"sync"

	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/layout"
)

// filePair is a file and its backing file, open for one pass.
type filePair struct{ upper, lower *fileReader }

func (w *Writer) openPair(ctx context.Context, name string) (p filePair, err error) {
	if p.upper, err = w.openAsRecorded(ctx, name); err != nil {
		return p, err
	}
	if p.lower, err = w.openAsRecorded(ctx, p.upper.Backing); err != nil {
		p.upper.close()
	}
	return p, err
}

func (p filePair) close() { p.upper.close(); p.lower.close() }

// finish verifies both files.
func (p filePair) finish() error { return errors.Join(p.upper.finish(), p.lower.finish()) }

// fill reads what a guest sees in the two files, and zeroes where neither has data.
func (p filePair) fill(pieces []qcow2.Piece) error {
	for _, piece := range pieces {
		clear(piece.Buf)
		all := layout.Span(piece.Off, piece.Off+int64(len(piece.Buf)))
		below := all.Intersect(p.lower.Data).Subtract(p.upper.Data).Subtract(p.upper.Zero)
		err := errors.Join(p.upper.readInto(piece, all.Intersect(p.upper.Data)), p.lower.readInto(piece, below))
		if err != nil {
			return err
		}
	}
	return nil
}

// merge replaces a file by one that includes its backing file, and returns its new record. The result is
// compressed if one of the two is.
func (w *Writer) merge(ctx context.Context, name string) (*storedFile, error) {
	pair, err := w.openPair(ctx, name)
	if err != nil {
		return nil, err
	}
	plan := w.mergedPlan(pair.upper.Plan, pair.lower.Plan)
	if pair.upper.Compressed() || pair.lower.Compressed() {
		plan, err = w.compressMerged(plan, pair)
		pair.close()
		if err == nil {
			pair, err = w.openPair(ctx, name)
		}
		if err != nil {
			return nil, err
		}
	}
	closePair := sync.OnceFunc(pair.close)
	defer closePair()
	sums := qcow2.NewChecksums(plan.FileSize())
	version, err := w.store.Put(ctx, w.pathOf(name), qcow2.NewEncoder(name, plan, pair.fill), func(r io.Reader) error {
		defer closePair() // NFS and SMB cannot replace an open file atomically
		return errors.Join(pair.finish(), verifyFile(name, plan, sums.Tee(r)))
	})
	if err != nil {
		return nil, err
	}
	if w.putChecksums(ctx, w.store, name, version, sums) != nil {
		err = context.Cause(ctx) // a mapping can compute the checksums, and the old ones do not fit the new header
	}
	return fileOf(plan, version), err
}

// compressMerged uses up the pair. It verifies this pass too, since the plan leaves out what reads as zeroes.
func (c *Catalog) compressMerged(plan qcow2.Plan, pair filePair) (qcow2.Plan, error) {
	var backingSize int64
	if below := c.Files[plan.Backing]; below != nil {
		backingSize = below.Size
	}
	plan, err := plan.Compress(backingSize, pair.fill)
	if err != nil {
		return plan, err
	}
	return plan, pair.finish()
}
