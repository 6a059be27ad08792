package diskfile

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"unicode"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// File is an open file. ReaderAt must be comparable, as a pointer is, and allow concurrent reads.
type File struct {
	io.ReaderAt
	Size int64
}

// Folder holds the files of one import.
type Folder interface {
	// Open returns the file with that name, which has no slash, or an error that wraps fs.ErrNotExist.
	Open(name string) (File, error)
	// Names returns the names of the files, in any order.
	Names() ([]string, error)
	// Store keeps what r gives until the import has ended. name is for messages.
	Store(ctx context.Context, name string, r io.Reader) (File, error)
}

// siblingOpener opens a file beside another one, in a folder or an archive. It returns nil if there is none.
type siblingOpener func(name string) (*fileContent, error)

// isPlainName reports whether name is that of a file in the same folder, on any system, and can be shown.
func isPlainName(name string) bool {
	return name != "" && name != "." && name != ".." && !strings.ContainsAny(name, `/\`) &&
		!strings.ContainsFunc(name, unicode.IsControl)
}

// isPlainPath reports whether name is that of a file in the same folder, or in one below it.
func isPlainPath(name string) bool {
	return !slices.ContainsFunc(strings.Split(name, "/"),
		func(step string) bool { return step != "." && !isPlainName(step) })
}

// localFolder is the folder of a file on this machine.
type localFolder struct {
	dir     string
	owner   uint32 // of the file that the user has named
	scratch string // where Store writes
	opened  []openedFile
	stored  []*os.File
	loops   map[string][]string // the writable loop devices that are not claimed yet, by their files
}

type openedFile struct {
	*os.File
	info fs.FileInfo // when it was opened
}

// openLocal opens the file or block device that the user has named.
func openLocal(path string) (*localFolder, *fileContent, error) {
	if scheme, _, ok := strings.Cut(path, "://"); ok && isPlainName(scheme) {
		return nil, nil, api.Errorf(api.Invalid, "the source is a URL (%s://), not a file", scheme).
			WithHint("download it first, and import the file: curl -fLO ADDRESS")
	}
	resolved, err := filepath.Abs(path)
	if err != nil {
		return nil, nil, readError(path, err)
	}
	if target, err := filepath.EvalSymlinks(resolved); err == nil {
		resolved = target
	}
	l := &localFolder{dir: filepath.Dir(resolved), scratch: cmp.Or(os.Getenv("TMPDIR"), "/var/tmp")}
	l.loops = writableLoopDevices()
	f, err := l.open(path, claimFlags(path))
	if errors.Is(err, unix.EBUSY) {
		return nil, nil, deviceInUseError(path)
	} else if err != nil {
		return nil, nil, readError(path, err)
	}
	c, err := f.content(path)
	if err == nil {
		err = l.claimLoopDevices(resolved)
	}
	if err != nil {
		l.close()
		return nil, nil, err
	}
	c.path, l.owner = resolved, f.owner()
	return l, c, nil
}

func (l *localFolder) open(path string, flags int) (openedFile, error) {
	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NONBLOCK|flags, 0) // do not block on a named pipe
	if err != nil {
		return openedFile{}, err
	}
	info, err := f.Stat()
	if err != nil {
		return openedFile{}, errors.Join(err, f.Close())
	}
	l.opened = append(l.opened, openedFile{f, info})
	return openedFile{f, info}, nil
}

func (f openedFile) owner() uint32 {
	stat, _ := f.info.Sys().(*syscall.Stat_t)
	return stat.Uid
}

func (f openedFile) content(name string) (*fileContent, error) {
	mode := f.info.Mode()
	if mode.IsDir() {
		return nil, api.Errorf(api.Invalid, "%s is a folder, not a file or a disk", name).
			WithHint("name the OVF or the disk's file in the folder; Hyper-V exports disks to 'Virtual Hard Disks'")
	}
	if !mode.IsRegular() && mode.Type() != fs.ModeDevice {
		return nil, api.Errorf(api.Invalid, "%s is neither a file nor a disk", name).
			WithHint("to import from a pipe, use - as the file, and specify --size")
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, readError(name, err)
	}
	c := wholeFile(name, filepath.Base(name), File{f.File, size})
	if c.device = !mode.IsRegular(); c.device {
		if c.sectorSize, err = unix.IoctlGetInt(int(f.Fd()), unix.BLKSSZGET); err != nil {
			return nil, readError(name, err)
		}
	}
	return c, nil
}

// Open implements Folder. Whoever wrote the first file must not reach, through it, a file that only the
// caller may read. So this refuses links, devices, and the files of other users.
func (l *localFolder) Open(name string) (File, error) {
	path := filepath.Join(l.dir, name)
	refuse := func(why string) error {
		return api.Errorf(api.Refused, "%s is not read: it %s", path, why).
			WithHint("put all files of the disk into one folder, as regular files with the same owner")
	}
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return File{}, refuse("is a link, or not a regular file")
	}
	f, err := l.open(path, unix.O_NOFOLLOW)
	switch {
	case err != nil:
		return File{}, err
	case !f.info.Mode().IsRegular():
		return File{}, refuse("is not a regular file")
	case f.owner() != l.owner && l.owner != 0 && int(l.owner) != os.Geteuid():
		return File{}, refuse("has a different owner than the file that refers to it")
	case f.isBeingWritten():
		return File{}, inUseError(path)
	}
	return File{f.File, f.info.Size()}, l.claimLoopDevices(path)
}

// maxNames bounds the listing of a folder.
const maxNames = 1 << 18

// Names implements Folder. It includes the snapshots of VirtualBox, with their folder.
func (l *localFolder) Names() ([]string, error) {
	names, err := listNames(l.dir)
	if slices.Contains(names, virtualBoxFolder) {
		snapshots, _ := listNames(filepath.Join(l.dir, virtualBoxFolder)) // it may be a file, or somebody else's
		for _, name := range snapshots {
			names = append(names, virtualBoxFolder+"/"+name)
		}
	}
	return names, err
}

func listNames(dir string) ([]string, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	names, err := f.Readdirnames(maxNames + 1)
	switch {
	case errors.Is(err, io.EOF):
		return nil, nil
	case len(names) > maxNames:
		return nil, errors.New("it has too many files")
	}
	return names, err
}

// isBeingWritten reports whether QEMU holds the lock by which it claims to write to a file.
func (f openedFile) isBeingWritten() bool {
	const writeClaim = 101 // the byte that it locks
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: writeClaim, Len: 1}
	return unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock) == nil && lock.Type != unix.F_UNLCK
}

// checkUnchanged refuses files that were written to since they were opened, as by a download that still runs.
func (l *localFolder) checkUnchanged() error {
	for _, f := range l.opened {
		now, err := f.Stat()
		if err != nil {
			return readError(f.Name(), err)
		}
		if now.Mode().IsRegular() && (now.Size() != f.info.Size() || !now.ModTime().Equal(f.info.ModTime())) {
			return api.Errorf(api.Busy, "%s has changed while it was read", f.Name()).
				WithHint("wait for its download to finish, or shut its VM down")
		}
	}
	return nil
}

// Store implements Folder. The file has no name, so nothing stays if the process is killed.
func (l *localFolder) Store(_ context.Context, name string, r io.Reader) (File, error) {
	f, err := os.CreateTemp(l.scratch, "lunar-import-")
	if err != nil {
		return File{}, l.scratchError(name, err)
	}
	l.stored = append(l.stored, f)
	if err := os.Remove(f.Name()); err != nil {
		return File{}, l.scratchError(name, err)
	}
	p, size := make([]byte, streamHole), int64(0)
	for {
		n, readErr := io.ReadFull(r, p)
		if !isZero(p[:n]) {
			if err := writeSparingly(f, p[:n], size); err != nil {
				return File{}, l.scratchError(name, err)
			}
		}
		size += int64(n)
		if errors.Is(readErr, io.EOF) || errors.Is(readErr, io.ErrUnexpectedEOF) {
			break
		} else if readErr != nil {
			return File{}, readErr
		}
	}
	if err := f.Truncate(size); err != nil {
		return File{}, l.scratchError(name, err)
	}
	return File{f, size}, nil
}

// scratchReserve is the space that Store leaves free, or a tenth of a smaller file system. It may be that
// of the node's database.
const scratchReserve = 1 << 30

// writeSparingly fails with ENOSPC rather than take the reserve.
func writeSparingly(f *os.File, p []byte, off int64) error {
	var s unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &s); err != nil {
		return err
	}
	if unit := uint64(s.Bsize); s.Bavail*unit < min(scratchReserve, s.Blocks*unit/10) {
		return unix.ENOSPC
	}
	_, err := f.WriteAt(p, off)
	return err
}

func (l *localFolder) scratchError(name string, err error) error {
	code := api.Failed
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		code = api.Full
	}
	return api.Errorf(code, "%s cannot be unpacked in %s: %v", name, l.scratch, withoutPath(err)).
		WithHint(
			"set TMPDIR to a folder with more free space, or send an unpacked raw disk through a pipe, with --size")
}

func (l *localFolder) close() {
	for _, f := range l.opened {
		_ = f.Close()
	}
	for _, f := range l.stored {
		_ = f.Close()
	}
}

// siblingsIn returns the opener of the files in a folder.
func siblingsIn(folder Folder) siblingOpener {
	return func(name string) (*fileContent, error) {
		if !isPlainName(name) {
			return nil, api.Errorf(api.Refused, "%q is not the name of a file in the same folder", name).
				WithHint(importAloneHint)
		}
		f, err := folder.Open(name)
		if _, explained := errors.AsType[*api.Error](err); explained {
			return nil, err
		}
		switch {
		case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ENAMETOOLONG):
			return nil, nil
		case err != nil:
			return nil, readError(name, err)
		}
		return wholeFile(name, name, f), nil
	}
}
