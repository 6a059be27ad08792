package guard

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"
)

// The environment of a child that acts as a daemon.
const (
	childMark   = "LUNAR_GUARD_TEST_CHILD"         // the time until its deadline
	noKillTimer = "LUNAR_GUARD_TEST_NO_KILL_TIMER" // if set, only the guard can kill it
)

// hangAtStart names a variable that keeps a guard from replying.
const hangAtStart = "LUNAR_GUARD_TEST_HANG"

func TestMain(m *testing.M) {
	stopQueueing = reportStopQueueing
	if os.Getenv(hangAtStart) != "" {
		time.Sleep(time.Minute)
	}
	Main()
	os.Setenv("GORACE", "atexit_sleep_ms=0") // the race detector delays each exit by a second
	if os.Getenv(childMark) != "" {
		daemon()
		return
	}
	goleak.VerifyTestMain(m)
}

// daemon is a child of the test that has a guard and a deadline, which it does not renew.
func daemon() {
	g, err := Start(context.Background(), Options{Linger: time.Minute})
	if err != nil {
		panic(err)
	}
	ahead, err := time.ParseDuration(os.Getenv(childMark))
	if err != nil {
		panic(err)
	}
	if os.Getenv(noKillTimer) != "" {
		if err := g.timer.close(); err != nil {
			panic(err)
		}
	}
	if err := g.Renew(Now() + ahead); err != nil {
		panic(err)
	}
	if path := os.Getenv(childDevice); path != "" {
		watchInChild(g, path)
	}
	if os.Getenv(childGrace) != "" {
		outliveDeadline(g)
	}
	fmt.Fprintln(os.Stderr, "ready", int64(g.Deadline()))
	time.Sleep(time.Hour)
}

// startDaemon starts a daemon with a deadline that far ahead. It returns the standard error of
// daemon and guard, and the deadline.
func startDaemon(t *testing.T, ahead time.Duration, env ...string) (*exec.Cmd, *bufio.Reader, time.Duration) {
	t.Helper()
	cmd := exec.Command("/proc/self/exe")
	cmd.Env = slices.Concat(os.Environ(), env, []string{childMark + "=" + ahead.String()})
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = w
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	w.Close()
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
		io.Copy(io.Discard, r) // until the guard has ended too
		r.Close()
	})
	lines := bufio.NewReader(r)
	var deadline time.Duration
	if _, err := fmt.Sscanf(readUntil(t, lines, "ready"), "ready %d", &deadline); err != nil {
		t.Fatal(err)
	}
	return cmd, lines, deadline
}

func readUntil(t *testing.T, lines *bufio.Reader, words ...string) string {
	t.Helper()
	for {
		line, err := lines.ReadString('\n')
		if slices.ContainsFunc(words, func(w string) bool { return strings.Contains(line, w) }) {
			return line
		}
		if err != nil {
			t.Fatalf("no %q before %v", words, err)
		}
	}
}

// shortLease is a deadline that a test waits for. A busy machine does the steps before it in time.
const shortLease = 2 * time.Second

// killMargin is how long after its deadline a daemon must be gone.
const killMargin = time.Second

// The daemon has no kill timer here, because that timer would hide a late guard.
func TestKillsAStoppedDaemonAtItsDeadline(t *testing.T) {
	t.Parallel()
	cmd, lines, deadline := startDaemon(t, shortLease, noKillTimer+"=1")
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	expectKilledAt(t, cmd, deadline)
	readUntil(t, lines, string(reasonDeadline))
	readUntil(t, lines, "the daemon is gone")
}

// A stopped daemon with a stopped guard stands for a paused machine.
func TestLogsHowLateTheKillIs(t *testing.T) {
	t.Parallel()
	const pause = 300 * time.Millisecond
	cmd, lines, deadline := startDaemon(t, shortLease, noKillTimer+"=1")
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	signalGuard(t, cmd.Process.Pid, unix.SIGSTOP)
	time.Sleep(deadline + pause - Now())
	signalGuard(t, cmd.Process.Pid, unix.SIGCONT)
	line := readUntil(t, lines, string(reasonDeadline))
	most := Now() - deadline
	_, value, _ := strings.Cut(strings.TrimSpace(line), " late=")
	if late, err := time.ParseDuration(value); err != nil || late < pause || late > most {
		t.Errorf("want late between %v and %v: %s", pause, most, line)
	}
}

