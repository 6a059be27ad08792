package destination

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// folderStore keeps files below a folder. It works through a descriptor, so it never writes into
// the mount point of a file system that goes away. All its system calls run in do.
type folderStore struct {
	path    string
	label   string // the destination in messages
	timeout time.Duration
	root    *os.Root
	remote  bool              // its file system is one of remoteFileSystems
	smb     bool              // see stagedSuffix
	files   map[*os.File]bool // the open ones
	claimed string            // the folder that it has locked
	started sync.WaitGroup    // the calls of start
	failed  error             // why do has abandoned a call; the store is unusable then

	share      *Connection // nil unless it is a named destination
	writeFlags int         // added when a file is opened for writing
	nfsLock    *os.File    // the claimed folder's lock file on a named NFS share; see checkLock

	abandoned []string // see isAbandonedTest
}

// hungFolders has the paths with an abandoned system call that has not returned yet. They are
// refused, so that a dead NFS server does not collect blocked threads.
var hungFolders sync.Map

// cancelGrace is how long a system call may go on after its context has ended.
const cancelGrace = 2 * time.Second

func openFolder(ctx context.Context, at string, timeout time.Duration) (*folderStore, error) {
	if _, hung := hungFolders.Load(at); hung {
		return nil, api.Errorf(api.Unavailable, "destination %s still has not responded to an earlier request", at).
			WithHint("check its disk or server")
	}
	if err := checkNotPrivate(at); err != nil {
		return nil, err
	}
	s := &folderStore{path: at, label: at, timeout: timeout, files: map[*os.File]bool{}}
	var kind uint32
	err := s.do(ctx, func() (err error) {
		kind = fileSystemOf(at)
		s.root, err = os.OpenRoot(at)
		return err
	})
	if err != nil {
		return nil, err
	}
	s.remote = slices.Contains(remoteFileSystems, kind)
	s.smb = kind == unix.CIFS_SUPER_MAGIC || kind == unix.SMB2_SUPER_MAGIC
	return s, nil
}

// remoteFileSystems answer EIO also when their server fails or does not answer, as a soft mount of NFS does.
var remoteFileSystems = []uint32{
	unix.NFS_SUPER_MAGIC, unix.CIFS_SUPER_MAGIC, unix.SMB2_SUPER_MAGIC, unix.CEPH_SUPER_MAGIC, unix.V9FS_MAGIC,
	unix.FUSE_SUPER_MAGIC,
}

// fileSystemOf returns the magic number of a path's file system, or 0.
func fileSystemOf(path string) uint32 {
	var stat unix.Statfs_t
	if unix.Statfs(path, &stat) != nil {
		return 0
	}
	return uint32(stat.Type)
}

var privateMount = regexp.MustCompile(`/systemd-private-\S+ (\S+)`)

// checkNotPrivate refuses the temporary folders that systemd deletes when the service stops.
func checkNotPrivate(at string) error {
	mounts, _ := os.ReadFile("/proc/self/mountinfo")
	for _, m := range privateMount.FindAllSubmatch(mounts, -1) {
		if strings.HasPrefix(at+"/", string(m[1])+"/") {
			return api.Errorf(api.Invalid, "lunard has a private %s, which is deleted when lunard stops", m[1]).
				WithHint(sandboxHint)
		}
	}
	return nil
}

const sandboxHint = "lunard.service may write below /mnt, /media and /var/backups; ReadWritePaths= in a drop-in adds other folders"

