package clusterfs

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"lunar/internal/bars"
	"lunar/internal/eventually"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// testMount is a mounted tree. Tests use raw system calls, because os.File would poll the FUSE
// mount.
type testMount struct {
	t    *testing.T
	dir  string
	tree *fakeTree
	pool *fakePool
	ns   *Namespace

	onLane bool
	post   func(int, func()) error // of the last mount
}

// withBothServers runs a test once with fusedev and once with go-fuse's server.
func withBothServers(t *testing.T, test func(t *testing.T, b *testMount)) {
	t.Helper()
	for _, way := range []string{"lane", "go-fuse"} {
		t.Run(way, func(t *testing.T) { test(t, newTestMount(t, way == "lane")) })
	}
}

func newTestMount(t *testing.T, onLane bool) *testMount {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("mounting needs root")
	}
	b := &testMount{t: t, onLane: onLane, dir: filepath.Join(t.TempDir(), "cs"), tree: newFakeTree(), pool: &fakePool{}}
	b.ns = b.mount()
	return b
}

// shortBusyWait is how long the tests' mounts wait for a busy image.
const shortBusyWait = 250 * time.Millisecond

func (b *testMount) mount() *Namespace {
	b.t.Helper()
	o := Options{
		Mount: b.dir, Tree: b.tree, Lanes: b.tree.lanes, Post: fakeLanes(b.t, b.tree.lanes), Buffers: b.pool, waitLimit: shortBusyWait,
		LaneBuffers: func(int) Buffers { return b.pool },
	}
	b.post = o.Post
	if b.onLane {
		o.Watch = fakeWatch(b.t, o.Post)
	}
	ns, err := Mount(o)
	if errors.Is(err, ErrNoFUSE) {
		b.t.Skip(err)
	}
	b.must(err)
	b.t.Cleanup(b.close) // before its lanes end
	return ns
}

// close unmounts the last mount; it may be called again.
func (b *testMount) close() {
	ctx, cancel := context.WithTimeout(context.Background(), eventually.Limit)
	defer cancel()
	b.must(b.ns.Close(ctx))
	if n := b.pool.inUse(); n != 0 {
		b.t.Errorf("%d buffers are not back in the pool", n)
	}
}

func (b *testMount) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *testMount) wantErrno(want syscall.Errno, err error) {
	b.t.Helper()
	if !errors.Is(err, want) {
		b.t.Errorf("error %v, want %v", err, want)
	}
}

func (b *testMount) path(p string) string { return filepath.Join(b.dir, p) }

func (b *testMount) open(p string, flags int) int {
	b.t.Helper()
	fd, err := unix.Open(b.path(p), flags|unix.O_CLOEXEC, 0o644)
	b.must(err)
	return fd
}

func (b *testMount) closeFD(fd int) {
	b.t.Helper()
	b.must(unix.Close(fd))
}

// awaitCloses waits until the kernel has reported the close of every file.
func (b *testMount) awaitCloses() {
	b.t.Helper()
	eventually.True(b.t, "all files are closed", func() bool {
		b.tree.mu.Lock()
		defer b.tree.mu.Unlock()
		for _, f := range b.tree.images {
			if f.opens > 0 {
				return false
			}
		}
		return true
	})
}

// afterClose makes a change at once after the last close(2). A busy machine may report the close
// after shortBusyWait, so a change that has waited so long, and no other, may be refused.
func (b *testMount) afterClose(change func() error) {
	b.t.Helper()
	began := time.Now()
	err := change()
	if took := time.Since(began); errors.Is(err, unix.EBUSY) && took >= shortBusyWait {
		bars.Missed(b.t, "a close was not reported within %v", took)
		b.awaitCloses()
		err = change()
	}
	b.must(err)
}

// createImage creates an image that holds data.
func (b *testMount) createImage(p string, data []byte) {
	b.t.Helper()
	fd := b.open(p, unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY)
	defer b.closeFD(fd)
	n, err := unix.Pwrite(fd, data, 0)
	b.must(err)
	if n != len(data) {
		b.t.Fatalf("wrote %d of %d bytes", n, len(data))
	}
}

func (b *testMount) names(p string) (out []string) {
	b.t.Helper()
	fd := b.open(p, unix.O_RDONLY|unix.O_DIRECTORY)
	defer b.closeFD(fd)
	buf := make([]byte, 1<<16)
	for {
		n, err := unix.Getdents(fd, buf)
		b.must(err)
		if n == 0 {
			slices.Sort(out)
			return out
		}
		_, _, out = unix.ParseDirent(buf[:n], -1, out)
	}
}

