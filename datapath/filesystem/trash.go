package filesystem

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strconv"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A file system frees a deleted file in one go. ext4 does that within the removal. XFS does it in the
// background, but an unmount waits for it, and after a crash the next mount does. So a file with many
// extents gets another name, in TrashFolder, before it loses its own, and is freed in steps.
//
// XFS shuts down if it has to free a file whose extent map it cannot read. Such a file stays in the trash until the
// map can be read, at the latest after a repair.

// TrashFolder holds deleted files. It lies in a folder that older releases empty when they mount.
const TrashFolder = StagingFolder + "/trash"

const (
	// FewExtents is how many extents of a file may be worked on while others wait.
	FewExtents = 4096

	trashStep = 256 // extents that are freed at once

	// With less free space than this, or than that share of the volume, the trash is not used: a
	// write that finds no space waits for the file system's own deletions, but not for the trash.
	trashSpare      = 4 << 30
	trashSpareShare = 20
)

// HasManyExtents reports whether a file has more than FewExtents, in bounded time. XFS would read
// all of its block map for the first look into it.
func (m *Mount) HasManyExtents(f *os.File) (bool, error) {
	if m.fs == XFS {
		n, err := MappedExtents(f)
		return n > FewExtents, err
	}
	extents, _, err := FirstExtents(f, layout.Range{Len: layout.MaxSize}, FewExtents+1)
	return len(extents) > FewExtents, err
}

// UseTrash makes removals go through the trash. filled is called when SweepTrash has new work, and
// must not block. awaitMap returns once the kernel has a file's extent map. The caller calls UseTrash
// before any removal.
func (m *Mount) UseTrash(filled func(), awaitMap func(context.Context, *os.File) error) {
	m.trashFilled = filled
	m.awaitMap = awaitMap
}

// keepInTrash links the entry name of folder into the trash if it is worth it. The caller calls done
// after it has removed that name, or failed to. After any error the file system frees the file.
func (m *Mount) keepInTrash(folder *os.File, name string) (done func()) {
	st, id, err := statx(int(folder.Fd()), name)
	if err != nil || m.trashFilled == nil || st.Mode&unix.S_IFMT != unix.S_IFREG ||
		!m.deservesTrash(folder, name, int64(st.Blocks)*layout.Sector) {
		return func() {}
	}
	if m.MkdirAll(TrashFolder) != nil {
		return func() {}
	}
	trashed := trashPath(id)
	m.trashMu.RLock()
	_ = m.unsealed(folder, name, func() error { return unix.Linkat(int(folder.Fd()), name, int(m.root.Fd()), trashed, 0) })
	m.CrashPoint("trashed")
	return func() {
		m.trashMu.RUnlock()
		m.trashFilled()
	}
}

func trashPath(id protocol.ImageID) string {
	return path.Join(TrashFolder, strconv.FormatUint(uint64(id), 16))
}

// IsTrashed reports whether a file has a name in the trash, which it loses soon.
func (m *Mount) IsTrashed(id protocol.ImageID) bool {
	_, _, err := statx(int(m.root.Fd()), trashPath(id))
	return err == nil
}

func (m *Mount) deservesTrash(folder *os.File, name string, used int64) bool {
	if used == 0 || m.fs != XFS && used <= FewExtents*m.block {
		return false
	}
	fd, err := unix.Openat(int(folder.Fd()), name, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return false
	}
	f := os.NewFile(uintptr(fd), name)
	defer func() { _ = f.Close() }()
	if many, _ := m.HasManyExtents(f); !many {
		return m.checkExtentMap(f) != nil
	}
	size, free, err := m.Space()
	return err == nil && free >= min(trashSpare, size/trashSpareShare)
}

// checkExtentMap returns the error of an extent map that XFS cannot read. The file has few extents, or its map has been
// awaited.
func (m *Mount) checkExtentMap(f *os.File) error {
	if m.fs != XFS {
		return nil
	}
	_, _, err := FirstExtents(f, layout.Range{Len: layout.MaxSize}, 1) // XFS reads the whole map for this
	return err
}

