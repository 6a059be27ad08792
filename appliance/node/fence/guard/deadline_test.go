package guard

import (
	"os"
	"path/filepath"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Another node mounts a volume shortly after its coordinator's deadline, without hearing from the guard. If a timer
// is late, both nodes write to the file system. These tests read the timers back from the kernel and never wait for
// them, so the machine's load cannot fail them.

// expectArmed fails unless a timer expires at the instant want, or is disarmed if want is 0. The kernel reports only
// the remaining time, so the instant is bracketed by two readings of the clock.
func expectArmed(t *testing.T, name string, want time.Duration, gettime func(*unix.ItimerSpec) error) {
	t.Helper()
	var spec unix.ItimerSpec
	before := Now()
	err := gettime(&spec)
	after := Now()
	switch left := time.Duration(spec.Value.Nano()); {
	case err != nil:
		t.Fatal(err)
	case want == 0 && left != 0:
		t.Errorf("%s expires in %v, want it disarmed", name, left)
	case want != 0 && left == 0:
		t.Errorf("%s is disarmed, want it armed for %v", name, want)
	case want != 0 && (want < before+left || want > after+left):
		t.Errorf("%s is armed for %v, want %v", name, before+left, want)
	}
}

func TestDeadlineArmsTheKillTimer(t *testing.T) {
	const delay = 50 * time.Millisecond // not killTimerDelay, so that a longer delay fails the test
	g := launch(t)
	defer g.Close()
	gettime := func(spec *unix.ItimerSpec) error {
		_, _, errno := unix.Syscall(unix.SYS_TIMER_GETTIME, uintptr(g.timer.timer), uintptr(unsafe.Pointer(spec)), 0)
		if errno != 0 {
			return errno
		}
		return nil
	}
	expectArmed(t, "the kill timer", 0, gettime)
	early, late := Now()+time.Hour, Now()+2*time.Hour
	for _, step := range []struct{ renew, want time.Duration }{{early, early}, {late, late}, {early, late}} {
		if err := g.Renew(step.renew); err != nil {
			t.Fatal(err)
		}
		expectArmed(t, "the kill timer", step.want+delay, gettime)
	}
	if _, err := g.BeginGrace(); err != nil {
		t.Fatal(err)
	}
	expectArmed(t, "the kill timer", late+UnmountGrace+delay, gettime)
	if err := g.Renew(late); err != nil {
		t.Fatal(err)
	}
	expectArmed(t, "the kill timer", late+delay, gettime)
	if err := g.Disarm(); err != nil {
		t.Fatal(err)
	}
	expectArmed(t, "the kill timer", 0, gettime)
}

// newAskedServer returns a server without a daemon. A peer's request is pending, so the server never blocks.
func newAskedServer(t *testing.T, deadline time.Duration) *server {
	t.Helper()
	file, shared, err := newSharedPage()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	t.Cleanup(func() { shared.close() })
	shared.renew(deadline)
	timer, err := unix.TimerfdCreate(unix.CLOCK_BOOTTIME, unix.TFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(timer) })
	request, err := unix.Eventfd(1, unix.EFD_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { unix.Close(request) })
	s := &server{shared: shared, timer: timer}
	for i, fd := range []int{-1, -1, timer, request} {
		s.polls[i] = unix.PollFd{Fd: int32(fd), Events: unix.POLLIN}
	}
	return s
}

func TestDeadlineArmsTheGuardTimer(t *testing.T) {
	now := Now()
	hourly := &watchdog{fed: now, interval: time.Hour}
	for name, c := range map[string]struct {
		deadline time.Duration
		watchdog *watchdog
		want     time.Duration
	}{
		"no deadline":              {0, nil, 0},
		"deadline":                 {now + time.Hour, nil, now + time.Hour},
		"deadline before the feed": {now + time.Hour/2, hourly, now + time.Hour/2},
		"feed before the deadline": {now + 2*time.Hour, hourly, now + time.Hour},
		"feed without a deadline":  {0, hourly, now + time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			s := newAskedServer(t, c.deadline)
			s.watchdog = c.watchdog
			if err := s.sleep(now); err != nil {
				t.Fatal(err)
			}
			expectArmed(t, "the guard's timer", c.want, func(spec *unix.ItimerSpec) error {
				return unix.TimerfdGettime(s.timer, spec)
			})
		})
	}
}

func TestDeadlineEndsTheWatch(t *testing.T) {
	for ahead, want := range map[time.Duration]shutdownReason{0: reasonDeadline, time.Hour: reasonAsked} {
		s := newAskedServer(t, 0)
		s.shared.renew(Now() + ahead)
		if got, err := s.watch(); err != nil || got != want {
			t.Errorf("%v before the deadline the watch ended with %q (%v), want %q", ahead, got, err, want)
		}
	}
}

func TestDeadlineWithAGracePeriod(t *testing.T) {
	for name, c := range map[string]struct {
		overdue      time.Duration
		grace, renew bool
		want         shutdownReason
	}{
		"none":    {time.Millisecond, false, false, reasonDeadline},
		"running": {time.Millisecond, true, false, reasonAsked},
		"over":    {UnmountGrace, true, false, reasonDeadline},
		"revoked": {time.Millisecond, true, true, reasonDeadline},
	} {
		deadline := Now() - c.overdue
		s := newAskedServer(t, deadline)
		f, err := os.Create(filepath.Join(t.TempDir(), "watchdog"))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		s.watchdog = &watchdog{file: f}
		if c.grace {
			s.shared.beginGrace()
		}
		if c.renew {
			s.shared.renew(deadline)
		}
		if got, err := s.watchWithGrace(); err != nil || got != c.want {
			t.Errorf("grace period %s: the watch ended with %q (%v), want %q", name, got, err, c.want)
		}
		if s.watchdog.fed != 0 {
			t.Errorf("grace period %s: the watchdog was fed after the deadline, want no feed", name)
		}
		if refused, want := s.checkArmed() != nil, c.grace && !c.renew; refused != want {
			t.Errorf("grace period %s: new mounts are refused: %t, want %t", name, refused, want)
		}
	}
}