// do runs call, whose system calls may block forever. If it gives up, the abandoned goroutine owns
// the descriptors: the folder stays locked until the late call has returned. After an error the
// caller must not read what call assigns.
func (s *folderStore) do(ctx context.Context, call func() error) error {
	if s.failed != nil {
		return s.failed
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	result := make(chan error, 1)
	go func() { result <- call() }()
	return s.await(ctx, result)
}

// await returns the result of a call, or abandons it.
func (s *folderStore) await(ctx context.Context, result <-chan error) error {
	if s.failed != nil {
		return s.failed
	}
	var reason error
	limit := time.After(s.timeout)
	for canceled := ctx.Done(); ; {
		select {
		case err := <-result:
			return s.explain(err)
		case <-canceled:
			canceled, limit, reason = nil, time.After(cancelGrace), context.Cause(ctx)
		case <-limit:
			s.failed = cmp.Or(reason, stalledError(s.label, s.timeout))
			hungFolders.Store(s.path, true)
			go func() {
				<-result
				s.release()
				hungFolders.Delete(s.path)
			}()
			return s.failed
		}
	}
}

// start runs call beside the caller, who must then call wait. It may use only files that are open already, or
// that it opens by itself. When wait returns, the call has ended, or the store is unusable.
func (s *folderStore) start(ctx context.Context, call func() error) (wait func() error) {
	if s.failed != nil {
		return func() error { return s.failed }
	}
	result := make(chan error, 1)
	s.started.Go(func() { result <- call() })
	return func() error { return s.await(ctx, result) }
}

func (s *folderStore) explain(err error) error {
	switch {
	case err == nil || errors.Is(err, io.EOF):
		return err
	case errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT):
		return fullError(s.label, err)
	case errors.Is(err, errFileInUse):
		return api.Errorf(api.Busy, "destination %s: %v", s.label, errFileInUse).
			WithHint("the next run resumes the backup")
	case s.share != nil:
		return s.explainShare(err)
	case errors.Is(err, unix.EROFS) || errors.Is(err, fs.ErrPermission):
		return api.Errorf(api.Refused, "destination %s: %v", s.path, err).WithHint(sandboxHint)
	case errors.Is(err, errFolderLocked):
		return api.Errorf(api.Busy, "another backup of this volume is writing to %s", s.label).
			WithHint("wait for it to finish: lunarctl backup list")
	}
	failure := api.Errorf(api.Unavailable, "destination %s: %v", s.path, err).
		WithHint("check that the folder exists and is mounted on this node")
	if errno, _ := errors.AsType[unix.Errno](err); slices.Contains(lossErrors, errno) && !s.remote {
		return failure
	}
	return accessError{failure}
}

// lossErrors are what a local file system answers for a file that is rotten or gone.
var lossErrors = []unix.Errno{unix.EIO, unix.EUCLEAN, unix.EBADMSG, unix.ENODATA, unix.EILSEQ, unix.ENOENT}

func (s *folderStore) release() {
	s.started.Wait()
	for f := range s.files {
		_ = f.Close()
	}
	if s.root != nil {
		_ = s.root.Close()
	}
	s.releaseShareLocks()
}

// Close implements Store.
func (s *folderStore) Close() {
	s.timeout = cancelGrace
	_ = s.do(context.Background(), func() error { s.release(); return nil })
	if s.share != nil {
		s.share.Close()
	}
}

// Sparse implements Store. An SMB server may allocate the holes of a file.
func (s *folderStore) Sparse() bool { return !s.smb }

// Encrypts implements Store.
func (s *folderStore) Encrypts(string) bool { return false }

// StoredName implements Store.
func (s *folderStore) StoredName(name string) string { return name }

func (s *folderStore) openFile(name string, flags int) (*os.File, error) {
	f, err := s.root.OpenFile(name, flags, 0o600)
	if err == nil {
		s.files[f] = true
	}
	return f, err
}

func (s *folderStore) closeFile(f *os.File) error {
	delete(s.files, f)
	return f.Close()
}

func (s *folderStore) syncFolder(name string) error {
	f, err := s.root.Open(name)
	if err != nil {
		return err
	}
	if err = f.Sync(); errors.Is(err, unix.EINVAL) { // some network file systems cannot
		err = nil
	}
	return errors.Join(err, f.Close())
}

// checkMounted fails if the path no longer leads to the folder that was opened.
func (s *folderStore) checkMounted() error {
	opened, err := s.root.Stat(".")
	if err != nil {
		return err
	}
	now, err := os.Stat(s.path)
	if err == nil && !os.SameFile(opened, now) {
		return errors.New("it was unmounted or replaced")
	}
	return err
}

