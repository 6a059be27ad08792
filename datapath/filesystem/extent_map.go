package filesystem

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// XFS reads a file's whole extent map at the first access to its data, one block after the other, and keeps the map
// as long as the file is open. Only a shutdown interrupts that read. It holds the inode's lock exclusively, so every
// call that reads or changes the file's attributes, size or links blocks too. A blocked link, rename or unlink holds
// the folder's lock, and so blocks lookups and lists. Only open and statx need no lock of the inode.
//
// An ExtentMap therefore records the attributes before the read begins, and this package answers from that record.

// maxRecordedXattrs bounds the bytes of extended attributes in an inodeRecord. Other attributes wait for the read.
const maxRecordedXattrs = 4 * MaxXattr

// ErrInodeLocked refuses a change of a file whose extent map is being read.
var ErrInodeLocked = NewSentinel("its extent map is being read", unix.EBUSY)

// ExtentMap is the extent map of a file on XFS that has more than FewExtents. It keeps the file open until Close.
type ExtentMap struct {
	ID      protocol.ImageID
	Path    string // by which the file was opened
	Extents int

	mount *Mount
	file  *os.File // O_DIRECT
}

// OpenExtentMap returns the extent map of f, or nil if reading it takes no time worth a wait. f may be closed
// concurrently, which yields os.ErrClosed.
func (m *Mount) OpenExtentMap(f *os.File) (*ExtentMap, error) {
	if m.fs != XFS {
		return nil, nil
	}
	raw, err := f.SyscallConn()
	if err != nil {
		return nil, err
	}
	var x *ExtentMap
	if raw.Control(func(fd uintptr) { x, err = m.reopenIfLarge(int(fd), f.Name()) }) != nil {
		return nil, os.ErrClosed
	}
	if x == nil {
		return nil, err
	}
	if x.Extents, err = MappedExtents(x.file); x.Extents <= FewExtents || err != nil {
		x.Close()
		return nil, err
	}
	return x, nil
}

// reopenIfLarge returns nil for a file with too few blocks to have many extents.
func (m *Mount) reopenIfLarge(fd int, name string) (*ExtentMap, error) {
	st, id, err := statx(fd, "")
	if err != nil || int64(st.Blocks)*layout.Sector <= FewExtents*m.block {
		return nil, err
	}
	own, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", fd), unix.O_RDONLY|unix.O_DIRECT|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, fmt.Errorf("open the extent map: %w", err)
	}
	return &ExtentMap{ID: id, Path: name, mount: m, file: os.NewFile(uintptr(own), name)}, nil
}

// Close closes the file. The kernel may drop the map as soon as no other descriptor is left.
func (x *ExtentMap) Close() { _ = x.file.Close() }

// InMemory reports whether the kernel has the map, and does not block. It also returns false while another call holds
// the inode's lock.
func (x *ExtentMap) InMemory() bool { return !errors.Is(x.touch(unix.RWF_NOWAIT), unix.EAGAIN) }

// touch makes XFS look up the first block. The read is not aligned, so it is refused after that and transfers no data.
func (x *ExtentMap) touch(flags int) error {
	_, err := unix.Preadv2(int(x.file.Fd()), [][]byte{make([]byte, 1)}, 0, flags)
	return err
}

// Sync commits the file, so that nobody has to while its map is being read.
func (x *ExtentMap) Sync() error { return SyncFile(x.file) }

// BeginRead records the file's attributes, and returns the function that reads the map, unless prepare fails. The
// caller calls read once, runs one read of a file at a time, and keeps changes of the file away until read has returned.
func (x *ExtentMap) BeginRead(prepare func() error) (read func() error, err error) {
	inode, release, err := sharedInodes.get(x.file)
	if err != nil {
		return nil, err
	}
	inode.mu.Lock()
	record, err := recordInode(x.file)
	inode.record = record
	inode.mu.Unlock()
	if err != nil {
		release()
		return nil, err
	}
	return func() error {
		defer release()
		err := prepare()
		if err == nil {
			err = x.read()
		}
		inode.mu.Lock()
		inode.record = nil
		inode.mu.Unlock()
		close(record.done)
		return err
	}, nil
}

// read uses a read of data, which also holds the file's I/O lock. Without that lock, closing another descriptor of
// the file could wait for the inode on Linux 6.1. FIEMAP follows in case the kernel has refused the read beforehand.
func (x *ExtentMap) read() error {
	if err := x.touch(0); err != nil && !errors.Is(err, unix.EINVAL) {
		return AsReadError(fmt.Errorf("read the extent map: %w", err))
	}
	_, _, err := FirstExtents(x.file, layout.Range{Len: 1}, 1)
	return AsReadError(err)
}

// inodeRecord has the attributes of a file whose extent map is being read. It never changes.
type inodeRecord struct {
	hints  fsxattr
	names  []byte            // as listxattr(2) returns them; nil if they could not be read
	values map[string][]byte // nil for a value that is not recorded
	done   chan struct{}     // closed after the read
}

