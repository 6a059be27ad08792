package clusterfs

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func (b *testMount) stat(p string) (st unix.Stat_t) {
	b.t.Helper()
	b.must(unix.Lstat(b.path(p), &st))
	return st
}

// TestFolders makes, fills, renames and removes folders.
func TestFolders(t *testing.T) { withBothServers(t, testFolders) }

func testFolders(t *testing.T, b *testMount) {
	b.must(unix.Mkdir(b.path("Volume1/d"), 0o751))
	b.must(unix.Mkdir(b.path("Volume1/d/e"), 0o700))
	if st := b.stat("Volume1/d"); st.Mode != unix.S_IFDIR|0o751 {
		t.Errorf("mode %o", st.Mode)
	}
	b.wantErrno(unix.EEXIST, unix.Mkdir(b.path("Volume1/d"), 0o700))
	b.wantErrno(unix.ENOTEMPTY, unix.Rmdir(b.path("Volume1/d")))
	b.createImage("Volume1/d/e/x", pattern(512, 1))
	fd := b.open("Volume1/d/e/x", unix.O_RDONLY)
	b.wantErrno(unix.EBUSY, unix.Rename(b.path("Volume1/d"), b.path("Volume1/f")))
	b.closeFD(fd)
	at, err := unix.Open(b.path("Volume1/d/e"), unix.O_PATH|unix.O_CLOEXEC, 0)
	b.must(err)
	defer b.closeFD(at)
	b.afterClose(func() error { return unix.Rename(b.path("Volume1/d"), b.path("Volume1/f")) })
	if got := b.size("Volume1/f/e/x"); got != 512 {
		t.Errorf("size %d under the new name", got)
	}
	var st unix.Stat_t
	b.must(unix.Fstatat(at, "x", &st, 0)) // a descriptor of the folder stays valid
	b.must(b.tree.Rename(t.Context(), "v1", "f", "g", false))
	b.wantErrno(unix.ENOENT, unix.Stat(b.path("Volume1/f"), &st))
	if got := b.size("Volume1/g/e/x"); got != 512 {
		t.Errorf("size %d after a rename elsewhere", got)
	}
	b.must(unix.Fstatat(at, "x", &st, 0))
	b.must(unix.Unlink(b.path("Volume1/g/e/x")))
	b.must(unix.Rmdir(b.path("Volume1/g/e")))
	if got := b.names("Volume1/g"); len(got) != 0 {
		t.Error(got)
	}
}

// A rewound folder lists the files created since it was opened.
func TestRewind(t *testing.T) { withBothServers(t, testRewind) }

func testRewind(t *testing.T, b *testMount) {
	dir := b.open("Volume1", unix.O_RDONLY|unix.O_DIRECTORY)
	defer b.closeFD(dir)
	read := func() (names []string) {
		_, err := unix.Seek(dir, 0, 0)
		b.must(err)
		buf := make([]byte, 4096)
		dots := 0
		for n := 1; n > 0; {
			n, err = unix.ReadDirent(dir, buf)
			b.must(err)
			dots += bytes.Count(buf[:n], []byte("\x04.\x00"))
			_, _, names = unix.ParseDirent(buf[:n], -1, names)
		}
		if dots != 1 {
			t.Errorf("%d entries are the folder's own", dots)
		}
		return names
	}
	if got := read(); len(got) > 0 {
		t.Errorf("of nothing: %q", got)
	}
	b.createImage("Volume1/first", nil)
	if got := read(); !slices.Equal(got, []string{"first"}) {
		t.Errorf("%q", got)
	}
	b.createImage("Volume1/second", nil)
	if got := read(); !slices.Equal(got, []string{"first", "second"}) {
		t.Errorf("after one more was made: %q", got)
	}
}

func TestLinks(t *testing.T) { withBothServers(t, testLinks) }

func testLinks(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(512, 1))
	b.must(unix.Symlink("x", b.path("Volume1/l")))
	buf := make([]byte, 100)
	if n, err := unix.Readlink(b.path("Volume1/l"), buf); err != nil || string(buf[:n]) != "x" {
		t.Errorf("%q %v", buf[:max(0, n)], err)
	}
	if got := b.size("Volume1/l"); got != 512 {
		t.Errorf("%d bytes behind the link", got)
	}
	if got := b.names("Volume1"); !slices.Equal(got, []string{"l", "x"}) {
		t.Error(got)
	}
	b.must(unix.Unlink(b.path("Volume1/l")))
	b.size("Volume1/x")
}

// The modes apply to another user.
func TestPermissions(t *testing.T) { withBothServers(t, testPermissions) }

func testPermissions(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", pattern(512, 1)) // 0644, less the umask
	b.must(unix.Chmod(b.path("Volume1/x"), 0o640))
	b.must(unix.Mkdir(b.path("Volume1/d"), 0o700))
	b.must(unix.Chown(b.path("Volume1/d"), 1234, 2345))
	as := func(uid uint32, script string) string {
		cmd := exec.Command("/bin/sh", "-c", script)
		cmd.Dir = "/"
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: 2345}}
		out, err := cmd.CombinedOutput()
		if err != nil {
			return err.Error() + ": " + string(out)
		}
		return strings.TrimSpace(string(out))
	}
	open := func(uid uint32) string {
		return as(uid, "exec 3<"+b.path("Volume1/x")+" && umask 027 && mkdir "+b.path("Volume1/d/e")+" && : >"+b.path("Volume1/d/y"))
	}
	for p := b.dir; p != "/" && p != "."; p = p[:max(1, strings.LastIndex(p, "/"))] { // parents
		_ = unix.Chmod(p, 0o755)
	}
	if out := open(1234); !strings.Contains(out, "Permission denied") {
		t.Errorf("a stranger reads: %q", out)
	}
	b.must(unix.Chmod(b.path("Volume1/x"), 0o644))
	if out := open(99); !strings.Contains(out, "Permission denied") {
		t.Errorf("a stranger makes a folder: %q", out)
	}
	if out := open(1234); out != "" {
		t.Errorf("the owner: %q", out)
	}
	for p, mode := range map[string]uint32{"Volume1/d/e": unix.S_IFDIR | 0o750, "Volume1/d/y": unix.S_IFREG | 0o640} {
		if st := b.stat(p); st.Mode != mode || st.Uid != 1234 || st.Gid != 2345 {
			t.Errorf("%s: %o of %d:%d", p, st.Mode, st.Uid, st.Gid)
		}
	}
}