// List implements Store.
func (s *folderStore) List(ctx context.Context) ([]Entry, error) {
	var all []Entry
	visit := func(at string, d fs.DirEntry, err error) error {
		if err != nil || at == "." {
			s.abandoned = nil
			return err
		}
		if d.IsDir() && isAbandonedTest(at) {
			s.abandoned = append(s.abandoned, at)
		}
		if ours, _ := path.Match(FolderPattern, at); d.IsDir() && !ours {
			return fs.SkipDir
		}
		info, err := d.Info()
		if err == nil && info.Mode().IsRegular() {
			all = append(all, entryOf(at, info.Size()))
		}
		return ignoreMissing(err)
	}
	if err := s.do(ctx, func() error { return errors.Join(s.checkMounted(), fs.WalkDir(s.root.FS(), ".", visit)) }); err != nil {
		return nil, err
	}
	return withStaged(all), nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// Claim implements Store. Where the file system has locks, it excludes a writer that reaches the
// folder by another path, or whose node has dropped out of the cluster.
func (s *folderStore) Claim(ctx context.Context, folder string) error {
	return s.do(ctx, func() error {
		if s.claimed == folder {
			return nil
		}
		s.removeAbandonedTests()
		if err := s.root.MkdirAll(folder, 0o700); err != nil {
			return err
		}
		lock, err := s.openLock(folder)
		if err != nil {
			return err
		}
		err = unix.Flock(int(lock.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if errors.Is(err, unix.EWOULDBLOCK) || s.smb && errors.Is(err, unix.EACCES) {
			return errFolderLocked
		}
		if err != nil && s.share != nil {
			return os.NewSyscallError("flock", err)
		}
		if s.isNFSShare() {
			s.share.HoldLock(lock)
		}
		if err := s.completeMoves(folder); err != nil {
			return err
		}
		if s.isNFSShare() {
			s.nfsLock = lock
		}
		s.claimed = folder
		return errors.Join(s.syncFolder("."), s.syncFolder(folder))
	})
}

// Delete implements Store.
func (s *folderStore) Delete(ctx context.Context, entries []Entry) error {
	for _, e := range entries {
		if err := s.do(ctx, func() error { return s.removeEntry(e) }); err != nil {
			return err
		}
	}
	if s.smb && len(entries) > 0 {
		s.awaitPendingDeletions(ctx, entries)
	}
	return nil
}

// The size of one read from a folder, and how much of what was read may stay in the page cache.
const (
	readSize  = 1 << 20
	maxCached = 16 << 20
)

// Open implements Store. It reads the medium, not what is cached of it.
func (s *folderStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	var f *os.File
	size := int64(readSize)
	err := s.do(ctx, func() (err error) {
		if f, err = s.openCurrent(name, version); err != nil {
			return err
		}
		if info, err := f.Stat(); err == nil {
			size = min(size, info.Size()+1) // never 0, or no read would see the end
		}
		dropCache(f)
		return nil
	})
	if err != nil {
		return nil, err
	}
	own := make([]byte, size) // an abandoned read must not reach the caller's buffer
	var left []byte
	var at int64
	read := func(p []byte) (int, error) {
		if len(left) == 0 {
			var n int
			if err := s.do(ctx, func() (err error) { n, err = readOnce(f, own, at); return err }); err != nil {
				return 0, err
			}
			left, at = own[:n], at+int64(n)
		}
		n := copy(p, left)
		left = left[n:]
		return n, nil
	}
	done := func() error { return s.do(ctx, func() error { dropCache(f); return s.closeFile(f) }) }
	return &storeReader{readFunc(read), done}, nil
}

// readOnce reads on from f's position at. It frees the cache behind it, which a large file would fill in vain.
func readOnce(f *os.File, p []byte, at int64) (int, error) {
	if at >= maxCached && at%maxCached < readSize {
		_ = unix.Fadvise(int(f.Fd()), 0, at, unix.FADV_DONTNEED)
	}
	return f.Read(p)
}

func dropCache(f *os.File) { _ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }

type readFunc func([]byte) (int, error)

// Read implements io.Reader.
func (f readFunc) Read(p []byte) (int, error) { return f(p) }

// storeReader is an open file of a Store.
type storeReader struct {
	io.Reader
	done func() error
}

// Close implements io.Closer.
func (r *storeReader) Close() error { return r.done() }
