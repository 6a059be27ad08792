package guard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Argument identifies the guard in a process list. The variable envGuard makes a process a guard.
const (
	Argument = "guard"
	envGuard = "LUNAR_GUARD"
)

// Descriptors that the guard is started with.
const (
	fdSocket = 3 + iota
	fdShared
	fdParent
)

// Time limits of the guard's replies.
const (
	startTimeout = 10 * time.Second
	replyTimeout = 5 * time.Second
)

// DefaultLinger is longer than any takeover by lease waits with the default time-outs.
const DefaultLinger = 2 * time.Minute

// Errors of a Guard.
var (
	// ErrLost means that the guard does not reply or has exited.
	ErrLost = errors.New("the guard process is lost")
	// ErrRefused means that the guard rejected a request, such as Close while it has mounts.
	ErrRefused = errors.New("the guard refuses")
)

// Options of a guard. The zero value has no watchdog.
type Options struct {
	// Watchdog is a watchdog device, such as /dev/watchdog, which the guard feeds only while the
	// deadline lies ahead; "" for none. Opening one arms it: from then on the machine restarts
	// unless it is fed.
	Watchdog string
	// WatchdogTimeout is the time after which an unfed watchdog restarts the machine; seconds, 2 at
	// least.
	WatchdogTimeout time.Duration
	// Linger is how long a guard that serves other nodes keeps doing so after its daemon's end. It
	// should cover the longest wait of a takeover. 0 means DefaultLinger.
	Linger time.Duration
	// Stderr receives the guard's log. nil means the daemon's standard error.
	Stderr *os.File
}

// Validate returns an error if o is unusable.
func (o Options) Validate() error {
	if o.Watchdog != "" && (o.WatchdogTimeout < 2*time.Second || o.WatchdogTimeout%time.Second != 0) {
		return fmt.Errorf("guard: watchdog timeout is %v: use whole seconds, at least 2", o.WatchdogTimeout)
	}
	if o.Linger < 0 {
		return fmt.Errorf("guard: Linger is %v: use 0 or more", o.Linger)
	}
	return nil
}

// Report lists the protections that the guard obtained.
type Report struct {
	Locked   bool     // its memory cannot be paged out
	RealTime bool     // scheduled before all ordinary threads
	Watchdog bool     // it feeds a watchdog
	Notes    []string // why a protection is missing
}

// Guard is the running guard process.
type Guard struct {
	mu     sync.Mutex // guards the socket: a request and its answer
	socket *os.File
	lock   int64 // offset of the byte that the daemon locks in each device

	sharedMu sync.RWMutex // keeps shared from being unmapped while in use
	shared   *sharedPage  // nil after Close
	timer    *killTimer
	cmd      *exec.Cmd
	report   Report
	ended    chan struct{}
	status   error // of cmd; valid when ended is closed
}

// Start starts the guard and returns when it watches this process. ctx bounds only the start.
func Start(ctx context.Context, o Options) (*Guard, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, startTimeout, fmt.Errorf("it did not reply within %v", startTimeout))
	defer cancel()
	g, err := start(o)
	if err != nil {
		return nil, fmt.Errorf("start the guard: %w", err)
	}
	stop := context.AfterFunc(ctx, func() { _ = g.cmd.Process.Kill() })
	defer stop()
	answer, err := g.awaitReply(startTimeout)
	switch {
	case err != nil && ctx.Err() != nil: // the kill has closed the socket
		err = fmt.Errorf("%w: %w", ErrLost, context.Cause(ctx))
	case err == nil && answer.Error != "":
		err = errors.New(answer.Error)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start the guard: %w", err), g.kill())
	}
	g.report = answer.Report
	return g, nil
}

func start(o Options) (g *Guard, err error) {
	var open []*os.File
	defer func() {
		for _, f := range open {
			_ = f.Close()
		}
	}()
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	ours, theirs := os.NewFile(uintptr(pair[0]), "guard"), os.NewFile(uintptr(pair[1]), "guard's end")
	open = append(open, theirs)
	file, w, err := newSharedPage()
	if err != nil {
		return nil, errors.Join(err, ours.Close())
	}
	open = append(open, file)
	fd, err := unix.PidfdOpen(os.Getpid(), 0)
	if err != nil {
		return nil, errors.Join(err, ours.Close(), w.close())
	}
	parent := os.NewFile(uintptr(fd), "daemon")
	open = append(open, parent)
	stop, err := newKillTimer()
	if err != nil {
		return nil, errors.Join(err, ours.Close(), w.close())
	}
	g = &Guard{socket: ours, lock: rand.Int64N(maxLock), shared: w, timer: stop, cmd: o.command(theirs, file, parent), ended: make(chan struct{})}
	if err := g.cmd.Start(); err != nil {
		return nil, errors.Join(err, ours.Close(), w.close(), stop.close())
	}
	go func() {
		defer close(g.ended)
		g.status = g.cmd.Wait()
	}()
	return g, nil
}