// The kernel's timer kills a stopped daemon whose guard has died.
func TestStoppedWithoutAGuard(t *testing.T) {
	t.Parallel()
	cmd, _, deadline := startDaemon(t, shortLease)
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	killGuards(t, cmd.Process.Pid)
	expectKilledAt(t, cmd, deadline)
}

// expectKilledAt fails unless SIGKILL ends the daemon within killMargin after its deadline.
func expectKilledAt(t *testing.T, cmd *exec.Cmd, deadline time.Duration) {
	t.Helper()
	giveUp := time.AfterFunc(deadline+killMargin-Now(), func() { _ = cmd.Process.Kill() })
	defer giveUp.Stop()
	err := cmd.Wait()
	switch late := Now() - deadline; {
	case late < 0:
		t.Fatalf("the daemon ended %v before its deadline: %v", -late, err)
	case late >= killMargin:
		t.Fatalf("the daemon was still alive %v after its deadline", killMargin)
	}
	if s, ok := cmd.ProcessState.Sys().(syscall.WaitStatus); !ok || s.Signal() != syscall.SIGKILL {
		t.Fatalf("ended by %v", err)
	}
}

// killGuards ends the children of a process.
func killGuards(t *testing.T, pid int) {
	t.Helper()
	signalGuard(t, pid, unix.SIGKILL)
}