func (b *testMount) size(p string) int64 {
	b.t.Helper()
	var st unix.Stat_t
	b.must(unix.Stat(b.path(p), &st))
	return st.Size
}

// file runs fn on an image of Volume1, under the tree's lock.
func (b *testMount) file(name string, fn func(f *fakeFile)) {
	b.tree.mu.Lock()
	defer b.tree.mu.Unlock()
	fn(b.tree.images[volumePath{"v1", name}])
}

func pattern(n int, seed byte) []byte {
	p := make([]byte, n)
	for i := range p {
		p[i] = byte(i/7)*31 + seed
	}
	return p
}

func TestTree(t *testing.T) { withBothServers(t, testTree) }

func testTree(t *testing.T, b *testMount) {
	if got := b.names(""); !slices.Equal(got, []string{"Volume1", "Volume2"}) {
		t.Errorf("volumes: %v", got)
	}
	b.must(b.tree.Create(t.Context(), "v1", "a/b/c.img"))
	b.must(b.tree.Create(t.Context(), "v1", "a.img"))
	b.must(b.tree.Create(t.Context(), "v1", "a/d.img"))
	for p, want := range map[string][]string{"Volume1": {"a", "a.img"}, "Volume1/a": {"b", "d.img"}, "Volume1/a/b": {"c.img"}, "Volume2": nil} {
		if got := b.names(p); !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", p, got, want)
		}
	}
	b.must(b.tree.Resize(t.Context(), "v1", "a/d.img", 8192))
	var st unix.Stat_t
	b.must(unix.Stat(b.path("Volume1/a/d.img"), &st))
	if st.Size != 8192 || st.Blocks != 16 || st.Mtim.Sec != 1_700_000_000 || st.Mode != unix.S_IFREG|0o600 || st.Uid != 0 {
		t.Errorf("%+v", st)
	}
	var space unix.Statfs_t
	b.must(unix.Statfs(b.path("Volume1"), &space))
	if int64(space.Blocks)*space.Bsize != 1<<30 || int64(space.Bfree)*space.Bsize != 1<<29 {
		t.Errorf("space: %+v", space)
	}
}

// Names and sizes change without the kernel's knowledge.
func TestChangesElsewhere(t *testing.T) { withBothServers(t, testChangesElsewhere) }

func testChangesElsewhere(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(4096, 1))
	b.must(b.tree.Resize(t.Context(), "v1", "x", 8192))
	if got := b.size("Volume1/x"); got != 8192 {
		t.Errorf("size %d after it grew elsewhere", got)
	}
	b.awaitCloses()
	b.must(b.tree.Rename(t.Context(), "v1", "x", "y", false))
	var st unix.Stat_t
	b.wantErrno(unix.ENOENT, unix.Stat(b.path("Volume1/x"), &st))
	if got := b.size("Volume1/y"); got != 8192 {
		t.Errorf("size %d under the new name", got)
	}
	b.must(b.tree.Delete(t.Context(), "v1", "y"))
	b.must(b.tree.Create(t.Context(), "v1", "y"))
	if got := b.size("Volume1/y"); got != 0 {
		t.Errorf("size %d of another file with the name", got)
	}
}

func TestReadAndWrite(t *testing.T) { withBothServers(t, testReadAndWrite) }

