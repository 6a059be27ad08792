package coordinator

import (
	"context"
	"errors"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// DiskAttribute is the extended attribute in which an image keeps the identity that hosts know it
// by. The value begins with DiskPrefix of the image's ID, so that it does not hold for a copy of
// the file; the rest is the caller's. Revert keeps it. Its
// namespace is user because coordinators of every release serve that one.
const DiskAttribute = catalog.DiskAttribute

// DiskPrefix returns what the DiskAttribute of the image with that ID begins with.
func DiskPrefix(id protocol.ImageID) string { return catalog.DiskPrefix(id) }

// setDiskIdentity stores an image's DiskAttribute durably.
func (c *Coordinator) setDiskIdentity(ctx context.Context, m protocol.Meta, p string, value []byte) error {
	return c.vol.ChangeAndExplain(ctx, m, "image "+p, "store its identity", func() error {
		f, st, err := c.fs.OpenImage(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if m.Image != 0 && m.Image != st.ID {
			return ErrNotFound
		}
		if err := c.departures.AdmitChange(ctx, p, st.ID); err != nil {
			return err
		}
		set := func() error { return unix.Fsetxattr(int(f.Fd()), DiskAttribute, value, 0) }
		return errors.Join(c.fs.Unsealed(f, set), filesystem.SyncFile(f))
	})
}
