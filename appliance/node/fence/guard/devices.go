package guard

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// maxLock bounds the offset of the byte that a daemon locks to mark a device.
const maxLock = math.MaxInt64 - 1

// The intervals at which a device is polled until it is idle, and how long it must stay idle.
const (
	firstPoll  = time.Millisecond
	maxPoll    = 20 * time.Millisecond
	idlePeriod = 3 * time.Millisecond
)

// watchedDevice is a device that the daemon writes to.
type watchedDevice struct {
	path  string
	rdev  uint64 // st_rdev
	inode uint64
	fsDev uint64 // st_dev of the device file; the mark is visible only through that file
	lock  int64
}

// watchDevice starts to watch a device, in place of the volume's previous device. The daemon's mark
// must be visible now, or its absence would prove nothing later.
func (s *server) watchDevice(r daemonRequest) error {
	// A volume that is watched already has stopped its I/O with the others.
	if err := s.checkArmed(); err != nil && s.devices[r.Volume] == nil {
		return err
	}
	w := &watchedDevice{path: r.Path, lock: r.Lock}
	f, st, err := w.open(0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if st.Mode&unix.S_IFMT != unix.S_IFBLK {
		return fmt.Errorf("%s is not a block device", w.path)
	}
	w.rdev, w.inode, w.fsDev = st.Rdev, st.Ino, st.Dev
	if gone, err := w.unmarked(f); err != nil || gone {
		return errors.Join(err, fmt.Errorf("%s does not show the daemon's mark", w.path))
	}
	if _, err := w.inFlight(); err != nil {
		return err
	}
	s.devices[r.Volume] = w
	return nil
}

func (s *server) forgetDevice(volume string) error {
	if s.devices[volume] == nil {
		return fmt.Errorf("the device of volume %s is not watched", volume)
	}
	delete(s.devices, volume)
	return nil
}

func (w *watchedDevice) open(flags int) (*os.File, unix.Stat_t, error) {
	var st unix.Stat_t
	fd, err := unix.Open(w.path, unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC|flags, 0)
	if err != nil {
		return nil, st, fmt.Errorf("open %s: %w", w.path, err)
	}
	f := os.NewFile(uintptr(fd), w.path)
	if err := unix.Fstat(fd, &st); err != nil {
		return nil, st, errors.Join(fmt.Errorf("%s: %w", w.path, err), f.Close())
	}
	return f, st, nil
}

// errBusy means that writes may still be in flight.
var errBusy = errors.New("not idle yet")

// waitIdle waits until no write of the dead daemon can reach the device. It needs three proofs.
//
// First, the device opens exclusively. So the kernel has released the superblock, and with it the
// file system's threads and every file that a request still used.
//
// Second, the daemon's mark is gone. A direct write through io_uring holds its open file until it
// ends, whether it waits in the ring, a worker, the block layer or the device. The kernel cancels
// unissued requests when the process exits, and drops the mark with the last request.
//
// Third, the device's counters show no request in flight, twice.
func (w *watchedDevice) waitIdle(ctx context.Context) error {
	look := firstPoll
	for {
		err := w.checkIdle()
		if err == nil || !errors.Is(err, errBusy) {
			return err
		}
		select {
		case <-time.After(look):
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		}
		look = min(2*look, maxPoll)
	}
}

func (w *watchedDevice) checkIdle() error {
	f, st, err := w.open(unix.O_EXCL)
	if errors.Is(err, unix.EBUSY) {
		return fmt.Errorf("%w: %s is mounted or held by another driver", errBusy, w.path)
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if st.Rdev != w.rdev || st.Ino != w.inode || st.Dev != w.fsDev {
		return fmt.Errorf("%s is now a different device", w.path)
	}
	gone, err := w.unmarked(f)
	if err != nil {
		return err
	}
	if !gone {
		return fmt.Errorf("%w: requests to %s are in flight", errBusy, w.path)
	}
	return w.checkCounters()
}

// unmarked reports whether the daemon's open file is gone.
func (w *watchedDevice) unmarked(f *os.File) (bool, error) {
	gone, err := unlocked(f.Fd(), unix.Flock_t{Start: w.lock, Len: 1})
	if err != nil {
		return false, fmt.Errorf("look for the mark on %s: %w", w.path, err)
	}
	return gone, nil
}

// unlocked reports whether no other open file has a lock in r. A Len of 0 means the whole file.
func unlocked(fd uintptr, r unix.Flock_t) (bool, error) {
	r.Type = unix.F_WRLCK
	err := unix.FcntlFlock(fd, unix.F_OFD_GETLK, &r)
	return r.Type == unix.F_UNLCK, err
}

// AwaitUnmarked waits until the device of fd bears no daemon's mark, which proves that all their
// io_uring requests to it have ended.
func AwaitUnmarked(ctx context.Context, fd int) error {
	for {
		gone, err := unlocked(uintptr(fd), unix.Flock_t{}) // at any offset
		if err != nil {
			return fmt.Errorf("guard: look for marks: %w", err)
		}
		if gone {
			return nil
		}
		select {
		case <-time.After(maxPoll):
		case <-ctx.Done():
			return errors.Join(ctx.Err(), errBusy)
		}
	}
}

func (w *watchedDevice) checkCounters() error {
	for again := range 2 {
		if again > 0 {
			time.Sleep(idlePeriod)
		}
		n, err := w.inFlight()
		if err != nil {
			return err
		}
		if n != 0 {
			return fmt.Errorf("%w: %s has %d requests in flight", errBusy, w.path, n)
		}
	}
	return nil
}

// statInFlight is the field of a device's stat file that counts requests in flight. On newer
// kernels it includes those in the I/O scheduler, while the file inflight counts the driver's.
const statInFlight = 8

// inFlight returns the sum of the in-flight counters of the device, or of a partition's disk.
func (w *watchedDevice) inFlight() (n int, err error) {
	folder := fmt.Sprintf("/sys/dev/block/%d:%d/", unix.Major(w.rdev), unix.Minor(w.rdev))
	if _, err := os.Stat(folder + "partition"); err == nil {
		folder += "../"
	}
	inflight, err := readFields(folder+"inflight", 2)
	if err != nil {
		return 0, err
	}
	stat, err := readFields(folder+"stat", statInFlight+1)
	if err != nil {
		return 0, err
	}
	for _, f := range []string{inflight[0], inflight[1], stat[statInFlight]} {
		one, err := strconv.Atoi(f)
		if err != nil {
			return 0, fmt.Errorf("%s: %w", folder, err)
		}
		n += one
	}
	return n, nil
}

func readFields(name string, atLeast int) ([]string, error) {
	b, err := os.ReadFile(name)
	if err != nil {
		return nil, err
	}
	f := strings.Fields(string(b))
	if len(f) < atLeast {
		return nil, fmt.Errorf("%s: %q has fewer than %d fields", name, b, atLeast)
	}
	return f, nil
}