func testReadAndWrite(t *testing.T, b *testMount) {
	want := pattern(3<<20, 3)
	b.createImage("Volume1/x", want)
	for _, direct := range []int{0, unix.O_DIRECT} {
		fd := b.open("Volume1/x", unix.O_RDWR|direct)
		got, err := unix.Mmap(-1, 0, 4<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
		b.must(err)
		n, err := unix.Pread(fd, got, 0)
		b.must(err)
		if n != len(want) || !bytes.Equal(got[:n], want) {
			t.Fatalf("read %d bytes, equal: %v", n, bytes.Equal(got[:n], want))
		}
		for _, r := range []struct{ off, n int }{{1, 1}, {511, 2}, {4095, 1<<20 + 3}, {3<<20 - 5, 10}, {3 << 20, 512}} {
			n, err := unix.Pread(fd, got[:r.n], int64(r.off))
			b.must(err)
			end := min(len(want), r.off+r.n)
			if n != end-r.off || !bytes.Equal(got[:n], want[r.off:end]) {
				t.Errorf("%d bytes at %d: got %d", r.n, r.off, n)
			}
		}
		for _, r := range []struct{ off, n int }{{0, 1000}, {100, 512}, {4095, 2}, {len(want) - 7, 7}} {
			data := pattern(r.n, byte(direct>>8)+9)
			_, err = unix.Pwrite(fd, data, int64(r.off))
			b.must(err)
			copy(want[r.off:], data)
		}
		if n, err := unix.Pread(fd, got, 0); err != nil || !bytes.Equal(got[:n], want) {
			t.Errorf("after writes of no whole sectors: %d bytes, %v", n, err)
		}
		b.must(unix.Munmap(got))
		b.closeFD(fd)
	}
}

// Two handles share one open image.
func TestSharedByHandles(t *testing.T) { withBothServers(t, testSharedByHandles) }

func testSharedByHandles(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(8192, 1))
	one, two := b.open("Volume1/x", unix.O_RDWR), b.open("Volume1/x", unix.O_RDONLY)
	_, err := unix.Pwrite(one, pattern(512, 9), 512)
	b.must(err)
	got := make([]byte, 512)
	_, err = unix.Pread(two, got, 512)
	b.must(err)
	if !bytes.Equal(got, pattern(512, 9)) {
		t.Error("the other handle reads something else")
	}
	b.wantErrno(unix.EBUSY, unix.Unlink(b.path("Volume1/x")))
	b.wantErrno(unix.EBUSY, unix.Rename(b.path("Volume1/x"), b.path("Volume1/y")))
	b.must(unix.Ftruncate(one, 4096)) // nobody but this node has it open
	if got := b.size("Volume1/x"); got != 4096 {
		t.Errorf("size %d", got)
	}
	elsewhere, err := b.tree.Open(t.Context(), "v1", "x")
	b.must(err)
	b.wantErrno(unix.EBUSY, unix.Ftruncate(one, 512))
	b.must(elsewhere.Close(t.Context()))
	if n, err := unix.Pread(two, got, 512); err != nil || !bytes.Equal(got[:n], pattern(512, 9)) {
		t.Errorf("after a refused truncate: %v", err)
	}
	b.closeFD(one)
	b.closeFD(two)
	b.afterClose(func() error { return unix.Unlink(b.path("Volume1/x")) })
}

func TestSizes(t *testing.T) { withBothServers(t, testSizes) }

func testSizes(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", nil)
	if got := b.size("Volume1/x"); got != 0 {
		t.Errorf("a new file has %d bytes", got)
	}
	b.must(unix.Truncate(b.path("Volume1/x"), 1<<20))
	b.must(unix.Truncate(b.path("Volume1/x"), 1000))
	if got := b.size("Volume1/x"); got != 1000 {
		t.Errorf("%d bytes, not 1000", got)
	}
	fd := b.open("Volume1/x", unix.O_RDWR)
	defer b.closeFD(fd)
	_, err := unix.Pwrite(fd, pattern(4096, 1), 4<<20) // beyond the end
	b.must(err)
	if got := b.size("Volume1/x"); got != 4<<20+4096 {
		t.Errorf("%d bytes after a write beyond the end", got)
	}
	var all sync.WaitGroup // in any order
	for i := range 32 {
		all.Go(func() {
			if _, err := unix.Pwrite(fd, pattern(4096, byte(i)), 8<<20+int64(i)*4096); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	got := make([]byte, 32*4096)
	_, err = unix.Pread(fd, got, 8<<20)
	b.must(err)
	for i := range 32 {
		if !bytes.Equal(got[i*4096:][:4096], pattern(4096, byte(i))) {
			t.Errorf("write %d is lost", i)
		}
	}
	other := b.open("Volume1/x", unix.O_WRONLY|unix.O_TRUNC)
	b.closeFD(other)
	if got := b.size("Volume1/x"); got != 0 {
		t.Errorf("%d bytes after O_TRUNC", got)
	}
}

func TestHoles(t *testing.T) { withBothServers(t, testHoles) }

func testHoles(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(64<<10, 1))
	fd := b.open("Volume1/x", unix.O_RDWR)
	defer b.closeFD(fd)
	b.must(unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 16<<10, 8<<10))
	for _, c := range []struct {
		whence    int
		off, want int64
	}{{unix.SEEK_HOLE, 0, 16 << 10}, {unix.SEEK_DATA, 16 << 10, 24 << 10}, {unix.SEEK_HOLE, 30 << 10, 64 << 10}} {
		if got, err := unix.Seek(fd, c.off, c.whence); err != nil || got != c.want {
			t.Errorf("whence %d from %d: %d, %v, want %d", c.whence, c.off, got, err, c.want)
		}
	}
	_, err := unix.Seek(fd, 64<<10, unix.SEEK_DATA)
	b.wantErrno(unix.ENXIO, err)
	b.wantErrno(unix.EOPNOTSUPP, unix.Fallocate(fd, 0, 0, 1<<20))
	want := pattern(64<<10, 1)
	clear(want[16<<10 : 24<<10])
	for _, r := range []struct{ off, n int }{{1, 100}, {500, 20}, {1000, 5000}, {8192, 700}, {10_000, 1024 - 10_000%512}, {64<<10 - 3, 100}} {
		b.must(unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(r.off), int64(r.n)))
		clear(want[r.off:min(r.off+r.n, len(want))])
		got := make([]byte, 65<<10)
		if n, err := unix.Pread(fd, got, 0); err != nil || !bytes.Equal(got[:n], want) {
			t.Errorf("after a hole of %d bytes at %d: %d bytes, %v", r.n, r.off, n, err)
		}
	}
}

