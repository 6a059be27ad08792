package guard

import (
	"errors"
	"fmt"
	"os"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// ioctlShutdown is XFS_IOC_GOINGDOWN and EXT4_IOC_SHUTDOWN. With noLogFlush the log is not
// written. ext4 still leaves committed metadata in the device's page cache, which the unmount
// writes. The guard's proof follows the unmount; a wait for the lease covers it by fence.in_flight
// and its margin.
const (
	ioctlShutdown = 0x8004587d
	noLogFlush    = 2
)

// stallLogInterval is how often the guard logs that a shutdown or kill has not finished.
const stallLogInterval = 10 * time.Second

// canShutDown returns an error unless f's file system can be shut down through f.
func canShutDown(f *os.File) error {
	flags, err := unix.FcntlInt(f.Fd(), unix.F_GETFL, 0)
	if err != nil {
		return err
	}
	if flags&unix.O_PATH != 0 {
		return errors.New("an O_PATH descriptor does not support ioctl: pass an open folder of the mount")
	}
	var st unix.Statfs_t
	if err := unix.Fstatfs(int(f.Fd()), &st); err != nil {
		return err
	}
	if st.Type != unix.XFS_SUPER_MAGIC && st.Type != unix.EXT4_SUPER_MAGIC {
		return fmt.Errorf("file system of type %#x is neither XFS nor ext4 and cannot be shut down", st.Type)
	}
	return nil
}

func shutDown(f *os.File) error {
	if err := sendShutdown(int(f.Fd())); err != nil && !errors.Is(err, unix.EIO) { // already down
		return err
	}
	return nil
}

func sendShutdown(fd int) error {
	flags := uint32(noLogFlush)
	_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), ioctlShutdown, uintptr(unsafe.Pointer(&flags)))
	if errno != 0 {
		return errno
	}
	return nil
}

// shutdownResult is the outcome of one volume's shutdown.
type shutdownResult struct {
	volume string
	at     time.Duration // completion time, by Now
	err    error
}

// terminate kills the daemon, even a stopped one, shuts every volume down, and waits for the
// daemon's exit. It has no time limit, and does not feed the watchdog.
func (s *server) terminate(reason shutdownReason) error {
	began := Now()
	killed := kill()
	s.idle = s.failQueues()
	awaitMirrors := s.tearDownMirrors(killed)
	results := make(chan shutdownResult, len(s.mounts))
	for volume, f := range s.mounts {
		go func() {
			err := shutDown(f)
			results <- shutdownResult{volume, Now(), err}
		}()
	}
	s.logTermination(reason, began, killed)
	err := s.collect(began, results)
	s.awaitDeath()
	awaitMirrors()
	for _, f := range s.mounts {
		err = errors.Join(err, f.Close()) // dropping the last reference unmounts
	}
	s.took = Now() - began
	if err != nil {
		return err
	}
	return s.watchdog.disarm()
}

// logTermination also says how late the guard acted on a deadline. A hung daemon does not delay the guard, so a long
// delay suggests that the whole machine was paused.
func (s *server) logTermination(reason shutdownReason, began time.Duration, killed error) {
	fields := []any{"reason", string(reason), "volumes", len(s.mounts), "at", int64(began), "kill", errorText(killed)}
	if deadline := (graceEnd{s.shared}).deadline(); reason == reasonDeadline && deadline != 0 {
		fields = append(fields, "late", max(began-deadline, 0))
	}
	s.log.Error("shutting volumes down", fields...)
}

func (s *server) collect(began time.Duration, results <-chan shutdownResult) (err error) {
	stalled := time.NewTicker(stallLogInterval)
	defer stalled.Stop()
	for left := len(s.mounts); left > 0; {
		select {
		case d := <-results:
			left--
			if d.err != nil {
				err = errors.Join(err, fmt.Errorf("volume %s: %w", d.volume, d.err))
			}
			s.log.Error("volume shut down", "volume", d.volume, "took", d.at-began, "at", int64(d.at), "error", errorText(d.err))
		case <-stalled.C:
			s.log.Error("volumes are still not shut down", "left", left)
		}
	}
	return err
}

// kill sends SIGKILL to the daemon.
func kill() error {
	err := unix.PidfdSendSignal(fdParent, unix.SIGKILL, nil, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	return err
}

// awaitDeath waits until the daemon's last thread has exited. Only then are its own writes over.
func (s *server) awaitDeath() {
	for {
		poll := []unix.PollFd{{Fd: fdParent, Events: unix.POLLIN}}
		n, err := unix.Poll(poll, int(stallLogInterval.Milliseconds()))
		if n > 0 {
			s.log.Error("the daemon is gone", "at", int64(Now()))
			return
		}
		if err == nil {
			s.log.Error("the daemon was killed but has not exited: a thread is blocked in the kernel")
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return "none"
	}
	return err.Error()
}
