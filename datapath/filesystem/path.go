package filesystem

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// HiddenFolder holds the volume's snapshots and unfinished files. No image has a path in it.
const HiddenFolder = ".lunar"

// CheckPath returns ErrPath, with the reason, if no image may have the path p.
func CheckPath(p string) error {
	reason := ""
	switch {
	case p == "":
		reason = "it is empty"
	case strings.ContainsRune(p, 0):
		reason = "it has a NUL"
	case strings.HasPrefix(p, "/"):
		reason = "it begins with a slash"
	case path.Clean(p) != p || p == "." || p == ".." || strings.HasPrefix(p, "../"):
		reason = "it leaves the volume, or has empty or dot parts"
	case p == LostAndFound || strings.HasPrefix(p, LostAndFound+"/"):
		reason = "repairs keep recovered images there, which `lunarctl image recover` puts back"
	case p == HiddenFolder || strings.HasPrefix(p, HiddenFolder+"/"):
		reason = "the volume keeps its snapshots there"
	}
	if reason == "" {
		return nil
	}
	return fmt.Errorf("image %q: %w: %s: give NAME or DIR/NAME within the volume", p, ErrPath, reason)
}

// IsRecovered reports whether p is a well-formed path below LostAndFound.
func IsRecovered(p string) bool {
	return strings.HasPrefix(p, LostAndFound+"/") && path.Clean(p) == p && !strings.ContainsRune(p, 0)
}

// CheckPathOrRecovered is like CheckPath but also accepts a path below LostAndFound.
func CheckPathOrRecovered(p string) error {
	if IsRecovered(p) {
		return nil
	}
	return CheckPath(p)
}

// statImage describes the regular file at p.
func (m *Mount) statImage(p string) (st protocol.Stat, err error) {
	f, err := m.Open(p, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err != nil {
		return st, err
	}
	defer func() { _ = f.Close() }()
	if err := checkAttributes(f); err != nil {
		return st, err
	}
	return StatAt(int(f.Fd()), "", p)
}

// CheckStillAt fails if the open folder has been renamed away from dir.
func (m *Mount) CheckStillAt(folder *os.File, dir string) error {
	now, err := m.Open(dir, unix.O_PATH|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer func() { _ = now.Close() }()
	var a, b unix.Stat_t
	if err := errors.Join(unix.Fstat(int(folder.Fd()), &a), unix.Fstat(int(now.Fd()), &b)); err != nil {
		return err
	}
	if a.Ino != b.Ino {
		return fmt.Errorf("its folder %w there any more: it was renamed", ErrNotFound)
	}
	return nil
}

// StagingFolder holds what is half made or half removed. Older releases empty it when they mount.
const StagingFolder = HiddenFolder + "/making"

// maxImages bounds a walk over the volume. The length of a path bounds its depth.
const maxImages = 100_000

// Walk lists the regular files below dir. It does not descend into reserved folders. An image whose
// inode cannot be read has only its Path, and so has a damaged folder. Such a file fails the walk while its
// snapshot is being made.
func (m *Mount) Walk(dir string) ([]protocol.Stat, error) { return m.WalkUntil(dir, nil) }

// WalkUntil is Walk that fails with context.Canceled as soon as stop is closed.
func (m *Mount) WalkUntil(dir string, stop <-chan struct{}) ([]protocol.Stat, error) {
	return m.walk(dir, nil, stop, func(folder string, err error) bool {
		return isDamage(err) && !strings.HasPrefix(folder, HiddenFolder+"/")
	})
}

// WalkReadable is WalkUntil that goes on after any folder that is damaged or has an unreadable sector.
func (m *Mount) WalkReadable(dir string, stop <-chan struct{}) ([]protocol.Stat, error) {
	return m.walk(dir, nil, stop, func(_ string, err error) bool {
		return isDamage(err) || errors.Is(err, unix.EIO) || errors.Is(err, unix.ENODATA)
	})
}

// walk appends the regular files below dir to found, and the folders whose error is to be skipped.
func (m *Mount) walk(
	dir string, found []protocol.Stat, stop <-chan struct{}, skip func(folder string, err error) bool,
) ([]protocol.Stat, error) {
	folder, err := m.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return found, err
	}
	defer func() { _ = folder.Close() }()
	entries, err := folder.ReadDir(-1)
	if err != nil {
		return found, err
	}
	for _, e := range entries {
		select {
		case <-stop:
			return found, context.Canceled
		default:
		}
		at := path.Join(dir, e.Name())
		switch {
		case e.IsDir() && at != LostAndFound && at != HiddenFolder:
			found, err = m.walk(at, found, stop, skip)
			switch {
			case skip(at, err):
				found = append(found, protocol.Stat{Path: at})
			case errors.Is(err, fs.ErrNotExist) && protocol.IsWorkFile(at+"/"):
			case err != nil && !errors.Is(err, unix.ENAMETOOLONG): // deeper than a path can name: no image
				return found, err
			}
		case e.Type().IsRegular():
			switch st, err := m.stat(folder, at); {
			case err == nil:
				found = append(found, st)
			case errors.Is(err, fs.ErrNotExist):
			case strings.HasPrefix(at, StagingFolder+"/"):
				return found, err
			default:
				found = append(found, protocol.Stat{Path: at})
			}
		}
		if len(found) > maxImages {
			return found[:maxImages], fmt.Errorf("more than %d files: %w", maxImages, ErrUnsupported)
		}
	}
	return found, nil
}

// stat describes the file at p in the open folder. It returns fs.ErrNotExist if the file has just
// been removed.
func (m *Mount) stat(folder *os.File, p string) (protocol.Stat, error) {
	st, err := StatAt(int(folder.Fd()), path.Base(p), p)
	if err != nil {
		return st, &fs.PathError{Op: "stat", Path: p, Err: err}
	}
	return st, nil
}

// StatAt describes the file name in folder, or folder itself if name is empty. p is its path in the
// volume.
func StatAt(folder int, name, p string) (protocol.Stat, error) {
	st, id, err := statx(folder, name)
	if err != nil {
		return protocol.Stat{}, err
	}
	return protocol.Stat{Path: p, ID: id, Size: int64(st.Size), Used: int64(st.Blocks) * 512, ModTime: st.Mtime.Sec}, nil
}

// CheckPathOrRoot is like CheckPath but also accepts "", the root folder.
func CheckPathOrRoot(p string) error {
	if p == "" {
		return nil
	}
	return CheckPath(p)
}

// IsAt reports whether the image at p has that ID.
func (m *Mount) IsAt(id protocol.ImageID, p string) (bool, error) {
	st, err := m.statImage(p)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, ErrPath) {
		return false, nil
	}
	return err == nil && st.ID == id, err
}