// Programs seek several times for each extent, and to wake a lane takes longer than all the rest of a seek.
func TestSeekVisitsALaneOnlyAtTheEnd(t *testing.T) {
	b := newTestMount(t, true)
	b.createImage("Volume1/x", append(make([]byte, 8192), pattern(5000, 1)...))
	fd := b.open("Volume1/x", unix.O_RDONLY)
	defer b.closeFD(fd)
	for _, c := range []struct {
		whence, settles int
		off, want       int64
	}{{unix.SEEK_DATA, 0, 0, 8192}, {unix.SEEK_HOLE, 0, 100, 100}, {unix.SEEK_HOLE, 1, 8192, 13192}} {
		b.file("x", func(f *fakeFile) { f.settles = 0 })
		got, err := unix.Seek(fd, c.off, c.whence)
		b.file("x", func(f *fakeFile) {
			if err != nil || got != c.want || f.settles != c.settles {
				t.Errorf("%+v: %d, %v, after %d visits", c, got, err, f.settles)
			}
		})
	}
	_, err := unix.Seek(fd, 13192, unix.SEEK_HOLE)
	b.wantErrno(unix.ENXIO, err)
}

// A text file grows line by line, as from a shell, and is copied.
func TestOddSizes(t *testing.T) { withBothServers(t, testOddSizes) }

func testOddSizes(t *testing.T, b *testMount) {
	var want []byte
	b.createImage("Volume1/notes", nil)
	for i := range 100 {
		fd := b.open("Volume1/notes", unix.O_WRONLY|unix.O_APPEND)
		line := bytes.Repeat([]byte{byte('a' + i%26)}, i)
		_, err := unix.Write(fd, append(line, '\n'))
		b.must(err)
		want = append(append(want, line...), '\n')
		b.closeFD(fd)
	}
	b.createImage("Volume2/copy", want)
	for _, p := range []string{"Volume1/notes", "Volume2/copy"} {
		fd := b.open(p, unix.O_RDONLY)
		got := make([]byte, 1<<20)
		if n, err := unix.Read(fd, got); err != nil || !bytes.Equal(got[:n], want) {
			t.Errorf("%s: %d bytes, not %d: %v", p, n, len(want), err)
		}
		if n, err := unix.Read(fd, got); n != 0 || err != nil {
			t.Errorf("%s: %d bytes at the end, %v", p, n, err)
		}
		b.closeFD(fd)
	}
}

func TestRename(t *testing.T) { withBothServers(t, testRename) }

func testRename(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(512, 1))
	b.createImage("Volume1/y", nil)
	b.must(b.tree.Create(t.Context(), "v1", "d/z"))
	b.wantErrno(unix.EEXIST, unix.Renameat2(-1, b.path("Volume1/x"), -1, b.path("Volume1/y"), unix.RENAME_NOREPLACE))
	b.wantErrno(unix.EXDEV, unix.Rename(b.path("Volume1/x"), b.path("Volume2/x")))
	b.wantErrno(unix.EINVAL, unix.Renameat2(-1, b.path("Volume1/x"), -1, b.path("Volume1/y"), unix.RENAME_EXCHANGE))
	b.afterClose(func() error { return unix.Rename(b.path("Volume1/x"), b.path("Volume1/y")) })
	b.must(unix.Rename(b.path("Volume1/y"), b.path("Volume1/x")))
	b.must(unix.Rename(b.path("Volume1/x"), b.path("Volume1/d/x")))
	if got := b.names("Volume1/d"); !slices.Equal(got, []string{"x", "z"}) {
		t.Error(got)
	}
	if got := b.size("Volume1/d/x"); got != 512 {
		t.Errorf("size %d", got)
	}
}