func recordInode(f *os.File) (*inodeRecord, error) {
	hints, err := readFsxattr(f)
	if err != nil {
		return nil, err
	}
	r := &inodeRecord{hints: hints, values: map[string][]byte{}, done: make(chan struct{})}
	buf := make([]byte, MaxXattr)
	n, err := unix.Flistxattr(int(f.Fd()), buf)
	if err != nil {
		return r, nil //nolint:nilerr // whoever asks for an attribute gets the error
	}
	r.names = bytes.Clone(buf[:n])
	room := maxRecordedXattrs
	for name := range strings.FieldsFuncSeq(string(r.names), func(c rune) bool { return c == 0 }) {
		r.values[name] = nil
		if n, err := unix.Fgetxattr(int(f.Fd()), name, buf); err == nil && n <= room {
			r.values[name] = bytes.Clone(buf[:n])
			room -= n
		}
	}
	return r, nil
}

// sharedInode orders the calls that take an inode's lock with the start of a read of its extent map.
type sharedInode struct {
	users int // guarded by inodeTable.mu

	mu     sync.RWMutex // shared during such a call
	record *inodeRecord // nil unless the map is being read
}

type inodeKey struct{ device, number uint64 }

// inodeTable has the inodes that are in use at this moment.
type inodeTable struct {
	mu    sync.Mutex
	byKey map[inodeKey]*sharedInode
}

// sharedInodes serves all mounts, so that a descriptor is enough to find a record.
var sharedInodes = inodeTable{byKey: map[inodeKey]*sharedInode{}}

// get returns the entry of f, which stays open until the caller has called release.
func (t *inodeTable) get(f *os.File) (inode *sharedInode, release func(), err error) {
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return nil, nil, err
	}
	key := inodeKey{st.Dev, st.Ino}
	t.mu.Lock()
	defer t.mu.Unlock()
	if inode = t.byKey[key]; inode == nil {
		inode = &sharedInode{}
		t.byKey[key] = inode
	}
	inode.users++
	return inode, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		inode.users--
		if inode.users == 0 {
			delete(t.byKey, key)
		}
	}, nil
}

// withInode calls fn with the record of f if its extent map is being read. Otherwise the record is nil, and no read
// begins before fn has returned. f may be open with O_PATH.
func withInode(f *os.File, fn func(record *inodeRecord) error) error {
	inode, release, err := sharedInodes.get(f)
	if err != nil {
		return err
	}
	defer release()
	inode.mu.RLock()
	defer inode.mu.RUnlock()
	return fn(inode.record)
}

// UnlessLocked calls change, which takes the lock of f's inode, or returns ErrInodeLocked.
func UnlessLocked(f *os.File, change func() error) error {
	return withInode(f, func(record *inodeRecord) error {
		if record != nil {
			return ErrInodeLocked
		}
		return change()
	})
}

// GetXattr is getxattr(2) for an open file, and does not wait for its extent map. buf may be nil. ENODATA proves that
// the file lacks the attribute, which the system call's does not.
func GetXattr(f *os.File, name string, buf []byte) (n int, err error) {
	err = withInode(f, func(record *inodeRecord) (err error) {
		if record != nil && record.names != nil {
			value, listed := record.values[name]
			if !listed {
				return unix.ENODATA
			}
			if value != nil {
				n, err = copyXattr(buf, value)
				return err
			}
		}
		n, err = getXattr(f, name, buf)
		return err
	})
	return n, err
}

// ListXattrs is listxattr(2) for an open file, and does not wait for its extent map.
func ListXattrs(f *os.File, buf []byte) (n int, err error) {
	err = withInode(f, func(record *inodeRecord) (err error) {
		if record != nil && record.names != nil {
			n, err = copyXattr(buf, record.names)
		} else {
			n, err = listXattrs(f, buf)
		}
		return err
	})
	return n, err
}

func copyXattr(buf, value []byte) (int, error) {
	if len(buf) > 0 && len(buf) < len(value) {
		return 0, unix.ERANGE
	}
	copy(buf, value)
	return len(value), nil
}

// RemoveXattr is removexattr(2) for an open file. It waits for a read of the extent map, whose record would be
// outdated otherwise.
func RemoveXattr(f *os.File, name string) error {
	for {
		var done chan struct{}
		err := withInode(f, func(record *inodeRecord) error {
			if record != nil {
				done = record.done
				return nil
			}
			return RemoveXattrNow(f, name)
		})
		if done == nil {
			return err
		}
		<-done
	}
}

// Commit is fdatasync(2), and does not wait for the extent map. A file whose map is being read is committed already.
func Commit(f *os.File) error {
	return withInode(f, func(record *inodeRecord) error {
		if record != nil {
			return nil
		}
		return unix.Fdatasync(int(f.Fd()))
	})
}