func (o Options) command(files ...*os.File) *exec.Cmd {
	cmd := exec.Command("/proc/self/exe", Argument)
	cmd.Args[0] = os.Args[0]
	cmd.Env = append(os.Environ(), envGuard+"=1", envWatchdog+"="+o.Watchdog,
		envTimeout+"="+strconv.Itoa(int(o.WatchdogTimeout/time.Second)), envLinger+"="+cmp.Or(o.Linger, DefaultLinger).String())
	cmd.ExtraFiles = files
	cmd.Stderr = o.Stderr
	if o.Stderr == nil {
		cmd.Stderr = os.Stderr
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	return cmd
}

// Report returns the protections that the guard obtained.
func (g *Guard) Report() Report { return g.report }

// PID returns the guard's process ID.
func (g *Guard) PID() int { return g.cmd.Process.Pid }

// Done is closed when the guard has ended.
func (g *Guard) Done() <-chan struct{} { return g.ended }

// Add hands a mount to the guard, which gets a duplicate of dir, an open folder of the mount. From
// then on the mount is shut down when the daemon ends or misses its deadline. Add returns
// ErrRefused if the file system does not support that.
func (g *Guard) Add(volume string, dir *os.File) error {
	return g.call(daemonRequest{Op: opAdd, Volume: volume}, int(dir.Fd()))
}

// Remove takes the mount back. On success the guard holds no descriptor of it, or has exited.
func (g *Guard) Remove(volume string) error {
	err := g.call(daemonRequest{Op: opRemove, Volume: volume})
	if g.exited(err) {
		return nil
	}
	return err
}

// exited reports whether a request failed because the guard has exited.
func (g *Guard) exited(err error) bool {
	if !errors.Is(err, ErrLost) {
		return false
	}
	select {
	case <-g.ended:
		return true
	case <-time.After(replyTimeout):
		return false
	}
}

// Renew extends the deadline to an instant of [Now]; it never moves it back. There is no deadline
// before the first call. The kernel's kill timer follows even if the guard is lost, and enforces
// the deadline until another guard runs.
func (g *Guard) Renew(deadline time.Duration) error {
	was, err := time.Duration(1), error(nil)
	g.withShared(func(w *sharedPage) {
		was = w.renew(deadline)
		err = g.timer.rearm(w)
	})
	if was != 0 {
		return err
	}
	return errors.Join(err, g.call(daemonRequest{Op: opArm}))
}

// withShared calls do with the shared page, unless Close has unmapped it.
func (g *Guard) withShared(do func(*sharedPage)) {
	g.sharedMu.RLock()
	defer g.sharedMu.RUnlock()
	if g.shared != nil {
		do(g.shared)
	}
}

// Disarm clears the deadline until the next Renew. A daemon that cannot renew calls it after
// stopping all I/O and unmounting all volumes. It returns ErrRefused while mounts are guarded, or
// after a concurrent Renew. Add is refused while the guard is disarmed.
func (g *Guard) Disarm() (err error) {
	if err := g.call(daemonRequest{Op: opDisarm, Seen: g.Deadline()}); err != nil {
		return err
	}
	g.withShared(func(w *sharedPage) { err = g.timer.rearm(w) })
	return err
}

// Deadline returns the current deadline, or 0 if there is none.
func (g *Guard) Deadline() (at time.Duration) {
	g.withShared(func(w *sharedPage) { at = w.deadline() })
	return at
}

// SetIncarnation publishes the daemon's incarnation, without a system call. Call it before acting
// as that incarnation.
func (g *Guard) SetIncarnation(incarnation uint64) {
	g.withShared(func(w *sharedPage) { w.setIncarnation(incarnation) })
}

// Mark locks a byte far beyond the end of the device that fd is open on. The lock is released with
// the last use of the open file.
func (g *Guard) Mark(fd int) error {
	mark := unix.Flock_t{Type: unix.F_RDLCK, Start: g.lock, Len: 1}
	if err := unix.FcntlFlock(uintptr(fd), unix.F_OFD_SETLK, &mark); err != nil {
		return fmt.Errorf("guard: mark descriptor %d: %w", fd, err)
	}
	return nil
}

// Watch registers a device before the first write to it, and marks fd, which is open on path. Every
// descriptor that the daemon writes through needs a Mark, from which the guard proves that the
// writes have ended. A volume's previous device is replaced only if Watch succeeds.
func (g *Guard) Watch(volume, path string, fd int) error {
	if err := g.Mark(fd); err != nil {
		return err
	}
	return g.call(daemonRequest{Op: opWatch, Volume: volume, Path: path, Lock: g.lock})
}

// Forget undoes Watch. Call it after all I/O to the device has ended, before closing it.
func (g *Guard) Forget(volume string) error {
	return g.call(daemonRequest{Op: opForget, Volume: volume})
}

// AddLeg hands the guard the leg at path, before md uses it. When the daemon ends, the guard kills the gate process and
// disconnects the leg. It gets duplicates of process, which is a pidfd, and of the leg's socket. The caller chooses id.
func (g *Guard) AddLeg(id uint64, path string, process, socket int) error {
	return g.call(daemonRequest{Op: opAddLeg, Leg: id, Path: path}, process, socket)
}

// RemoveLeg undoes AddLeg. Call it after the leg has been disconnected.
func (g *Guard) RemoveLeg(id uint64) error {
	return g.call(daemonRequest{Op: opRemoveLeg, Leg: id})
}

// Serve makes the guard answer [Ask] from other nodes, or replaces its credentials. The guard keeps
// the key only in its locked memory. It takes the port over from an earlier guard of this node.
func (g *Guard) Serve(c Credentials) error {
	if err := c.Validate(); err != nil {
		return err
	}
	return g.call(daemonRequest{Op: opServe, Credentials: &c})
}

// Close makes the guard exit cleanly. It returns ErrRefused while mounts or legs are guarded, and the exit
// status of a guard that has already exited. It is idempotent.
func (g *Guard) Close() error {
	if err := g.call(daemonRequest{Op: opClose}); err != nil && !g.exited(err) {
		return err
	}
	<-g.ended
	return errors.Join(g.status, g.release())
}

// Abort makes the guard kill the daemon and shut its volumes down at once. A daemon that only killed itself would go
// unnoticed while one of its threads waits for I/O, because that keeps the socket open.
func (g *Guard) Abort() {
	if raw, err := g.socket.SyscallConn(); err == nil { // otherwise the guard has been released
		_ = raw.Control(func(fd uintptr) { _ = unix.Shutdown(int(fd), unix.SHUT_WR) })
	}
}

// kill ends a guard that has nothing to guard yet.
func (g *Guard) kill() error {
	_ = g.cmd.Process.Kill()
	<-g.ended
	return g.release()
}

func (g *Guard) release() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sharedMu.Lock()
	defer g.sharedMu.Unlock()
	w := g.shared
	if g.shared = nil; w == nil {
		return nil
	}
	return errors.Join(g.timer.close(), g.socket.Close(), w.close())
}

