package archive

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
)

// ErrEmpty means that a destination holds no backups, although the caller expects some.
var ErrEmpty = errors.New("the destination is empty")

// Writer adds points to a volume's folder and removes them. After an error of any method but Add,
// only its Catalog may be read.
type Writer struct {
	*Catalog

	// Gone tells Prune whether the image of a copy no longer exists. If it is nil, all do.
	Gone func(*Image) bool
	// MayLive tells whether the volume may still have the image with an ID, under any path. It may be nil.
	MayLive func(id uint64) bool
	// Spared is set by Prune: the paths of the images that keep a copy in a point which has otherwise expired.
	Spared []string
	// FormerNode is the node of another cluster that wrote the folder last, or "".
	FormerNode string
	// CatalogLost is set if Claimant.LostCatalog was needed.
	CatalogLost bool

	by      Claimant
	volume  string            // its name
	settled bool              // merges that the stored catalog names
	saves   int               // catalogs that were stored since the folder was read
	saved   [sha256.Size]byte // the digest of the last

	knownPoints  map[string]bool // by name; see checkRival
	accounted    map[string]bool // by name; see uncataloged.go
	storedPoints []*Point        // see checkPinsKept
	pinsAtOpen   map[string][]Pin

	addedTo *Point // see pathsIn
	added   map[string]bool

	store   destination.Store
	entries []destination.Entry // of the folder, as last listed
	current string              // the name of the stored catalog
	newest  int64               // the highest number of a catalog, whole or not
}

// OpenWriter is that of the zero Claimant.
func OpenWriter(
	ctx context.Context, s destination.Store, volumeID, volumeName string, expectBackups bool,
) (*Writer, error) {
	return Claimant{}.OpenWriter(ctx, s, volumeID, volumeName, expectBackups)
}

// OpenWriter claims the folder of a volume. With expectBackups it returns ErrEmpty, and writes
// nothing, if the destination has no catalog at all.
func (by Claimant) OpenWriter(
	ctx context.Context, s destination.Store, volumeID, volumeName string, expectBackups bool,
) (*Writer, error) {
	entries, err := s.List(ctx)
	if err != nil {
		return nil, err
	}
	if expectBackups && !slices.ContainsFunc(entries, func(e destination.Entry) bool { return generation(e) > 0 }) {
		return nil, ErrEmpty
	}
	w := &Writer{store: s, by: by, volume: volumeName}
	folder := cmp.Or(by.Folder, folderOf(entries, volumeID), safeName(volumeName)+"-"+volumeID)
	if err := w.loadFrom(ctx, entries, folder); err != nil {
		return nil, err
	}
	w.pinsAtOpen = w.pins
	return w, nil
}

// reload replaces what the Writer knows by what is stored, so that it can go on after an error.
func (w *Writer) reload(ctx context.Context) error {
	entries, err := w.store.List(ctx)
	if err != nil {
		return err
	}
	return w.loadFrom(ctx, entries, w.folder)
}

func (w *Writer) loadFrom(ctx context.Context, entries []destination.Entry, folder string) error {
	c, current, err := loadCatalog(ctx, w.store, entries, folder)
	if w.by.LostCatalog && errors.As(err, &lostCatalogError{}) {
		c, err, w.CatalogLost = newCatalog(folder), nil, true
	}
	if err == nil {
		w.FormerNode, err = w.by.admit(c)
	}
	if err == nil && !w.by.ReadOnly {
		err = w.store.Claim(ctx, folder)
	}
	if err != nil {
		return err
	}
	c.suffix = imageSuffix(w.store, folder) // Claim decides it for a new folder
	w.Catalog, w.current, w.saves, w.settled = c, current, 0, c.Merging != ""
	w.Volume, w.newest = w.volume, w.setEntries(entries)
	w.noteKnownPoints()
	w.noteAccountedPoints()
	w.storedPoints = w.clone().Points
	if err := w.checkStillPending(ctx); err != nil {
		return err
	}
	if err = w.resolveVersions(ctx, w.store); err == nil {
		err = w.settleMerges(ctx)
	}
	if file := w.unreadPath(ctx, err); file != "" { // the catalog was just read, so the cause's hint would mislead
		return adviseMoving(file, err, "check the destination and try again", moveAwayToWrite)
	}
	return err
}