// Names lists the entries of a folder. A missing folder has none.
func (m *Mount) Names(dir string) ([]string, error) {
	folder, err := m.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY, 0)
	if errors.Is(err, unix.ENOENT) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = folder.Close() }()
	return folder.Readdirnames(-1)
}

// FilesAt lists the file at p, or those below the folder at p that are not damaged. It returns ENOTDIR if a
// parent of p is a file.
func (m *Mount) FilesAt(p string) ([]protocol.Stat, error) {
	f, err := m.Open(p, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENAMETOOLONG) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	st, id, err := statx(int(f.Fd()), "")
	if err == nil && st.Mode&unix.S_IFMT == unix.S_IFDIR {
		return m.undamagedFilesBelow(p)
	}
	return []protocol.Stat{{Path: p, ID: id}}, err
}

// undamagedFilesBelow is Walk without the damaged entries. Walk lists a file without an ID after any error, so this
// looks at such a file again: a failed read must not hide it.
func (m *Mount) undamagedFilesBelow(dir string) (files []protocol.Stat, err error) {
	found, err := m.Walk(dir)
	if err != nil {
		return nil, err
	}
	for _, f := range found {
		if f.ID == 0 {
			if f, err = m.statImage(f.Path); err != nil && !isDamagedOrNoImage(err) {
				return nil, AsReadError(err)
			}
		}
		if f.ID != 0 {
			files = append(files, f)
		}
	}
	return files, nil
}

// isDamagedOrNoImage reports whether an error of statImage is a lasting property of the file. Any other error may be a
// failed read, which has many errnos.
func isDamagedOrNoImage(err error) bool {
	lasting := []error{unix.EUCLEAN, unix.EBADMSG, unix.ENOENT, ErrPath, ErrUnsupported}
	return slices.ContainsFunc(lasting, func(e error) bool { return errors.Is(err, e) })
}

// DescribeAt describes the entry name in folder, or folder itself if name is empty. p is its path
// in the volume.
func DescribeAt(folder *os.File, name, p string) (protocol.File, error) {
	fd := int(folder.Fd())
	st, id, err := statx(fd, name)
	if err != nil {
		return protocol.File{}, err
	}
	f := protocol.File{Path: p, ID: id, Mode: uint32(st.Mode), UID: st.Uid, GID: st.Gid,
		Links: st.Nlink, Size: int64(st.Size), Used: int64(st.Blocks) * 512,
		Accessed: nanoseconds(st.Atime), Modified: nanoseconds(st.Mtime), Changed: nanoseconds(st.Ctime)}
	switch f.Mode & unix.S_IFMT {
	case unix.S_IFREG, unix.S_IFDIR, unix.S_IFIFO, unix.S_IFSOCK:
		return f, nil
	case unix.S_IFLNK:
		target := make([]byte, unix.PathMax)
		n, err := unix.Readlinkat(fd, name, target)
		f.Target = string(target[:max(0, n)])
		return f, err
	}
	return f, fmt.Errorf("%w: it is a device", ErrPath)
}

func nanoseconds(t unix.StatxTimestamp) int64 { return t.Sec*1e9 + int64(t.Nsec) }
