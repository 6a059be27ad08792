package filesystem

import (
	"errors"
	"fmt"
	"os"
	"path"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// MkdirAll durably makes the folder dir and its missing parents.
func (m *Mount) MkdirAll(dir string) error {
	folder, err := m.Open(".", unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	at := ""
	for _, part := range strings.Split(dir, "/") {
		err := unix.Mkdirat(int(folder.Fd()), part, 0o700)
		made := err == nil
		if made {
			err = SyncFile(folder)
		}
		_ = folder.Close()
		if err != nil && !errors.Is(err, unix.EEXIST) {
			return err
		}
		at = path.Join(at, part)
		if folder, err = m.Open(at, unix.O_RDONLY|unix.O_DIRECTORY, 0); err != nil {
			return err
		}
		if made && IsFixedFolder(at) {
			_ = SetOrigin(folder, at) // only a hint
		}
	}
	return folder.Close()
}

// Remove durably removes the entry at p, with the flags of unlinkat(2).
func (m *Mount) Remove(p string, flags int) error {
	folder, err := m.OpenParent(p, false)
	if err != nil {
		return err
	}
	defer func() { _ = folder.Close() }()
	return m.RemoveIn(folder, path.Base(p), flags)
}

// RemoveIn durably removes a name from an open folder, with the flags of unlinkat(2).
func (m *Mount) RemoveIn(folder *os.File, name string, flags int) error {
	if err := awaitNextTick(folder, name); err != nil {
		return err
	}
	defer m.keepInTrash(folder, name)()
	release, err := holdBlocks(folder, name)
	if err != nil {
		return err
	}
	defer release()
	if err := m.deleting(folder, name, func() error { return unix.Unlinkat(int(folder.Fd()), name, flags) }); err != nil {
		return err
	}
	m.CrashPoint("unlinked")
	return SyncFile(folder)
}

// holdBlocks keeps the file that is about to lose a name from being freed until that is committed. The
// other owner of a shared block could overwrite it in place, and a power failure bring the file back.
func holdBlocks(folder *os.File, name string) (release func(), err error) {
	fd, err := unix.Openat(int(folder.Fd()), name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if errors.Is(err, unix.ENOENT) {
		return func() {}, nil
	}
	return func() { _ = unix.Close(fd) }, err
}

// RemoveAll removes a folder and its content. A missing folder is not an error.
func (m *Mount) RemoveAll(dir string) error {
	root, err := os.OpenRoot(fmt.Sprintf("/proc/self/fd/%d", m.root.Fd()))
	if err != nil {
		return err
	}
	m.removeFiles(root, dir)
	return errors.Join(root.RemoveAll(dir), root.Close())
}

// Rename durably renames an entry between existing folders, with the flags of renameat2(2).
func (m *Mount) Rename(from, to string, flags uint) error {
	return m.rename(from, to, false, flags)
}

// RenameNew durably renames an entry and creates missing folders. It fails with EEXIST if to
// exists.
func (m *Mount) RenameNew(from, to string) error {
	return m.rename(from, to, true, unix.RENAME_NOREPLACE)
}

func (m *Mount) rename(from, to string, mkdir bool, flags uint) error {
	source, err := m.OpenParent(from, mkdir)
	if err != nil {
		return err
	}
	defer func() { _ = source.Close() }()
	target, err := m.OpenParent(to, mkdir)
	if err != nil {
		return err
	}
	defer func() { _ = target.Close() }()
	return m.RenameBetween(source, target, from, to, flags)
}

// RenameBetween durably renames from, in the open folder source, to to, in target, with the flags
// of renameat2(2).
func (m *Mount) RenameBetween(source, target *os.File, from, to string, flags uint) error {
	rename := func() error {
		return unix.Renameat2(int(source.Fd()), path.Base(from), int(target.Fd()), path.Base(to), flags)
	}
	change := rename
	if flags&unix.RENAME_NOREPLACE == 0 {
		change = func() error { return m.deleting(target, path.Base(to), rename) }
		if err := awaitNextTick(target, path.Base(to)); err != nil {
			return err
		}
		defer m.keepInTrash(target, path.Base(to))()
		release, err := holdBlocks(target, path.Base(to))
		if err != nil {
			return err
		}
		defer release()
	}
	if err := m.unsealed(source, path.Base(from), change); err != nil {
		return err
	}
	m.CrashPoint("renamed")
	return errors.Join(SyncFile(target), SyncFile(source))
}

// PermissionBits are the bits of a mode that chmod(2) sets.
const PermissionBits = 0o7777

// InheritGroup applies the set-group-ID bit of folder to a file that is about to be made in it.
func InheritGroup(folder *os.File, n *protocol.NewFile) error {
	var st unix.Stat_t
	if err := unix.Fstat(int(folder.Fd()), &st); err != nil {
		return err
	}
	if st.Mode&unix.S_ISGID != 0 {
		if n.GID = st.Gid; n.Mode&unix.S_IFMT == unix.S_IFDIR {
			n.Mode |= unix.S_ISGID
		}
	}
	return nil
}

// SetOwnerAndMode sets the owner and permissions of a new file. A link has no permissions.
func SetOwnerAndMode(f *os.File, n protocol.NewFile) error {
	if err := unix.Fchownat(int(f.Fd()), "", int(n.UID), int(n.GID), unix.AT_EMPTY_PATH|unix.AT_SYMLINK_NOFOLLOW); err != nil {
		return err
	}
	if n.Mode&unix.S_IFMT == unix.S_IFLNK {
		return nil
	}
	err := unix.Chmod(ProcPath(f), n.Mode&PermissionBits)
	// systemd's RestrictSUIDSGID= forbids the bit
	if errors.Is(err, unix.EPERM) && n.Mode&unix.S_IFMT == unix.S_IFDIR {
		err = unix.Chmod(ProcPath(f), n.Mode&PermissionBits&^unix.S_ISGID)
	}
	return err
}
