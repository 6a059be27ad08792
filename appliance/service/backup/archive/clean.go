package archive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// maxCleanRounds bounds the tries of Clean on a full destination. Each has the room that the last has freed.
const maxCleanRounds = maxChain

// Clean takes the selected copies out of the folder, and frees their space. If the destination deletes
// nothing, they all stay. If it is full, the pending points of the selected series give way. After an error
// with the code api.Full the result tells what was done; a Cleanup that keeps all completes any other.
func (w *Writer) Clean(ctx context.Context, c Cleanup) (CopyRemoval, error) {
	before := w.clone()
	err := w.announce(ctx)
	if err == nil && len(w.Plan(c).Points) > 0 {
		err = w.tryDeletion(ctx)
	}
	if err != nil {
		return CopyRemoval{}, err
	}
	err = w.cleanOnce(ctx, c)
	for round, length := 0, int64(0); api.CodeOf(err) == api.Full; round++ {
		cause := err
		if failed := w.reload(ctx); failed != nil {
			return CopyRemoval{}, failed
		}
		w.MarkDamaged(func(file string) bool { return before.Files[file] != nil && before.Files[file].Damaged })
		damaged := errors.Is(cause, qcow2.ErrDamaged)
		if !damaged && (round > 0 && w.length() >= length || round == maxCleanRounds) {
			break
		}
		length = w.length()
		w.Abandon(c.coversSeries)
		if err = w.Free(ctx); damaged {
			err = cause
		} else if err == nil {
			err = w.cleanOnce(ctx, c)
		}
		if errors.Is(err, qcow2.ErrDamaged) {
			w.undoExpiry(before.Points, w.expiryOf(c)) // an earlier round has stored it
			return CopyRemoval{}, errors.Join(err, w.save(ctx))
		}
	}
	if err != nil && api.CodeOf(err) != api.Full {
		return CopyRemoval{}, err
	}
	return w.removedFrom(before, c), err
}

func (w *Writer) cleanOnce(ctx context.Context, c Cleanup) error {
	if _, err := w.prune(ctx, w.expiryOf(c)); err != nil {
		return err
	}
	return w.Free(ctx)
}

// tryDeletion fails unless the destination is seen to delete a file. Points that left the catalog of one that
// does not would be lost for nothing.
func (w *Writer) tryDeletion(ctx context.Context) error {
	if catalogs, images := w.garbage(); len(catalogs)+len(images) == 0 {
		if err := w.save(ctx); api.CodeOf(err) == api.Full {
			return nil // then files go first anyway
		} else if err != nil {
			return err
		}
	}
	switch err := w.Free(ctx); {
	case errors.Is(err, destination.ErrLocked):
		return api.Errorf(api.Busy, "no point was removed: %v", err).WithHint("try again when that program is done")
	case err == nil || api.CodeOf(err) == api.Busy:
		return err
	default:
		return api.Errorf(api.Refused, "no point was removed, because deletion fails at the destination: %v", err).
			WithHint("if it forbids deletion, use an address or account that may delete")
	}
}

// Free deletes the files that the catalog does not need, and sees that they are gone.
func (w *Writer) Free(ctx context.Context) error {
	if err := w.refreshForDeletion(ctx); err != nil {
		return err
	}
	catalogs, images := w.garbage()
	if len(catalogs)+len(images) == 0 {
		return nil
	}
	if err := w.store.Delete(ctx, append(catalogs, images...)); err != nil {
		return err
	}
	if err := w.refresh(ctx); err != nil {
		return err
	}
	catalogs, images = w.garbage()
	return stillThere(append(images, catalogs...))
}

func stillThere(left []destination.Entry) error {
	if len(left) == 0 {
		return nil
	}
	return fmt.Errorf("%s still exists after it was deleted", left[0].Name)
}

// deleteAhead makes room for a catalog that did not fit, and reports whether it has deleted anything. It
// deletes what that catalog would have let go. The stored one may still name those files, but a copy with a
// missing file is never listed as good. The marks of damage stay, since their files may.
func (w *Writer) deleteAhead(ctx context.Context) bool {
	entries, err := w.store.List(ctx)
	if err != nil {
		return false
	}
	newest := w.setEntries(entries)
	if w.checkPinsKept() != nil {
		return false
	}
	rival := w.checkRival(ctx)
	if rival != nil || newest != w.newest {
		_, whole, err := loadCatalog(ctx, w.store, w.entries, w.folder)
		intact := rival == nil && err == nil && whole == w.current
		noFallback := errors.As(rival, &damagedCatalogError{}) && errors.As(err, &lostCatalogError{})
		if !intact && !noFallback || newest != w.newest && newest != w.newest+1 {
			return false
		}
		w.newest = newest // the torn rest of that catalog
	}
	catalogs, images := w.garbage()
	images = slices.DeleteFunc(images, func(e destination.Entry) bool { return strings.HasSuffix(e.Name, markSuffix) })
	all := slices.Concat(catalogs, images)
	return len(all) > 0 && w.store.Delete(ctx, all) == nil
}

// DeleteFolder deletes the catalog of a folder that Clean has emptied, and the folder unless it has files of
// somebody else.
func (w *Writer) DeleteFolder(ctx context.Context) error {
	if err := w.Free(ctx); err != nil {
		return err
	}
	if err := w.store.Delete(ctx, catalogsIn(w.entries, w.folder)); err != nil {
		return err
	}
	entries, err := w.store.List(ctx)
	if err == nil {
		err = stillThere(catalogsIn(entries, w.folder))
	}
	if err == nil {
		destination.RemoveFolder(ctx, w.store, w.folder)
	}
	return err
}
