package clusterfs

import (
	"bytes"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// openCopy creates the images from and to, and opens them.
func (b *testMount) openCopy(source, target []byte) (from, to int) {
	b.createImage("Volume1/from", source)
	b.createImage("Volume1/to", target)
	b.file("to", func(f *fakeFile) { f.commits = 0 })
	from, to = b.open("Volume1/from", unix.O_RDONLY), b.open("Volume1/to", unix.O_WRONLY)
	b.t.Cleanup(func() {
		b.closeFD(from)
		b.closeFD(to)
	})
	return from, to
}

func TestCopyFileRange(t *testing.T) {
	const size = 3*MaxIO + 1000
	for name, c := range map[string]struct {
		refusal         error
		fromOff, toOff  int64
		targetSize      int
		shared, commits int
	}{
		"to a new file":     {shared: 3 * MaxIO, commits: 3},
		"inside a file":     {fromOff: 4096, toOff: 8192, targetSize: 4 * MaxIO, shared: 2 * MaxIO, commits: 2},
		"unaligned":         {fromOff: 1, toOff: 2, targetSize: 100, commits: 4},
		"to another volume": {refusal: syscall.EXDEV, commits: 4},
		"of a thick image":  {refusal: syscall.EOPNOTSUPP, commits: 4},
	} {
		t.Run(name, func(t *testing.T) {
			withBothServers(t, func(t *testing.T, b *testMount) {
				source, want := pattern(size, 1), pattern(c.targetSize, 2)
				from, to := b.openCopy(source, want)
				b.file("to", func(f *fakeFile) { f.refusal = c.refusal })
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
					if !equal || f.shared != int64(c.shared) || f.commits != c.commits {
						t.Errorf("equal: %v, %d bytes shared, %d commits", equal, f.shared, f.commits)
					}
				})
			})
		})
	}
}

func TestFailedCopyReportsItsError(t *testing.T) {
	b := newTestMount(t, true)
	from, to := b.openCopy(pattern(MaxIO, 1), nil)
	b.file("to", func(f *fakeFile) { f.refusal = syscall.ENOSPC })
	_, err := unix.CopyFileRange(from, nil, to, nil, MaxIO, 0)
	b.wantErrno(syscall.ENOSPC, err)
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