// checkStillPending fails if the catalog has a pending point, and was replaced before Claim locked the folder.
//
// The previous holder of the lock may have committed the point, merged its file with the backing file, and deleted the
// backing file. Continuing the point would replace the merged file by an increment without a base. See
// TestPointCompletedBeforeClaim. Every other change begins with a refresh, and needs no extra listing.
func (w *Writer) checkStillPending(ctx context.Context) error {
	if w.by.ReadOnly || !slices.ContainsFunc(w.Points, func(p *Point) bool { return p.Pending }) {
		return nil
	}
	return w.refresh(ctx)
}

// Encrypted reports whether all that is written into the folder is encrypted, and so may hold secrets.
func (w *Writer) Encrypted() bool { return w.store.Encrypts(w.folder) }

// setEntries records a listing, and returns the highest number of a catalog in the folder.
func (w *Writer) setEntries(all []destination.Entry) (newest int64) {
	w.entries = slices.DeleteFunc(all, func(e destination.Entry) bool { return path.Dir(e.Name) != w.folder })
	w.setListing(w.entries)
	for _, e := range w.entries {
		newest = max(newest, generation(e))
	}
	return newest
}

// refresh lists the folder again, and fails if somebody else has changed its catalog.
func (w *Writer) refresh(ctx context.Context) error {
	entries, err := w.store.List(ctx)
	if err != nil {
		return err
	}
	if w.setEntries(entries) != w.newest {
		return w.changedError()
	}
	return w.checkRival(ctx)
}

// refreshForDeletion is refresh, but supersedes this writer's last catalog if that catalog is damaged.
func (w *Writer) refreshForDeletion(ctx context.Context) error {
	damage := w.refresh(ctx)
	if !errors.As(damage, &damagedCatalogError{}) {
		return damage
	}
	switch err := w.save(ctx); {
	case err == nil:
		return w.refresh(ctx)
	case errors.Is(err, errRival):
		return err
	default:
		return errors.Join(err, damage) // for MayHaveLost
	}
}

// save stores the catalog under the next number, on a full destination in the place of what it lets go.
func (w *Writer) save(ctx context.Context) error {
	err := w.putCatalog(ctx)
	if api.CodeOf(err) == api.Full && w.deleteAhead(ctx) {
		if err = w.putCatalog(ctx); api.CodeOf(err) == api.Full {
			w.deleteAhead(ctx) // what that try has left
		}
	}
	return err
}

func (w *Writer) putCatalog(ctx context.Context) error {
	damage := w.refresh(ctx)
	if damage != nil && !errors.As(damage, &damagedCatalogError{}) {
		return damage
	}
	if err := w.checkPinsKept(); err != nil {
		return err
	}
	w.recordRemovedPoints()
	data, err := w.encode()
	if err != nil {
		return err
	}
	name := fmt.Sprintf("%s/catalog-%010d.json", w.folder, w.newest+1)
	sum := sha256.Sum256(data)
	_, err = w.store.Put(ctx, name, destination.BytesContent(data), func(r io.Reader) error {
		return readsAs(name, sum, r)
	})
	if err == nil {
		w.current, w.saved = name, sum
		w.newest++
		w.saves++
		w.storedPoints = w.clone().Points
	} else if damage != nil {
		err = errors.Join(err, damage) // for MayHaveLost
	}
	return err
}

// readsAs returns errBadCatalog unless a catalog has that digest.
func readsAs(name string, sum [sha256.Size]byte, r io.Reader) error {
	stored, err := io.ReadAll(io.LimitReader(r, maxCatalog))
	if err == nil && sha256.Sum256(stored) != sum {
		return fmt.Errorf("%s failed read-back verification: %w", name, errBadCatalog)
	}
	return err
}

// Begin records p, which has its Series, Snapshot, Taken and Full, as a pending point and names it.
func (w *Writer) Begin(ctx context.Context, p *Point) error {
	for p.Name == "" || slices.ContainsFunc(w.Points, func(o *Point) bool { return o.Name == p.Name }) {
		p.Name = w.newPointName(p.Taken)
	}
	p.Pending = true
	w.knownPoints[p.Name] = true
	w.accounted[p.Name] = true
	w.Points = append(w.Points, p)
	return w.save(ctx)
}

