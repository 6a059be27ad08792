package clusterfs

import (
	"bytes"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// otherNode mounts the same tree again.
func (b *testMount) otherNode() *testMount {
	other := *b
	other.dir, other.pool = filepath.Join(b.t.TempDir(), "cs"), &fakePool{}
	other.ns = other.mount()
	return &other
}

func TestAppendsOfTwoNodes(t *testing.T) { withBothServers(t, testAppendsOfTwoNodes) }

func testAppendsOfTwoNodes(t *testing.T, b *testMount) {
	b.createImage("Volume1/log", nil)
	other := b.otherNode()
	fds := []int{b.open("Volume1/log", unix.O_RDWR|unix.O_APPEND), other.open("Volume1/log", unix.O_WRONLY|unix.O_APPEND)}
	defer b.closeFD(fds[0])
	defer b.closeFD(fds[1])
	b.must(unix.Flock(fds[0], unix.LOCK_EX)) // advisory, so it delays no append
	direct := b.open("Volume1/log", unix.O_WRONLY|unix.O_APPEND|unix.O_DIRECT)
	defer b.closeFD(direct)
	var want []byte
	for i := range 8 {
		record := bytes.Repeat([]byte{byte('a' + i)}, []int{sector, 15}[i/4]) // whole sectors suit the fast path
		_, err := unix.Write(fds[i%2], record)
		b.must(err)
		want = append(want, record...)
	}
	_, err := unix.Write(direct, make([]byte, sector))
	b.wantErrno(unix.EBUSY, err)
	got := make([]byte, 8*sector)
	if n, err := unix.Pread(fds[0], got, 0); err != nil || !bytes.Equal(got[:n], want) {
		t.Errorf("%d bytes, want %d: %v", n, len(want), err)
	}
	b.locksOf(volumePath{"v1", "log"}).waitCount(t, 1)
}

func TestAppendOrder(t *testing.T) {
	type step struct{ kernelOff, size, want int64 } // of a part of 10 bytes
	for name, steps := range map[string][]step{
		"in order":                  {{0, 0, 0}, {10, 10, 10}},
		"overtaken":                 {{10, 0, 10}, {30, 20, 30}, {0, 40, 0}, {20, 40, 20}, {40, 40, 40}},
		"reversed":                  {{25, 5, 25}, {15, 35, 15}, {5, 35, 5}, {35, 50, 50}},
		"another node appends":      {{0, 0, 0}, {10, 25, 25}, {20, 35, 35}},
		"another node truncates":    {{50, 50, 50}, {60, 0, 0}, {70, 10, 10}},
		"a filled gap is forgotten": {{10, 0, 10}, {0, 20, 0}, {0, 30, 30}},
		"a truncation ends a gap":   {{50, 0, 50}, {0, 20, 20}, {10, 70, 70}},
	} {
		var order appendOrder
		for i, s := range steps {
			if got := order.place(appendPart{s.kernelOff, s.kernelOff + 10, time.Now()}, s.size); got != s.want {
				t.Errorf("%s, part %d: at %d, want %d", name, i, got, s.want)
			}
		}
	}
}

func TestModificationTime(t *testing.T) { withBothServers(t, testModificationTime) }

func testModificationTime(t *testing.T, b *testMount) {
	const name = "Volume1/x"
	b.createImage(name, make([]byte, 4096))
	setOld := func() { b.must(unix.Utimes(b.path(name), []unix.Timeval{{Sec: 1}, {Sec: 1}})) }
	expect := func(when string, changed bool) {
		t.Helper()
		var st unix.Stat_t
		b.must(unix.Stat(b.path(name), &st))
		if recent := time.Since(time.Unix(st.Mtim.Unix())) < time.Hour; recent != changed {
			t.Errorf("%s: the time has changed: %t", when, recent)
		}
	}
	overwrite := func() int {
		fd := b.open(name, unix.O_WRONLY)
		_, err := unix.Pwrite(fd, make([]byte, sector), 0)
		b.must(err)
		return fd
	}
	setOld()
	b.closeFD(b.open(name, unix.O_RDWR))
	expect("without a write", false)
	fd := overwrite()
	b.must(unix.Fsync(fd))
	expect("after fsync", true)
	b.closeFD(fd)
	setOld()
	b.closeFD(overwrite())
	expect("after close", true)
	fd = overwrite()
	setOld() // like cp -p
	b.closeFD(fd)
	b.awaitCloses()
	expect("after the program has set it", false)
}
