package archive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// markSuffix follows the name of a file that a restore has found damaged. A reader holds no lock, so
// it cannot write the catalog; the next writer takes the mark into it.
const markSuffix = ".damaged"

// readError is a failure to read a file of the catalog, for whatever reason.
type readError struct {
	file  string
	cause error
}

// Error implements error.
func (e *readError) Error() string { return e.cause.Error() }

// Unwrap returns the cause.
func (e *readError) Unwrap() error { return e.cause }

// Unreadable returns the file of the catalog that err has failed to read, or "".
func Unreadable(err error) string {
	if failed, ok := errors.AsType[*readError](err); ok {
		return failed.file
	}
	return ""
}

// setListing records what the destination lists of the folder, and takes in the marks of damage.
func (c *Catalog) setListing(entries []destination.Entry) {
	c.byName = map[string][]destination.Entry{}
	c.pins = map[string][]Pin{}
	for _, e := range entries {
		if e.Partial() || path.Dir(e.Name) != c.folder {
			continue
		}
		name := path.Base(e.Name)
		c.byName[name] = append(c.byName[name], e)
		if pin, ok := parsePin(name); ok && !pin.expired() {
			c.pins[pin.Point] = append(c.pins[pin.Point], pin)
		}
		if marked, ok := strings.CutSuffix(name, markSuffix); ok && c.Files[marked] != nil {
			c.Files[marked].Damaged = true
		}
	}
}

// present reports whether the destination lists a file of the catalog with the right length.
func (c *Catalog) present(name string) bool {
	f := c.Files[name]
	return slices.ContainsFunc(c.byName[name], func(e destination.Entry) bool {
		return e.Version == f.Version && (e.Size < 0 || e.Size == f.Length || slices.Contains(c.merging(), name))
	})
}

// deadFiles returns the needed files that are damaged or missing, or depend on such a one.
func (c *Catalog) deadFiles() map[string]bool {
	return c.filesOver(func(name string) bool { return c.Files[name].Damaged || !c.present(name) })
}

// filesOver returns the needed files that are bad, or depend on such a one.
func (c *Catalog) filesOver(bad func(name string) bool) map[string]bool {
	dead := map[string]bool{}
	_, order := c.references()
	for _, name := range order {
		if f := c.Files[name]; dead[f.Backing] || bad(name) {
			dead[name] = true
		}
	}
	return dead
}

// answers reports whether the destination lists the folder and gives out its catalog.
func (c *Catalog) answers(ctx context.Context, s destination.Store) bool {
	entries, err := s.List(ctx)
	if err != nil {
		return false
	}
	_, name, err := loadCatalog(ctx, s, entries, c.folder)
	return err == nil && name != ""
}

// Answers reports whether the destination works, so that a failure of Add was one of its image.
func (w *Writer) Answers(ctx context.Context) bool { return w.answers(ctx, w.store) }

// diagnose turns a failed read into qcow2.ErrDamaged, and marks the file, if it fails again while the
// destination answers: restic, rclone and a disk notice damage before our checksum can. It returns any
// other error as it is, also a stall or a refusal.
func (c *Catalog) diagnose(ctx context.Context, s destination.Store, err error) error {
	failed, ok := errors.AsType[*readError](err)
	if !ok || errors.Is(err, qcow2.ErrDamaged) || destination.Inconclusive(err) || !c.answers(ctx, s) {
		return err
	}
	f, again := c.openFile(ctx, s, failed.file)
	if again == nil {
		again = f.finish()
		f.close()
	}
	if again == nil || destination.Inconclusive(again) || !c.answers(ctx, s) {
		return err
	}
	c.Files[failed.file].Damaged = true
	return unreadableDamage(failed.file, again)
}

// unreadableDamage is the damage of a file that a working destination cannot read.
func unreadableDamage(file string, cause error) error {
	why := messageOf(cause) // its hint is about a destination that does not answer
	return &readError{file, fmt.Errorf("%s %w: it cannot be read: %s", file, qcow2.ErrDamaged, why)}
}

// remember diagnoses the failure of a restore, and leaves a mark beside a damaged file. A missing file
// needs none, and may come back.
func (c *Copy) remember(ctx context.Context, err error) error {
	err = c.catalog.diagnose(ctx, c.store, err)
	failed, ok := errors.AsType[*readError](err)
	if !ok || !errors.Is(err, qcow2.ErrDamaged) || !c.catalog.present(failed.file) ||
		len(c.catalog.byName[failed.file+markSuffix]) > 0 {
		return err
	}
	if refused := c.catalog.putMark(ctx, c.store, failed.file); refused != nil {
		c.Unmarked = failed.file
		return fmt.Errorf("%w; the damage cannot be recorded at the destination, so use --full for the next "+
			"backup if it runs on another cluster or uses another name for the destination", err)
	}
	return err
}

func (c *Catalog) putMark(ctx context.Context, s destination.Store, file string) error {
	return putNote(ctx, s, c.pathOf(file+markSuffix), "A restore could not read this file, or found it changed.\n")
}

// putNote writes a file of which only the name counts.
func putNote(ctx context.Context, s destination.Store, name, text string) error {
	discard := func(r io.Reader) error { _, err := io.Copy(io.Discard, r); return err }
	_, err := s.Put(ctx, name, destination.BytesContent([]byte(text)), discard)
	return err
}

// MarkDamaged marks the files that are known to be damaged by other means. The next change stores that.
func (w *Writer) MarkDamaged(known func(file string) bool) {
	for name, f := range w.Files {
		f.Damaged = f.Damaged || known(name)
	}
}

// NewestGoodPoint returns the newest point whose copy of the image is not known to be damaged, or "".
func (c *Copy) NewestGoodPoint() string {
	dead := c.catalog.deadFiles()
	isGood := func(im Image) bool { return im.Path == c.Path && !dead[im.File] }
	for _, p := range slices.Backward(c.catalog.Points) {
		if !p.Pending && slices.ContainsFunc(p.Images, isGood) {
			return p.Name
		}
	}
	return ""
}

// NewestIsDamaged reports whether the newest copy of the image, this or another, is known to be damaged.
func (c *Copy) NewestIsDamaged() bool {
	return slices.ContainsFunc(c.catalog.Unprotected(), func(im Image) bool { return im.Path == c.Path })
}

// VolumeID returns the ID of the volume that the copy was made of.
func (c *Copy) VolumeID() string { return c.catalog.volumeID() }

// Unprotected returns the newest copy of each path, where that is known to be damaged.
func (c *Catalog) Unprotected() (copies []Image) {
	dead, seen := c.deadFiles(), map[string]bool{}
	for _, p := range slices.Backward(c.Points) {
		if p.Pending {
			continue
		}
		for _, im := range p.Images {
			if !seen[im.Path] && dead[im.File] {
				copies = append(copies, im)
			}
			seen[im.Path] = true
		}
	}
	return copies
}
