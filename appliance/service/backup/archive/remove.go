package archive

import (
	"context"
	"path"
	"slices"
	"strings"

	"lunar/appliance/service/backup/destination"
)

// CopyRemoval is what the removal of an image's copies takes from a catalog.
type CopyRemoval struct {
	Copies  []Image
	Newest  []Image  // the last copy of each image that has one of them, under whatever name
	Points  []string // that had a copy
	Dropped []string // those of them that had no other image
	Length  int64    // of the files that nothing else needs
}

// remove takes the copies with that path out of the points.
func (c *Catalog) remove(image string) (r CopyRemoval) {
	c.dropUnneeded()
	var copied []*Point // historiesOf marks images, and the marks are for one series
	for _, p := range c.Points {
		copied = append(copied, p.withImages(func(*Image) bool { return true }))
	}
	for _, h := range historiesOf(copied) {
		if slices.ContainsFunc(h.copies, func(of pointCopy) bool { return of.image.Path == image }) {
			r.Newest = append(r.Newest, *h.copies[0].image)
		}
	}
	var left []*Point
	for _, p := range c.Points {
		rest := p.withImages(func(im *Image) bool {
			if im.Path == image {
				r.Copies = append(r.Copies, *im)
			}
			return im.Path != image
		})
		if len(rest.Images) < len(p.Images) {
			if r.Points = append(r.Points, p.Name); len(rest.Images) == 0 && !p.Pending {
				r.Dropped = append(r.Dropped, p.Name)
				continue
			}
		}
		left = append(left, rest)
	}
	c.Points = left
	r.Length = c.dropUnneeded()
	return r
}

// PlanRemoval returns what Writer.Remove would do. It writes nothing.
func PlanRemoval(ctx context.Context, s destination.Store, volumeID, image string) (CopyRemoval, error) {
	entries, err := s.List(ctx)
	if err != nil {
		return CopyRemoval{}, err
	}
	folder := folderOf(entries, volumeID)
	if folder == "" {
		return CopyRemoval{}, nil
	}
	c, _, err := loadCatalog(ctx, s, entries, folder)
	if err != nil {
		return CopyRemoval{}, err
	}
	return c.remove(image), nil
}

// folderOf returns the folder of a volume, which may have been renamed, or "".
func folderOf(entries []destination.Entry, volumeID string) (folder string) {
	for _, e := range entries {
		if strings.HasSuffix(path.Dir(e.Name), "-"+volumeID) {
			folder = path.Dir(e.Name)
		}
	}
	return folder
}

// Remove takes all copies with that path out of the stored catalog. Free deletes their files, except
// those on which another copy depends.
func (w *Writer) Remove(ctx context.Context, image string) (CopyRemoval, error) {
	r := w.remove(image)
	return r, w.save(ctx)
}

// Free deletes the files that the catalog does not need.
func (w *Writer) Free(ctx context.Context) error { return w.deleteGarbage(ctx, false) }
