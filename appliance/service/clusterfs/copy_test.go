package clusterfs

import (
	"bytes"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// openCopy creates the images from and to, and opens them.
func (b *testMount) openCopy(source, target []byte, targetFlags int) (from, to int) {
	b.createImage("Volume1/from", source)
	b.createImage("Volume1/to", target)
	b.file("to", func(f *fakeFile) { f.commits, f.flushes = 0, 0 })
	from, to = b.open("Volume1/from", unix.O_RDONLY), b.open("Volume1/to", unix.O_WRONLY|targetFlags)
	b.t.Cleanup(func() {
		b.closeFD(from)
		b.closeFD(to)
	})
	return from, to
}

func TestCopyFileRange(t *testing.T) {
	const size = 3*MaxIO + 1000
	for name, c := range map[string]struct {
		fromOff, toOff    int64
		targetSize, flags int
		commits, flushes  int
	}{
		"to a new file":    {commits: 4},
		"inside a file":    {fromOff: 4096, toOff: 8192, targetSize: 4 * MaxIO, commits: 1}, // for the last bytes
		"unaligned":        {fromOff: 1, toOff: 2, targetSize: 100, commits: 4},
		"unaligned source": {fromOff: 488, toOff: 488, targetSize: 4 * MaxIO, commits: 2},
		"O_DSYNC":          {targetSize: 4 * MaxIO, flags: unix.O_DSYNC, commits: 1, flushes: 4},
		"O_SYNC":           {targetSize: 4 * MaxIO, flags: unix.O_SYNC, commits: 1, flushes: 4},
	} {
		t.Run(name, func(t *testing.T) {
			withBothServers(t, func(t *testing.T, b *testMount) {
				source, want := pattern(size, 1), pattern(c.targetSize, 2)
				from, to := b.openCopy(source, want, c.flags)
				want = append(want, make([]byte, max(0, int(c.toOff-c.fromOff)+size-len(want)))...)
				copy(want[c.toOff:], source[c.fromOff:])
				for fromOff, toOff, n := c.fromOff, c.toOff, 1; n > 0; {
					var err error
					n, err = unix.CopyFileRange(from, &fromOff, to, &toOff, 1<<40, 0)
					b.must(err)
					if got := b.size("Volume1/to"); got != max(toOff, int64(c.targetSize)) {
						t.Fatalf("the target has %d bytes after a copy up to %d", got, toOff)
					}
				}
				b.file("to", func(f *fakeFile) {
					equal := bytes.Equal(f.data, want)
					if !equal || f.commits != c.commits || f.flushes != c.flushes {
						t.Errorf("equal: %v, %d commits, %d flushes", equal, f.commits, f.flushes)
					}
				})
			})
		})
	}
}

func TestFailedCopyLeavesAPrefix(t *testing.T) {
	for name, want := range map[string]syscall.Errno{"from": syscall.EIO, "to": syscall.ENOSPC} {
		t.Run(name, func(t *testing.T) {
			b, source := newTestMount(t, true), pattern(3*MaxIO, 1)
			from, to := b.openCopy(source, nil, 0)
			_, err := unix.CopyFileRange(from, nil, to, nil, len(source), 0)
			b.must(err)
			b.file(name, func(f *fakeFile) { f.fail = want })
			_, err = unix.CopyFileRange(from, nil, to, nil, len(source), 0)
			b.wantErrno(want, err)
			b.file("to", func(f *fakeFile) {
				if !bytes.Equal(f.data, source[:MaxIO]) {
					t.Errorf("the target's %d bytes are not the first step", len(f.data))
				}
			})
		})
	}
}

// cp writes st_blksize bytes at a time, if that is more than its own minimum.
func TestFilesAskForLargeWrites(t *testing.T) {
	b := newTestMount(t, true)
	b.createImage("Volume1/x", nil)
	var st unix.Stat_t
	b.must(unix.Stat(b.path("Volume1/x"), &st))
	if st.Blksize != MaxIO {
		t.Errorf("st_blksize is %d", st.Blksize)
	}
}
