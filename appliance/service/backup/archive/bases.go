package archive

import "slices"

// BaseIndex has the copies in a catalog's written points, the newest first. It does not follow later changes.
type BaseIndex struct {
	byID   map[uint64][]*Image
	byPath map[string][]*Image
}

// Bases returns the copies of which later ones can be increments.
func (c *Catalog) Bases() BaseIndex {
	x := BaseIndex{map[uint64][]*Image{}, map[string][]*Image{}}
	for _, p := range slices.Backward(c.Points) {
		if p.Pending {
			continue
		}
		for i := range p.Images {
			im := &p.Images[i]
			if x.byPath[im.Path] = append(x.byPath[im.Path], im); im.LiveID != 0 {
				x.byID[im.LiveID] = append(x.byID[im.LiveID], im)
			}
		}
	}
	return x
}

// Find returns the newest copy of an image that usable accepts, or nil. It looks for the same file
// first, which may have been renamed, and then for the same path, as after a revert. Any base gives
// a correct copy; a related one gives a small copy.
func (x BaseIndex) Find(of Image, usable func(*Image) bool) *Image {
	for _, copies := range [][]*Image{x.byID[of.LiveID], x.byPath[StoredPath(of.Path)]} {
		if i := slices.IndexFunc(copies, usable); i >= 0 {
			return copies[i]
		}
	}
	return nil
}

// Has reports whether the image with that ID has a copy.
func (x BaseIndex) Has(liveID uint64) bool { return len(x.byID[liveID]) > 0 }

// HasCopyOf reports whether a written point has a copy of that snapshot's file, and no damage of the copy is known.
func (c *Catalog) HasCopyOf(snapshotID uint64) bool {
	dead := c.deadFiles()
	isCopy := func(im Image) bool { return im.SnapshotID == snapshotID && !dead[im.File] }
	hasCopy := func(p *Point) bool { return !p.Pending && slices.ContainsFunc(p.Images, isCopy) }
	return slices.ContainsFunc(c.Points, hasCopy)
}
