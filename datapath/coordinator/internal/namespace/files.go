package namespace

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
func (ns *Namespace) File(_ context.Context, p string) (out protocol.File, err error) {
	err = ns.vol.ReadEntry(p, "look at", func() error {
		f, err := ns.fs.OpenEntry(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if out, err = filesystem.DescribeAt(f, "", p); err == nil && ns.departures.InTransit(out.ID) {
			return unix.ENOENT
		}
		out = ns.withoutChainLink(out)
		return err
	})
	return out, err
}

// Folder describes the entries of the folder at p, except devices, sorted by name.
func (ns *Namespace) Folder(_ context.Context, p string) (out []protocol.File, err error) {
	err = ns.vol.ReadEntry(p, "list", func() error {
		if err := filesystem.CheckPathOrRoot(p); err != nil {
			return err
		}
		folder, err := ns.fs.OpenDir(p)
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
			if err == nil && filesystem.CheckPath(at) == nil && !ns.departures.InTransit(f.ID) {
				out = append(out, ns.withoutChainLink(f))
			}
		}
		return err
	})
	return out, err
}

// MakeFile makes an empty image, a folder, a symbolic link, a pipe or a socket in an existing
// folder. It appears atomically, with its owner, and is durable on return. In a folder with the
// set-group-ID bit it gets that folder's group.
func (ns *Namespace) MakeFile(ctx context.Context, m protocol.Meta, p string, n protocol.NewFile) error {
	if err := filesystem.CheckPath(p); err != nil {
		return err
	}
	return ns.vol.ChangeEntry(ctx, m, p, "make", func() error {
		if err := ns.awaitSnapshotsAt(ctx, p); err != nil {
			return err
		}
		folder, err := ns.fs.OpenParent(p, false)
		if err != nil {
			return err
		}
		defer func() { _ = folder.Close() }()
		if err := filesystem.InheritGroup(folder, &n); err != nil {
			return err
		}
		switch n.Mode & unix.S_IFMT {
		case unix.S_IFREG:
			return ns.vol.Tree.BuildImage(m, p, func(f *os.File) error { return filesystem.SetOwnerAndMode(f, n) })
		case unix.S_IFDIR, unix.S_IFLNK, unix.S_IFIFO, unix.S_IFSOCK:
			return ns.vol.Tree.MakeSpecial(m, folder, p, n)
		}
		return filesystem.ErrUnsupported
	})
}

// RemoveFile removes an image, an empty folder or a symbolic link, durably. It returns ErrInUse
// while the image is open.
func (ns *Namespace) RemoveFile(ctx context.Context, m protocol.Meta, p string) error {
	if err := filesystem.CheckPath(p); err != nil {
		return err
	}
	return ns.vol.ChangeEntry(ctx, m, p, "remove", func() error {
		if err := ns.AwaitRemovable(ctx, p); err != nil {
			return err
		}
		f, there, err := catalog.LookUp(ns.fs, m, p)
		if err != nil {
			return err
		}
		if !there || f.Mode&unix.S_IFMT == unix.S_IFREG {
			return ns.vol.Tree.Unlink(m, p)
		}
		if f.Mode&unix.S_IFMT == unix.S_IFDIR {
			return ns.fs.Remove(p, unix.AT_REMOVEDIR)
		}
		return ns.fs.Remove(p, 0)
	})
}

// MoveFile durably renames an image, a folder or a symbolic link within the volume. An existing
// target is replaced as by rename(2) if replace is set, and yields ErrExists otherwise. It returns
// ErrInUse if an image that would move or be replaced is open.
func (ns *Namespace) MoveFile(ctx context.Context, m protocol.Meta, from, to string, replace bool) error {
	if err := errors.Join(filesystem.CheckPath(from), filesystem.CheckPath(to)); err != nil {
		return err
	}
	return ns.vol.ChangeEntry(ctx, m, from, "rename to "+to, func() error {
		f, there, err := catalog.LookUp(ns.fs, m, from)
		if err != nil {
			return err
		}
		if !there {
			return ns.vol.Tree.ConfirmMoved(m, from, to)
		}
		if err := ns.defragmenter.Yield(ctx, from, to); err != nil {
			return err
		}
		if err := cmp.Or(ns.host.CheckUnused(&f), ns.departures.CheckNoTransit(from)); err != nil {
			return err
		}
		if err := ns.awaitRenamable(ctx, from, to); err != nil {
			return err
		}
		if !replace {
			rename := func() error { return ns.renameToNew(from, to) }
			return ns.Renamed(to, ns.vol.Snapshots.FollowRename(from, to, rename))
		}
		if g, there, err := catalog.LookUp(ns.fs, protocol.Meta{}, to); there {
			if err := cmp.Or(ns.host.CheckUnused(&g), ns.departures.CheckNoTransit(to)); err != nil {
				return err
			}
		} else if !errors.Is(err, unix.ENOENT) {
			return err
		}
		rename := func() error { return ns.fs.Rename(from, to, 0) }
		return ns.Renamed(to, ns.vol.Snapshots.FollowRename(from, to, rename))
	})
}

// renameToNew renames to a name that is free. A move's work is renamed also on a full volume, since the move could
// otherwise neither end nor free its space.
func (ns *Namespace) renameToNew(from, to string) error {
	rename := func() error { return ns.fs.Rename(from, to, unix.RENAME_NOREPLACE) }
	if strings.HasPrefix(to, protocol.MoveFolder) {
		// The seal is lifted first, because nothing may wait for a chain while it has the reserve.
		return ns.vol.Unsealed(ns.vol.Tree.IDAt(from), func() error { return ns.fs.WithReserve(rename) })
	}
	return rename()
}

// ChangeFile changes permissions, owners and times, durably.
func (ns *Namespace) ChangeFile(ctx context.Context, m protocol.Meta, p string, n protocol.FileChange) error {
	return ns.changeInode(ctx, m, p, "change", func(f *os.File) error {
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
func (ns *Namespace) changeInode(
	ctx context.Context, m protocol.Meta, p, operation string, fn func(f *os.File) error,
) error {
	return ns.vol.ChangeEntry(ctx, m, p, operation, func() error {
		first := m
		first.Retry = false // a missing file is an error for a retry too
		st, _, err := catalog.LookUp(ns.fs, first, p)
		if err == nil {
			err = ns.departures.AdmitChange(ctx, p, st.ID)
		}
		if err != nil {
			return err
		}
		f, err := ns.fs.OpenEntry(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if err := ns.vol.Unsealed(st.ID, func() error { return fn(f) }); err != nil {
			return err
		}
		ns.fs.CrashPoint("changed")
		// it must not be opened
		if kind := st.Mode & unix.S_IFMT; kind != unix.S_IFREG && kind != unix.S_IFDIR {
			return errors.Join(ns.fs.Sync(), filesystem.SyncFile(ns.fs.Root()))
		}
		whole, err := os.OpenFile(filesystem.ProcPath(f), os.O_RDONLY|unix.O_NONBLOCK, 0)
		if err != nil {
			return err
		}
		return errors.Join(filesystem.SyncFile(whole), whole.Close())
	})
}

// withoutChainLink hides the link that an image's chain has to it.
func (ns *Namespace) withoutChainLink(f protocol.File) protocol.File {
	if f.Links > 1 && ns.vol.Chains.Has(f.ID) {
		f.Links--
	}
	return f
}
