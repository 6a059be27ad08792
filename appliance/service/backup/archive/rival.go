package archive

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"path"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// restic and rclone have no folder lock, so two clusters with clones of a volume can both take the next catalog
// number. restic then has two versions, and rclone has the later catalog. That catalog lacks the other writer's point,
// whose files would be deleted as garbage while the other writer commits them. Both sides therefore check after each
// listing, and stop:
//
//   - The earlier writer finds that its last catalog was replaced.
//   - The later writer finds files of a point that it has never heard of.
//
// A writer cannot notice a catalog whose upload lasts for the writer's whole run. TestRacingClusters covers the rest.

// errRival matches the error of a Writer whose folder another writer has changed.
var errRival = errors.New("another writer has changed the folder")

type rivalError struct{ error }

// Unwrap returns the error for users, and errRival.
func (e rivalError) Unwrap() []error { return []error{e.error, errRival} }

// damagedCatalogError means that a writer's last catalog is damaged, or that a rival is replacing it. The older catalogs
// and their files must then stay until the next save. The error stops neither that save nor, if the older catalogs are
// gone, the deletion that makes room for it: only the writer can still store a whole catalog.
type damagedCatalogError struct{ error }

// Unwrap returns the cause.
func (e damagedCatalogError) Unwrap() error { return e.error }

func (w *Writer) changedError() error {
	return rivalError{api.Errorf(api.Busy,
		"the catalog of folder %s at the destination was changed or removed during the run", w.folder).
		WithHint("give the destination the same name in all runs, let only one cluster write, and try again")}
}

// pointOfFile returns the point of an image's file or a setup, or "".
func pointOfFile(name string) string {
	if m := setupName.FindStringSubmatch(path.Base(name)); m != nil {
		return m[1]
	}
	return pointOf(destination.Entry{Name: name})
}

// noteKnownPoints records the points that the catalog and the listing mention when the folder is read.
func (w *Writer) noteKnownPoints() {
	w.knownPoints = map[string]bool{}
	for _, p := range w.Points {
		w.knownPoints[p.Name] = true
	}
	for name := range w.Files {
		w.knownPoints[pointOfFile(name)] = true
	}
	for _, e := range w.entries {
		w.knownPoints[pointOfFile(e.Name)] = true
	}
}

func (w *Writer) isRivalFile(e destination.Entry) bool {
	point := pointOfFile(e.Name)
	return point != "" && !w.knownPoints[point]
}

// checkRival fails if the last listing shows that another writer has taken the number of this writer's catalog.
func (w *Writer) checkRival(ctx context.Context) error {
	versions := w.byName[path.Base(w.current)]
	switch {
	case w.saves == 0:
		return nil
	case len(versions) != 1, slices.ContainsFunc(w.entries, w.isRivalFile):
		return w.changedError()
	case w.saves > 1 && versions[0].Version != "": // a rival would have added a version
		return nil
	}
	r, err := w.store.Open(ctx, w.current, versions[0].Version)
	if err != nil {
		return err
	}
	defer func() { _ = r.Close() }()
	stored, err := io.ReadAll(io.LimitReader(r, maxCatalog))
	if err != nil && !errors.Is(err, qcow2.ErrDamaged) {
		return err
	}
	if sha256.Sum256(stored) == w.saved {
		return nil
	}
	if _, err := decodeCatalog(stored); errors.Is(err, errBadCatalog) && w.saves > 1 {
		return damagedCatalogError{w.changedError()}
	}
	return w.changedError()
}

// MayHaveLost reports whether an error after the Commit of p leaves that point in doubt: there is a rival, and the newest
// catalog lacks the point or cannot be read.
func (w *Writer) MayHaveLost(ctx context.Context, p *Point, cause error) bool {
	if !errors.Is(cause, errRival) {
		return false
	}
	entries, err := w.store.List(ctx)
	if err != nil {
		return true
	}
	c, _, err := loadCatalog(ctx, w.store, entries, w.folder)
	return err != nil || !slices.ContainsFunc(c.Points, func(o *Point) bool { return o.Name == p.Name && !o.Pending })
}
