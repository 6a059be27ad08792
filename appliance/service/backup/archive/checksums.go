package archive

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"path"
	"strings"

	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// The checksums of NAME.qcow2 lie beside it, in NAME.sums. They are computed while the file is read back and verified.
//
// Only mappings need them, and the catalog does not list them. They can be missing, damaged, or outdated by a merge
// that was interrupted or done by release 0.8. None of that is damage of the backup: a mapping then verifies the whole
// file, and so computes them again.
const (
	imageExtension     = ".qcow2"
	checksumsExtension = ".sums"
)

func checksumsOf(file string) string {
	return strings.TrimSuffix(file, imageExtension) + checksumsExtension
}

// putChecksums stores the checksums of a file's version. Only restic has versions, and its files cannot be mapped.
func (c *Catalog) putChecksums(
	ctx context.Context, s destination.Store, file, version string, sums *qcow2.Checksums,
) error {
	if version != "" {
		return nil
	}
	_, err := destination.PutBytes(ctx, s, c.pathOf(checksumsOf(file)), sums.Encode(file))
	return err
}

// addChecksums stores the checksums of a file that Add has written or found, unless an interrupted run has done so.
// A failure counts only if other checksums may remain: they could fit the header, and make the data look damaged.
func (w *Writer) addChecksums(ctx context.Context, file, version string, sums *qcow2.Checksums) error {
	old, readErr := w.storedChecksums(ctx, w.store, file)
	if old != nil && bytes.Equal(old.Encode(file), sums.Encode(file)) {
		return nil
	}
	err := w.putChecksums(ctx, w.store, file, version, sums)
	if err != nil && old == nil && readErr == nil {
		return context.Cause(ctx)
	}
	return err
}

// storedChecksums returns nil if the checksums of a file are missing, lost or invalid. It returns an error only for a
// failure that says nothing about them.
func (c *Catalog) storedChecksums(
	ctx context.Context, s destination.Store, file string,
) (sums *qcow2.Checksums, _ error) {
	if len(c.byName[checksumsOf(file)]) > 0 {
		data, err := c.readChecksums(ctx, s, file)
		if destination.Inconclusive(err) {
			return nil, err
		}
		sums, _ = qcow2.DecodeChecksums(file, data) // a part does not decode
	}
	return sums, nil
}

func (c *Catalog) readChecksums(ctx context.Context, s destination.Store, file string) ([]byte, error) {
	r, err := s.Open(ctx, c.pathOf(checksumsOf(file)), "")
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	return io.ReadAll(io.LimitReader(r, qcow2.MaxChecksumsSize))
}

// computeChecksums verifies a whole file of that length, and reports each read to progress.
func (c *Catalog) computeChecksums(
	ctx context.Context, s destination.Store, file string, length int64, progress io.Writer,
) (*qcow2.Checksums, error) {
	r, err := s.Open(ctx, c.pathOf(file), "")
	if err != nil {
		return nil, err
	}
	defer func() { _ = r.Close() }()
	sums := qcow2.NewChecksums(length)
	d, err := qcow2.NewDecoder(file, io.TeeReader(sums.Tee(r), progress))
	if err != nil {
		return nil, err
	}
	if err := d.Finish(); err != nil {
		return nil, err
	}
	if d.FileSize() != length { // the file is intact, so a merge has replaced it
		return nil, fmt.Errorf("%s has changed since it was listed", file)
	}
	return sums, nil
}

// isStaleChecksums reports whether an entry has the checksums of a file that has left the catalog, or is the rest of
// an unfinished Put of checksums. A mapping stores checksums without the lock, so its Put may still be running.
func (w *Writer) isStaleChecksums(e destination.Entry) bool {
	stem, ok := strings.CutSuffix(path.Base(e.Name), checksumsExtension)
	if !ok {
		return false
	}
	file := stem + imageExtension
	point := pointOfFile(file)
	return point != "" && !w.isPending(point) && (w.Files[file] == nil || e.Partial() && !w.mappedFiles()[file])
}
