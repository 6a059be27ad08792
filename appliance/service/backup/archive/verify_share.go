package archive

import (
	"context"
	"errors"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/qcow2"
)

var errNotTried = api.Errorf(api.Busy, "it was not read, since too many other reads had failed")

// missedShare reports whether an outage has kept files of the share from being read. Files that fail while the
// destination delivers others may do so forever, and must not keep the other shares from their turn.
func (v *pointVerifier) missedShare(ctx context.Context) bool {
	var failed, read bool
	for _, f := range v.files {
		switch {
		case f.read:
			read = true
		case f.marked || f.err == nil || errors.Is(f.err, qcow2.ErrDamaged):
		case errors.Is(f.err, errNotTried):
			return true
		default:
			failed = true
		}
	}
	return failed && !read && !v.deliversOtherFile(ctx)
}

// deliversOtherFile reports whether the header of a file outside the share can be read.
func (v *pointVerifier) deliversOtherFile(ctx context.Context) bool {
	failures := v.failedReads
	for _, c := range v.catalogs {
		_, order := c.references()
		for _, name := range order {
			record := c.Files[name]
			if f := v.files[c.pathOf(name)]; f != nil && f.wanted || record.Damaged || !c.present(name) {
				continue
			}
			if failures >= maxFailedReads {
				return false
			}
			f, err := c.openFile(ctx, v.store, name)
			record.Damaged = false // one failed read is no verdict
			if err == nil {
				f.close()
				return true
			}
			failures++
		}
	}
	return false
}
