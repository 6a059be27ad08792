package archive

import (
	"context"
	"slices"

	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/layout"
)

// The first file of a clone has a file of its origin as its backing file. Chains therefore form trees. A file stays
// while any file builds on it, even if its own copy has expired, and is not merged while two files do.

// OriginBase returns the base for a clone of that size, given the ID of its origin's snapshot, or nil.
func (w *Writer) OriginBase(snapshotID uint64, size int64) *Image {
	for _, p := range slices.Backward(w.Points) {
		i := slices.IndexFunc(p.Images, func(im Image) bool { return im.SnapshotID == snapshotID })
		if i < 0 {
			continue
		}
		base := p.Images[i]
		for w.changesNothing(w.Files[base.File]) { // or each new clone would keep another file of the template
			base.File = w.Files[base.File].Backing
		}
		if w.CheckBase(&base, size) == nil {
			return &base
		}
	}
	return nil
}

// changesNothing reports whether a file reads exactly as its backing file does.
func (c *Catalog) changesNothing(f *storedFile) bool {
	return f.Backing != "" && !f.Compressed && c.Files[f.Backing].Size == f.Size &&
		f.Length == qcow2.Plan{Size: f.Size}.FileSize()
}

// ancestors yields the paths of a copy's files from the top, each with the bytes of the files above it.
func (c *Copy) ancestors(yield func(string, int64) bool) {
	var above int64
	for _, name := range c.catalog.chainOf(c.File) {
		if !yield(c.catalog.pathOf(name), above) {
			return
		}
		if f := c.catalog.Files[name]; !c.catalog.changesNothing(f) {
			above += f.Length + f.Zeroed
		}
	}
}

// Divergence returns the bytes of the files above the copy's full file. A template has fewer than its clones.
func (c *Copy) Divergence() (bytes int64) {
	for _, above := range c.ancestors {
		bytes = above
	}
	return bytes
}

// Relatives finds, among the copies that were added, the copy that is most like another.
type Relatives map[string]relatedCopy // by a file's path: the copy that has changed the file least

type relatedCopy struct {
	*Copy
	above int64
}

// Add makes a copy a candidate.
func (r Relatives) Add(c *Copy) {
	for file, above := range c.ancestors {
		if best, ok := r[file]; !ok || above < best.above {
			r[file] = relatedCopy{c, above}
		}
	}
}

// Closest returns nil if no candidate shares a file with c.
func (r Relatives) Closest(c *Copy) *Copy {
	var best relatedCopy
	for file, above := range c.ancestors {
		if other, ok := r[file]; ok && (best.Copy == nil || above+other.above < best.above) {
			best = relatedCopy{other.Copy, above + other.above}
		}
	}
	return best.Copy
}

// Neighbours returns the other copies of the copy's point.
func (c *Copy) Neighbours() (all []*Copy) {
	for _, p := range c.catalog.Points {
		for i := 0; p.Name == c.Point && i < len(p.Images); i++ {
			if other := *c; p.Images[i].File != c.File {
				other.Image = p.Images[i]
				all = append(all, &other)
			}
		}
	}
	return all
}

// DataBytes returns how much Restore passes on at most. With an origin, it returns the space that the copy adds to that
// origin on a volume with the given allocation unit. It reads only the files' tables.
func (c *Copy) DataBytes(ctx context.Context, origin *Copy, unit int64) (int64, error) {
	shared := map[string]layout.Ranges{}
	var inOrigin, data, own layout.Ranges
	if origin != nil {
		// The origin's damage is not this copy's, and only raises the result.
		_ = origin.walkChain(ctx, func(f *fileReader, ranges layout.Ranges) error {
			shared[f.name] = ranges
			inOrigin = inOrigin.Union(ranges)
			return nil
		})
	}
	err := c.walkChain(ctx, func(f *fileReader, ranges layout.Ranges) error {
		data = data.Union(ranges)
		own = own.Union(ranges.Subtract(shared[f.name]))
		return nil
	})
	if origin == nil {
		return data.Bytes(), err
	}
	return own.Union(inOrigin.Subtract(data)).Align(unit).Intersect(data.Align(unit)).Bytes(), err
}