// Commit makes a pending point, with the images that were added, available for restores.
func (w *Writer) Commit(ctx context.Context, p *Point, taken time.Time) error {
	w.carryFirstSaved(p)
	p.Pending, p.Taken = false, taken
	p.MayBeComplete = false
	w.accounted[p.Name] = true
	return w.save(ctx)
}

// DropEmptyBefore forgets the written points of p's series that have no images. The next change stores that.
func (w *Writer) DropEmptyBefore(p *Point) {
	protected := w.protectedPoints()
	w.Points = slices.DeleteFunc(w.Points, func(o *Point) bool {
		return !o.Pending && o.Series == p.Series && len(o.Images) == 0 && !protected[o.Name]
	})
}

// Abandon forgets the pending points that drop selects. Sweep deletes their files.
func (w *Writer) Abandon(drop func(*Point) bool) {
	w.Points = slices.DeleteFunc(w.Points, func(p *Point) bool { return p.Pending && drop(p) })
}

// garbage returns the entries that nothing needs: catalogs, and then images.
func (w *Writer) garbage() (catalogs, images []destination.Entry) {
	for _, e := range w.entries {
		name, point := path.Base(e.Name), pointOf(e)
		switch f := w.Files[name]; {
		case catalogName.MatchString(name):
			// A torn catalog stays while it has the highest number, which refresh expects.
			if e.Partial() || e.Name != w.current && generation(e) < w.newest {
				catalogs = append(catalogs, e)
			}
		case w.isUncataloged(e):
		case w.isStaleSetup(e), w.isStaleClearance(e), w.isStaleChecksums(e), isStalePin(e):
			images = append(images, e)
		case strings.HasSuffix(name, markSuffix):
			if marked := strings.TrimSuffix(name, markSuffix); imageName.MatchString(marked) && w.Files[marked] == nil {
				images = append(images, e)
			}
		case point == "", f != nil && !e.Partial() && (f.Version == e.Version || !w.present(name)):
		case !w.isPending(point):
			images = append(images, e)
		}
	}
	return catalogs, images
}

func (c *Catalog) isPending(point string) bool {
	return slices.ContainsFunc(c.Points, func(p *Point) bool { return p.Pending && p.Name == point })
}

// Orphans returns the number of images' files that no point needs, and their length as far as it is listed.
func (w *Writer) Orphans() (files int, length int64) {
	_, all := w.garbage()
	for _, e := range all {
		if pointOf(e) != "" && !e.Partial() {
			files, length = files+1, length+max(0, e.Size)
		}
	}
	return files, length
}

// Old catalogs go with all other garbage, and each run adds two or more. So their number tells for how
// long deletions have failed, without a record of that.
const (
	maxOldCatalogs = 4  // failing runs collect no more
	lastingRefusal = 12 // from so many on, a lock is reported, and they alone are rarely worth a try
	catalogRetry   = 64 // namely once for so many
)

// Sweep deletes what interrupted runs have left, as far as the destination lets it. It needs no space
// itself. Prune tries again, and reports what matters. Sweep fails only at a rival, or if it cannot store a catalog.
func (w *Writer) Sweep(ctx context.Context) error {
	catalogs, images := w.garbage()
	due := len(images) > 0 || len(catalogs) >= maxOldCatalogs && len(catalogs) < 2*maxOldCatalogs
	if !due {
		return nil
	}
	if err := w.announce(ctx); err != nil {
		return err
	}
	if err := w.deleteGarbage(ctx, true); errors.Is(err, errRival) {
		return err
	}
	return nil
}

// deleteGarbage deletes what nothing needs. Old catalogs are small, so it is no error if they stay.
// Neither is a lock that has not lasted, nor with quiet any other refusal.
func (w *Writer) deleteGarbage(ctx context.Context, quiet bool) error {
	if err := w.refreshForDeletion(ctx); err != nil {
		return err
	}
	catalogs, images := w.garbage()
	lasts := len(catalogs) >= lastingRefusal
	if len(images) == 0 && lasts && len(catalogs)%catalogRetry >= maxOldCatalogs {
		return nil
	}
	err := w.store.Delete(ctx, append(catalogs, images...))
	if quiet || len(images) == 0 || errors.Is(err, destination.ErrLocked) && !lasts {
		return ctx.Err()
	}
	return err
}