// TestNotClaimed covers the manual's list of unsupported calls.
func TestNotClaimed(t *testing.T) { withBothServers(t, testNotClaimed) }

func testNotClaimed(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", nil)
	x, y := b.path("Volume1/x"), b.path("Volume1/y")
	for name, c := range map[string]struct {
		want syscall.Errno
		err  error
	}{
		"link":               {unix.EOPNOTSUPP, unix.Link(x, y)},
		"mknod":              {unix.EOPNOTSUPP, unix.Mknod(y, unix.S_IFCHR|0o600, 0)},
		"mkdir outside":      {unix.EPERM, unix.Mkdir(b.path("y"), 0o700)},
		"symlink outside":    {unix.EPERM, unix.Symlink("x", b.path("y"))},
		"rmdir a volume":     {unix.EPERM, unix.Rmdir(b.path("Volume2"))},
		"rename a volume":    {unix.EPERM, unix.Rename(b.path("Volume2"), b.path("y"))},
		"chmod the root":     {unix.EOPNOTSUPP, unix.Chmod(b.dir, 0o700)},
		"a system attribute": {unix.EOPNOTSUPP, unix.Setxattr(x, "trusted.a", []byte("b"), 0)},
		"long name":          {unix.ENAMETOOLONG, unix.Truncate(b.path("Volume1/"+string(bytes.Repeat([]byte("n"), 256))), 0)},
	} {
		if !errors.Is(c.err, c.want) {
			t.Errorf("%s: %v, want %v", name, c.err, c.want)
		}
	}
	for _, at := range []string{"x", "Volume9/x"} {
		if fd, err := unix.Open(b.path(at), unix.O_CREAT|unix.O_WRONLY, 0o600); err == nil {
			t.Errorf("made %s outside the volumes", at)
			b.closeFD(fd)
		}
	}
	if got := b.names("Volume1"); !slices.Equal(got, []string{"x"}) {
		t.Error(got)
	}
}

// TestDurable counts the flushes: of fsync, of O_DSYNC and of RWF_DSYNC.
func TestDurable(t *testing.T) { withBothServers(t, testDurable) }

func testDurable(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(4096, 1))
	flushes := func() int {
		b.tree.mu.Lock()
		defer b.tree.mu.Unlock()
		return b.tree.images[volumePath{"v1", "x"}].flushes
	}
	for name, write := range map[string]func(fd int) error{
		"fsync":     unix.Fsync,
		"fdatasync": unix.Fdatasync,
		"RWF_DSYNC": func(fd int) error {
			_, err := unix.Pwritev2(fd, [][]byte{pattern(512, 2)}, 0, unix.RWF_DSYNC)
			return err
		},
	} {
		fd := b.open("Volume1/x", unix.O_RDWR)
		before := flushes()
		b.must(write(fd))
		if got := flushes() - before; got != 1 {
			t.Errorf("%s: %d flushes", name, got)
		}
		b.closeFD(fd)
	}
	for _, flags := range []int{0, unix.O_DSYNC, unix.O_SYNC} {
		fd := b.open("Volume1/x", unix.O_RDWR|flags)
		before := flushes()
		_, err := unix.Pwrite(fd, pattern(512, 2), 0)
		b.must(err)
		if got, want := flushes()-before, min(1, flags); got != want {
			t.Errorf("open flags %#x: %d flushes, want %d", flags, got, want)
		}
		b.closeFD(fd)
	}
}

func TestErrors(t *testing.T) { withBothServers(t, testErrors) }

func testErrors(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(4096, 1))
	fd := b.open("Volume1/x", unix.O_RDWR)
	defer b.closeFD(fd)
	b.tree.mu.Lock()
	file := b.tree.images[volumePath{"v1", "x"}]
	b.tree.mu.Unlock()
	for err, want := range map[error]syscall.Errno{errors.New("medium"): unix.EIO, unix.ENOSPC: unix.ENOSPC, unix.ETIMEDOUT: unix.ETIMEDOUT} {
		b.tree.mu.Lock()
		file.fail = err
		b.tree.mu.Unlock()
		_, got := unix.Pread(fd, make([]byte, 512), 0)
		b.wantErrno(want, got)
		_, got = unix.Pwrite(fd, make([]byte, 512), 0)
		b.wantErrno(want, got)
		b.wantErrno(want, unix.Fsync(fd))
	}
	b.tree.mu.Lock()
	b.tree.gone["v1"] = unix.ENXIO
	b.tree.mu.Unlock()
	_, err := unix.Open(b.path("Volume1/x"), unix.O_RDONLY, 0)
	b.wantErrno(unix.ENXIO, err)
	if got := b.names(""); len(got) != 2 {
		t.Errorf("a volume that does not answer is not listed: %v", got)
	}
}