func (g *Guard) call(r daemonRequest, fds ...int) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := send(int(g.socket.Fd()), r, fds...); err != nil {
		return fmt.Errorf("guard: %s %s: %w: %w", r.Op, r.Volume, ErrLost, err)
	}
	answer, err := g.awaitReply(replyTimeout)
	if err != nil {
		return fmt.Errorf("guard: %s %s: %w", r.Op, r.Volume, err)
	}
	if answer.Error != "" {
		return fmt.Errorf("guard: %s %s: %w: %s", r.Op, r.Volume, ErrRefused, answer.Error)
	}
	return nil
}

// awaitReply waits for a reply. After a timeout the guard counts as lost, because a late reply
// would be matched to the next request.
func (g *Guard) awaitReply(limit time.Duration) (a guardReply, err error) {
	limited := unix.NsecToTimeval(limit.Nanoseconds())
	fd := int(g.socket.Fd())
	if err = unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &limited); err != nil {
		return a, err
	}
	fds, err := receive(fd, &a)
	if err != nil {
		_ = unix.Shutdown(fd, unix.SHUT_RDWR)
		if errors.Is(err, unix.EAGAIN) {
			err = fmt.Errorf("it did not reply within %v", limit)
		}
		return a, fmt.Errorf("%w: %w", ErrLost, err)
	}
	return a, fds.close()
}