// removeFiles removes the regular files at and below dir, each through the trash if it is large, and under its seal.
func (m *Mount) removeFiles(root *os.Root, dir string) {
	_ = fs.WalkDir(root.FS(), dir, func(p string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil //nolint:nilerr // RemoveAll reports it
		}
		if folder, err := root.Open(path.Dir(p)); err == nil {
			done := m.keepInTrash(folder, entry.Name())
			_ = m.unsealed(folder, entry.Name(), func() error { return unix.Unlinkat(int(folder.Fd()), entry.Name(), 0) })
			done()
			_ = folder.Close()
		}
		return nil
	})
}

// SweepTrash frees the files that are in the trash, step by step. It leaves those that are still open,
// whose readers must not see them change, and returns their names. One call runs at a time.
func (m *Mount) SweepTrash(ctx context.Context) (open []string, err error) {
	m.sweepMu.Lock()
	defer m.sweepMu.Unlock()
	names, err := m.Names(TrashFolder)
	for _, name := range names {
		if freeErr := m.freeTrashed(ctx, path.Join(TrashFolder, name)); errors.Is(freeErr, errStillOpen) {
			open = append(open, name)
		} else {
			err = errors.Join(err, freeErr)
		}
	}
	return open, err
}

var errStillOpen = errors.New("the file is still open")

// freeTrashed removes a name from the trash. If it is the file's last, it frees the blocks first.
func (m *Mount) freeTrashed(ctx context.Context, p string) error {
	if last, err := m.dropUnlessLast(p); !last {
		return err
	}
	f, err := m.Open(p, unix.O_RDWR|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err == nil {
		defer func() { _ = f.Close() }()
		if err = m.awaitMap(ctx, f); err == nil {
			err = m.checkExtentMap(f)
		}
		if err != nil && ctx.Err() == nil {
			return AsReadError(fmt.Errorf("keep %s: %w", p, err))
		}
		if err == nil {
			err = m.freeIfUnused(ctx, f)
		}
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if errors.Is(err, errStillOpen) {
		return err
	}
	return m.dropTrashed(p) // after another error the file system frees the rest
}

// dropUnlessLast removes a name from the trash if the file has another: a hard link, or its own after
// a crash. A removal between the look and the unlink would leave the file without any.
func (m *Mount) dropUnlessLast(p string) (last bool, err error) {
	m.trashMu.Lock()
	defer m.trashMu.Unlock()
	if st, _, err := statx(int(m.root.Fd()), p); err == nil && st.Nlink == 1 {
		return true, nil
	}
	return false, m.dropTrashed(p)
}

// dropTrashed returns errStillOpen while the file's extent map is being read.
func (m *Mount) dropTrashed(p string) error {
	unlink := func() error { return unix.Unlinkat(int(m.root.Fd()), p, 0) }
	f, err := m.Open(p, unix.O_PATH|unix.O_NOFOLLOW, 0)
	if err == nil {
		defer func() { _ = f.Close() }()
		err = m.Unsealed(f, func() error { return UnlessLocked(f, unlink) })
	} else {
		err = unlink()
	}
	if errors.Is(err, ErrInodeLocked) {
		return errStillOpen
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", p, err)
	}
	return nil
}

func (m *Mount) freeIfUnused(ctx context.Context, f *os.File) error {
	var st unix.Stat_t
	if err := errors.Join(checkSoleUser(f), unix.Fstat(int(f.Fd()), &st)); err != nil || st.Nlink != 1 {
		return err // whoever had it open may have given it another name
	}
	_ = SetOrigin(f, f.Name()) // so that a repair's lost+found does not offer the rest as an image
	for rest := (layout.Range{Len: st.Size}).Align(m.block); rest.Len > 0 && ctx.Err() == nil; {
		_, front, err := FirstExtents(f, rest, trashStep)
		if err == nil {
			err = m.PunchHole(f, front)
		}
		if err != nil {
			return err
		}
		m.CrashPoint("trash step")
		rest = layout.Range{Off: front.End(), Len: rest.Len - front.Len}
	}
	return nil
}

// checkSoleUser returns errStillOpen if the file is open other than by f. The kernel then refuses a
// write lease, which it gives only to the file's owner.
func checkSoleUser(f *os.File) error {
	if err := f.Chown(os.Geteuid(), -1); err != nil {
		return err
	}
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_WRLCK)
	if errors.Is(err, unix.EAGAIN) {
		return errStillOpen
	}
	if err == nil {
		_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK)
	}
	return err
}