// A lost image has no size, which must not read as the end of the file.
func TestGone(t *testing.T) { withBothServers(t, testGone) }

func testGone(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", nil)
	fd := b.open("Volume1/x", unix.O_RDONLY)
	defer b.closeFD(fd)
	n, err := unix.Pread(fd, make([]byte, 512), 0)
	b.must(err)
	if n != 0 {
		t.Errorf("read %d bytes of an empty image", n)
	}
	b.tree.mu.Lock()
	b.tree.images[volumePath{"v1", "x"}].fail = errors.New("gone")
	b.tree.mu.Unlock()
	_, err = unix.Pread(fd, make([]byte, 512), 0)
	b.wantErrno(unix.EIO, err)
}

// An I/O waits for a buffer.
func TestPoolExhausted(t *testing.T) { withBothServers(t, testPoolExhausted) }

func testPoolExhausted(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(4096, 1))
	fd := b.open("Volume1/x", unix.O_RDWR)
	defer b.closeFD(fd)
	b.pool.mu.Lock()
	b.pool.limit = 1
	b.pool.mu.Unlock()
	held := b.pool.Get(1)
	result := make(chan error, 1)
	go func() {
		_, err := unix.Pread(fd, make([]byte, 512), 0)
		result <- err
	}()
	select {
	case err := <-result:
		t.Errorf("read without a buffer: %v", err)
	case <-time.After(50 * time.Millisecond):
	}
	b.pool.Put(held)
	b.must(<-result)
}

// TestReplacesStaleMount mounts over a leftover mount with open files, as after a kill.
func TestReplacesStaleMount(t *testing.T) { withBothServers(t, testReplacesStaleMount) }

func testReplacesStaleMount(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(4096, 1))
	fd := b.open("Volume1/x", unix.O_RDWR)
	defer func() { _ = unix.Close(fd) }() // its connection is gone
	old := b.ns
	b.ns = b.mount()
	_, err := unix.Pread(fd, make([]byte, 512), 0)
	b.wantErrno(unix.ENOTCONN, err)
	if got := b.size("Volume1/x"); got != 4096 {
		t.Errorf("size %d", got)
	}
	select {
	case <-old.served:
	case <-time.After(eventually.Limit):
		t.Fatal("the old mount is still served")
	}
	b.must(old.images.closeAll(t.Context()))
}

// TestCloseWithOpenFiles unmounts while a program has a file open.
func TestCloseWithOpenFiles(t *testing.T) { withBothServers(t, testCloseWithOpenFiles) }

func testCloseWithOpenFiles(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(4096, 1))
	fd := b.open("Volume1/x", unix.O_RDWR)
	defer func() { _ = unix.Close(fd) }() // its connection is gone
	b.must(b.ns.Close(t.Context()))
	_, err := unix.Pread(fd, make([]byte, 512), 0)
	b.wantErrno(unix.ENOTCONN, err)
	b.tree.mu.Lock()
	opens := b.tree.images[volumePath{"v1", "x"}].opens
	b.tree.mu.Unlock()
	if opens != 0 {
		t.Errorf("the image is still open %d times", opens)
	}
	if there, err := mountedAt(b.dir); err != nil || there {
		t.Errorf("still mounted: %v, %v", there, err)
	}
}

func TestParseMount(t *testing.T) {
	for line, want := range map[string][2]string{
		`36 35 0:50 / /Cluster\040Storage rw,nosuid shared:5 - fuse.lunar lunar rw`: {"/Cluster Storage", "fuse.lunar"},
		`36 35 98:0 /mnt1 /mnt2 rw - ext3 /dev/root rw`:                             {"/mnt2", "ext3"},
		"": {}, "1 2 3 - x": {}, "1 2 3 4 5 6 -": {},
	} {
		where, kind, _ := parseMount(line)
		if where != want[0] || kind != want[1] {
			t.Errorf("%q: %q, %q", line, where, kind)
		}
	}
}