// TestKinds covers the file types that the kernel implements, and a mode without permissions.
func TestKinds(t *testing.T) { withBothServers(t, testKinds) }

func testKinds(t *testing.T, b *testMount) {
	for name, mode := range map[string]uint32{"pipe": unix.S_IFIFO | 0o600, "socket": unix.S_IFSOCK | 0o600, "file": unix.S_IFREG} {
		b.must(unix.Mknod(b.path("Volume1/"+name), mode, 0))
		if st := b.stat("Volume1/" + name); st.Mode != mode {
			t.Errorf("%s: %o", name, st.Mode)
		}
	}
	fd := b.open("Volume1/pipe", unix.O_RDWR)
	defer b.closeFD(fd)
	buf := make([]byte, 10)
	if _, err := unix.Write(fd, []byte("abc")); err != nil {
		t.Error(err)
	}
	if n, err := unix.Read(fd, buf); err != nil || string(buf[:n]) != "abc" {
		t.Errorf("%q %v", buf[:max(0, n)], err)
	}
}

// TestTimes sets both times, then one, then one to the current time.
func TestTimes(t *testing.T) { withBothServers(t, testTimes) }

func testTimes(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", nil)
	set := func(a, m unix.Timespec) {
		t.Helper()
		b.must(unix.UtimesNanoAt(unix.AT_FDCWD, b.path("Volume1/x"), []unix.Timespec{a, m}, 0))
	}
	set(unix.Timespec{Sec: 5, Nsec: 6}, unix.Timespec{Sec: -7, Nsec: 8})
	if st := b.stat("Volume1/x"); st.Atim != (unix.Timespec{Sec: 5, Nsec: 6}) || st.Mtim != (unix.Timespec{Sec: -7, Nsec: 8}) {
		t.Errorf("%+v", st)
	}
	set(unix.Timespec{Nsec: unix.UTIME_OMIT}, unix.Timespec{Nsec: unix.UTIME_NOW})
	if st := b.stat("Volume1/x"); st.Atim.Sec != 5 || st.Mtim.Sec < 1_700_000_000 {
		t.Errorf("%+v", st)
	}
}

func TestAttributes(t *testing.T) { withBothServers(t, testAttributes) }

func testAttributes(t *testing.T, b *testMount) {
	b.createImage("Volume1/x", nil)
	x := b.path("Volume1/x")
	b.wantErrno(unix.ENODATA, unix.Setxattr(x, "user.a", []byte("1"), unix.XATTR_REPLACE))
	b.must(unix.Setxattr(x, "user.a", []byte("12"), unix.XATTR_CREATE))
	b.wantErrno(unix.EEXIST, unix.Setxattr(x, "user.a", []byte("1"), unix.XATTR_CREATE))
	b.must(unix.Setxattr(x, "user.empty", nil, 0))
	buf := make([]byte, 100)
	if n, err := unix.Getxattr(x, "user.a", buf); err != nil || string(buf[:n]) != "12" {
		t.Errorf("%d %v", n, err)
	}
	if n, err := unix.Getxattr(x, "user.a", nil); err != nil || n != 2 {
		t.Errorf("%d %v", n, err)
	}
	_, err := unix.Getxattr(x, "user.a", buf[:1])
	b.wantErrno(unix.ERANGE, err)
	_, err = unix.Getxattr(x, "user.b", buf)
	b.wantErrno(unix.ENODATA, err)
	if n, err := unix.Listxattr(x, buf); err != nil || string(buf[:n]) != "user.a\x00user.empty\x00" {
		t.Errorf("%q %v", buf[:max(0, n)], err)
	}
	b.must(unix.Removexattr(x, "user.a"))
	b.wantErrno(unix.ENODATA, unix.Removexattr(x, "user.a"))
}

// The kernel must refuse to export a file handle that it could not open later.
func TestNoFileHandles(t *testing.T) { withBothServers(t, testNoFileHandles) }

func testNoFileHandles(t *testing.T, b *testMount) {
	var name unix.Utsname
	b.must(unix.Uname(&name))
	var major, minor int
	if _, err := fmt.Sscanf(unix.ByteSliceToString(name.Release[:]), "%d.%d", &major, &minor); err != nil || major < 6 || major == 6 && minor < 9 {
		t.Skip("this kernel is older than 6.9, where a file system can say so")
	}
	b.createImage("Volume1/file", nil)
	_, _, err := unix.NameToHandleAt(unix.AT_FDCWD, filepath.Join(b.dir, "Volume1/file"), 0)
	if !errors.Is(err, unix.EOPNOTSUPP) {
		t.Error(err)
	}
}
