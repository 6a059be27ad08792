package coordinator

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// The calls in this file serve programs that use the volume as files. Their errors keep the errno,
// which the program receives.

// File describes the entry at p; "" is the root folder.
func (c *Coordinator) File(_ context.Context, p string) (out protocol.File, err error) {
	err = c.vol.ReadEntry(p, "look at", func() error {
		f, err := c.fs.OpenEntry(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if out, err = filesystem.DescribeAt(f, "", p); err == nil && c.departures.InTransit(out.ID) {
			return unix.ENOENT
		}
		out = c.withoutChainLink(out)
		return err
	})
	return out, err
}

// Folder describes the entries of the folder at p, except devices, sorted by name.
func (c *Coordinator) Folder(_ context.Context, p string) (out []protocol.File, err error) {
	err = c.vol.ReadEntry(p, "list", func() error {
		if err := filesystem.CheckPathOrRoot(p); err != nil {
			return err
		}
		folder, err := c.fs.OpenDir(p)
		if err != nil {
			return err
		}
		defer func() { _ = folder.Close() }()
		names, err := folder.Readdirnames(-1)
		slices.Sort(names)
		for _, name := range names {
			at := path.Join(p, name)
			// else gone or hidden
			f, err := filesystem.DescribeAt(folder, name, at)
			if err == nil && filesystem.CheckPath(at) == nil && !c.departures.InTransit(f.ID) {
				out = append(out, c.withoutChainLink(f))
			}
		}
		return err
	})
	return out, err
}

// MakeFile makes an empty image, a folder, a symbolic link, a pipe or a socket in an existing
// folder. It appears atomically, with its owner, and is durable on return. In a folder with the
// set-group-ID bit it gets that folder's group.
func (c *Coordinator) MakeFile(ctx context.Context, m protocol.Meta, p string, n protocol.NewFile) error {
	if err := filesystem.CheckPath(p); err != nil {
		return err
	}
	return c.vol.ChangeEntry(ctx, m, p, "make", func() error {
		if err := c.awaitSnapshotsAt(ctx, p); err != nil {
			return err
		}
		folder, err := c.fs.OpenParent(p, false)
		if err != nil {
			return err
		}
		defer func() { _ = folder.Close() }()
		if err := filesystem.InheritGroup(folder, &n); err != nil {
			return err
		}
		switch n.Mode & unix.S_IFMT {
		case unix.S_IFREG:
			return c.vol.Tree.BuildImage(m, p, func(f *os.File) error { return filesystem.SetOwnerAndMode(f, n) })
		case unix.S_IFDIR, unix.S_IFLNK, unix.S_IFIFO, unix.S_IFSOCK:
			return c.vol.Tree.MakeSpecial(m, folder, p, n)
		}
		return ErrUnsupported
	})
}

// RemoveFile removes an image, an empty folder or a symbolic link, durably. It returns ErrInUse
// while the image is open.
func (c *Coordinator) RemoveFile(ctx context.Context, m protocol.Meta, p string) error {
	if err := filesystem.CheckPath(p); err != nil {
		return err
	}
	return c.vol.ChangeEntry(ctx, m, p, "remove", func() error {
		if err := c.awaitRemovable(ctx, p); err != nil {
			return err
		}
		f, there, err := catalog.LookUp(c.fs, m, p)
		if err != nil {
			return err
		}
		if !there || f.Mode&unix.S_IFMT == unix.S_IFREG {
			return c.vol.Tree.Unlink(m, p)
		}
		if f.Mode&unix.S_IFMT == unix.S_IFDIR {
			return c.fs.Remove(p, unix.AT_REMOVEDIR)
		}
		return c.fs.Remove(p, 0)
	})
}

// MoveFile durably renames an image, a folder or a symbolic link within the volume. An existing
// target is replaced as by rename(2) if replace is set, and yields ErrExists otherwise. It returns
// ErrInUse if an image that would move or be replaced is open.
func (c *Coordinator) MoveFile(ctx context.Context, m protocol.Meta, from, to string, replace bool) error {
	if err := errors.Join(filesystem.CheckPath(from), filesystem.CheckPath(to)); err != nil {
		return err
	}
	return c.vol.ChangeEntry(ctx, m, from, "rename to "+to, func() error {
		f, there, err := catalog.LookUp(c.fs, m, from)
		if err != nil {
			return err
		}
		if !there {
			return c.vol.Tree.ConfirmMoved(m, from, to)
		}
		if err := c.defragmenter.Yield(ctx, from, to); err != nil {
			return err
		}
		if err := cmp.Or(c.images.checkUnused(&f), c.departures.CheckNoTransit(from)); err != nil {
			return err
		}
		if err := c.awaitRenamable(ctx, from, to); err != nil {
			return err
		}
		if !replace {
			return c.renamed(to, c.vol.Snapshots.FollowRename(from, to, func() error { return c.renameToNew(from, to) }))
		}
		if g, there, err := catalog.LookUp(c.fs, protocol.Meta{}, to); there {
			if err := cmp.Or(c.images.checkUnused(&g), c.departures.CheckNoTransit(to)); err != nil {
				return err
			}
		} else if !errors.Is(err, unix.ENOENT) {
			return err
		}
		return c.renamed(to, c.vol.Snapshots.FollowRename(from, to, func() error { return c.fs.Rename(from, to, 0) }))
	})
}

// renameToNew renames to a name that is free. A move's work is renamed also on a full volume, since the move could
// otherwise neither end nor free its space.
func (c *Coordinator) renameToNew(from, to string) error {
	rename := func() error { return c.fs.Rename(from, to, unix.RENAME_NOREPLACE) }
	if strings.HasPrefix(to, protocol.MoveFolder) {
		// The seal is lifted first, because nothing may wait for a chain while it has the reserve.
		return c.vol.Unsealed(c.vol.Tree.IDAt(from), func() error { return c.fs.WithReserve(rename) })
	}
	return rename()
}

// ChangeFile changes permissions, owners and times, durably.
func (c *Coordinator) ChangeFile(ctx context.Context, m protocol.Meta, p string, n protocol.FileChange) error {
	return c.changeInode(ctx, m, p, "change", func(f *os.File) error {
		if n.UID != nil || n.GID != nil {
			if err := unix.Fchownat(int(f.Fd()), "", ownerID(n.UID), ownerID(n.GID),
				unix.AT_EMPTY_PATH|unix.AT_SYMLINK_NOFOLLOW); err != nil {
				return err
			}
		}
		if n.Mode != nil {
			if err := unix.Chmod(filesystem.ProcPath(f), *n.Mode&filesystem.PermissionBits); err != nil {
				return err
			}
		}
		if n.Accessed == nil && n.Modified == nil {
			return nil
		}
		return unix.UtimesNanoAt(unix.AT_FDCWD, filesystem.ProcPath(f), []unix.Timespec{timeOf(n.Accessed), timeOf(n.Modified)}, 0)
	})
}

// ownerID returns an argument for chown(2), where -1 means no change.
func ownerID(n *uint32) int {
	if n == nil {
		return -1
	}
	return int(*n)
}

func timeOf(t *int64) unix.Timespec {
	if t == nil {
		return unix.Timespec{Nsec: unix.UTIME_OMIT}
	}
	sec, nsec := *t/1e9, *t%1e9
	if nsec < 0 {
		sec, nsec = sec-1, nsec+1e9
	}
	return unix.Timespec{Sec: sec, Nsec: nsec}
}

// changeInode runs fn on the entry at p and makes the result durable. A retry may run fn again.
func (c *Coordinator) changeInode(ctx context.Context, m protocol.Meta, p, operation string, fn func(f *os.File) error) error {
	return c.vol.ChangeEntry(ctx, m, p, operation, func() error {
		first := m
		first.Retry = false // a missing file is an error for a retry too
		st, _, err := catalog.LookUp(c.fs, first, p)
		if err == nil {
			err = c.departures.AdmitChange(ctx, p, st.ID)
		}
		if err != nil {
			return err
		}
		f, err := c.fs.OpenEntry(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if err := c.vol.Unsealed(st.ID, func() error { return fn(f) }); err != nil {
			return err
		}
		c.fs.CrashPoint("changed")
		// it must not be opened
		if kind := st.Mode & unix.S_IFMT; kind != unix.S_IFREG && kind != unix.S_IFDIR {
			return errors.Join(c.fs.Sync(), filesystem.SyncFile(c.fs.Root()))
		}
		whole, err := os.OpenFile(filesystem.ProcPath(f), os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		return errors.Join(filesystem.SyncFile(whole), whole.Close())
	})
}
