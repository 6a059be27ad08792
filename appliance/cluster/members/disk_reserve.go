package members

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/etcd"
)

// spaceReserve allocates space in the state directory while there is plenty and frees it when the
// disk fills up. etcd dies when it cannot write, and if it is the only voter the cluster stops. Its
// log is preallocated; its backend and snapshots need this reserve.
type spaceReserve struct {
	dir  string
	size int64 // full size of the reserve file in bytes
}

const (
	reserveStep  = 1 << 20 // bytes freed at a time
	backendAhead = 8 << 20 // bytes preallocated past the end of etcd's backend file
)

func newSpaceReserve(o *Options) *spaceReserve {
	return &spaceReserve{dir: o.Dir, size: int64(o.minFreeSpace() / 4)}
}

// startRoom is what a start of etcd allocates: the rest of the log's last file, the next file, and some pages.
const startRoom = 2*etcd.SegmentBytes + reserveStep

// releaseForStart frees as much of the reserve as a start lacks.
func (r *spaceReserve) releaseForStart() {
	var st unix.Statfs_t
	path := filepath.Join(r.dir, "reserve")
	info, err := os.Stat(path)
	if err != nil || unix.Statfs(r.dir, &st) != nil {
		return
	}
	if lacks := startRoom - int64(st.Bavail)*st.Bsize; lacks > 0 {
		_ = os.Truncate(path, max(0, info.Size()-lacks)) // the start reports a lack of space
	}
}

func (r *spaceReserve) adjust() {
	var st unix.Statfs_t
	if unix.Statfs(r.dir, &st) != nil {
		return
	}
	free := int64(st.Bavail) * st.Bsize
	if free > 2*r.size {
		r.preallocateBackend()
	}
	f, err := os.OpenFile(filepath.Join(r.dir, "reserve"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return
	}
	switch has := info.Size(); {
	case free < reserveStep && has > 0:
		_ = f.Truncate(max(0, has-reserveStep))
	case free > 2*r.size && has < r.size:
		_ = unix.Fallocate(int(f.Fd()), 0, 0, r.size) // retried at the next call
	}
}

// preallocateBackend allocates the blocks into which etcd's backend file will grow.
func (r *spaceReserve) preallocateBackend() {
	f, err := os.OpenFile(databaseFile(r.dir), os.O_RDWR, 0)
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	var st unix.Stat_t
	if unix.Fstat(int(f.Fd()), &st) != nil || st.Blocks*512 > st.Size+backendAhead/2 {
		return
	}
	// A failure is retried at the next call.
	_ = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, st.Size+backendAhead)
}