// signalGuard lists the daemon's children before it signals, because they move between the threads of a dying daemon.
func signalGuard(t *testing.T, pid int, signal unix.Signal) {
	t.Helper()
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	var guards []string
	for _, f := range files {
		text, _ := os.ReadFile(f)
		guards = append(guards, strings.Fields(string(text))...)
	}
	if len(guards) != 1 {
		t.Fatalf("process %d has the guards %v", pid, guards)
	}
	guard, err := strconv.Atoi(guards[0])
	if err == nil {
		err = unix.Kill(guard, signal)
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestNoticesDeath(t *testing.T) {
	cmd, lines, _ := startDaemon(t, time.Hour)
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	readUntil(t, lines, string(reasonDied))
	readUntil(t, lines, "the daemon is gone")
}

func launch(t *testing.T) *Guard {
	t.Helper()
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	g, err := Start(t.Context(), Options{Stderr: log})
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func TestEndsInOrder(t *testing.T) {
	g := launch(t)
	if g.Report().Locked && os.Geteuid() != 0 {
		t.Log("locked without being root")
	}
	t.Logf("%+v", g.Report())
	if err := unix.Kill(g.PID(), unix.SIGTERM); err != nil {
		t.Fatal(err)
	}
	if err := g.Renew(Now() + time.Hour); err != nil {
		t.Fatal("after SIGTERM:", err)
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
	select {
	case <-g.Done():
	default:
		t.Fatal("not done")
	}
}

func TestRefuses(t *testing.T) {
	g := launch(t)
	proc, err := os.Open("/proc")
	if err != nil {
		t.Fatal(err)
	}
	defer proc.Close()
	fd, err := unix.Open("/proc", unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	path := os.NewFile(uintptr(fd), "/proc")
	defer path.Close()
	for _, err := range []error{g.Add("V", proc), g.Add("V", path), g.Remove("V")} {
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "V") {
			t.Error(err)
		}
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestSlowStartIsReportedAsATimeout(t *testing.T) {
	t.Setenv(hangAtStart, "1")
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := Start(ctx, Options{}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("the error is %v", err)
	}
}

func TestReportsItsLoss(t *testing.T) {
	g := launch(t)
	if err := unix.Kill(g.PID(), unix.SIGKILL); err != nil {
		t.Fatal(err)
	}
	<-g.Done()
	if err := g.Forget("V"); !errors.Is(err, ErrLost) {
		t.Fatal(err)
	}
	if err := g.Remove("V"); err != nil {
		t.Fatal("it has no mount any more: ", err)
	}
	if err := g.Close(); err == nil || !strings.Contains(err.Error(), "killed") {
		t.Fatal(err)
	}
	// Late calls, such as a lease renewal, must not touch the unmapped page.
	g.SetIncarnation(7)
	if err := errors.Join(g.Renew(Now()+time.Hour), g.release()); err != nil || g.Deadline() != 0 {
		t.Fatal(err)
	}
	if err := g.Disarm(); !errors.Is(err, ErrLost) {
		t.Fatal(err)
	}
}

func TestDeadlineNeverMovesBack(t *testing.T) {
	f, w, err := newSharedPage()
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	defer w.close()
	if was := w.renew(5); was != 0 {
		t.Fatal(was)
	}
	if was := w.renew(3); was != 5 || w.deadline() != 5 {
		t.Fatal(was, w.deadline())
	}
	other, err := mapSharedPage(f)
	if err != nil {
		t.Fatal(err)
	}
	defer other.close()
	if w.renew(9); other.deadline() != 9 {
		t.Fatal("the other side has", other.deadline())
	}
	if err := f.Truncate(0); err == nil {
		t.Fatal("the shared page can be taken away")
	}
}

func TestWatchdog(t *testing.T) {
	var none *watchdog
	none.feed(1)
	if none.nextFeed(1) != 0 || none.disarm() != nil {
		t.Fatal("no watchdog is one")
	}
	name := filepath.Join(t.TempDir(), "watchdog")
	if _, err := openWatchdog(name, 9); err == nil {
		t.Fatal("opened what is not there")
	}
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := openWatchdog(name, 9); err == nil {
		t.Fatal("a plain file took a time-out")
	}
	w := &watchdog{file: f, interval: 3 * time.Second}
	for _, now := range []time.Duration{10, 11, 12, 13, 16} {
		w.feed(now * time.Second)
	}
	if w.nextFeed(16*time.Second) != 19*time.Second {
		t.Fatal(w.nextFeed(16 * time.Second))
	}
	if err := w.disarm(); err != nil {
		t.Fatal(err)
	}
	if got, _ := os.ReadFile(name); string(got) != "V\x00\x00\x00" && string(got) != "\x00\x00\x00V" {
		t.Fatalf("%q", got)
	}
}

func TestOptionsValidate(t *testing.T) {
	for _, o := range []Options{{Watchdog: "/dev/watchdog"}, {Watchdog: "/dev/watchdog", WatchdogTimeout: 2500 * time.Millisecond}} {
		if _, err := Start(t.Context(), o); err == nil {
			t.Errorf("%+v", o)
		}
	}
}

// A daemon without mounts may let its deadline pass after Disarm.
func TestDisarm(t *testing.T) {
	t.Parallel()
	g := launch(t)
	for range 3 {
		if err := g.Renew(Now() + shortLease); err != nil {
			t.Fatal(err)
		}
		if err := g.Disarm(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(shortLease + 2*killTimerDelay)
	}
	seen := Now() + time.Hour
	if err := g.Renew(seen); err != nil {
		t.Fatal(err)
	}
	if err := g.call(daemonRequest{Op: opDisarm, Seen: seen - 1}); !errors.Is(err, ErrRefused) || g.shared.deadline() != seen {
		t.Error("a deadline that was renewed meanwhile is gone:", err)
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestServeRefuses(t *testing.T) {
	g := launch(t)
	for _, c := range []Credentials{{}, {Address: "127.0.0.1:0"}, {Address: "127.0.0.1:0", Revoked: make([]string, maxRevoked+1)}} {
		if err := g.Serve(c); err == nil {
			t.Errorf("%+v", c)
		}
	}
	if err := g.Watch("V", "/dev/null", 0); err == nil {
		t.Error("no block device is watched")
	}
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
}
