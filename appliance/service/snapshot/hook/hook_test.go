package hook

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/internal/memnet"
)

// crashVariable, set to a state directory, makes the test binary act as a daemon: it starts a hook
// with the commands in its arguments and waits to be killed.
const crashVariable = "LUNAR_TEST_HOOK_CRASHER"

func TestMain(m *testing.M) {
	Main()
	if dir := os.Getenv(crashVariable); dir != "" {
		crash(dir, os.Args[1], os.Args[2])
	}
	_ = os.Setenv("GORACE", "atexit_sleep_ms=0") // for the supervisors
	dialStream = memnet.Or(dialStream)
	goleak.VerifyTestMain(m)
}

func crash(dir, before, after string) {
	k, err := Start(context.Background(), dir, Spec{Before: before, After: after, Limit: time.Minute}, job)
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	fmt.Println(k.cmd.Process.Pid)
	time.Sleep(time.Hour)
}

// shortLimit is a limit that a test waits for. The other step has to fit it on a busy machine.
const shortLimit = 4 * time.Second

var job = Job{Volume: "V", Image: "V/a.img", Snapshot: "monday"}

// hookFixture is a state directory, and a file to which hooks write.
type hookFixture struct {
	t         *testing.T
	dir, file string
}

func newHookFixture(t *testing.T) *hookFixture {
	t.Helper()
	dir := t.TempDir()
	return &hookFixture{t, filepath.Join(dir, "hooks"), filepath.Join(dir, "told")}
}

// echoCommand returns a command that appends a line to the file.
func (p *hookFixture) echoCommand(words string) string {
	return fmt.Sprintf("echo %s >>%s", words, p.file)
}

func (p *hookFixture) expectLines(lines ...string) {
	p.t.Helper()
	got, _ := os.ReadFile(p.file)
	if want := strings.Join(lines, "\n") + "\n"; string(got) != want {
		p.t.Errorf("the hooks wrote %q, want %q", got, want)
	}
}

// expectNoRecords checks that the state directory is empty.
func (p *hookFixture) expectNoRecords() {
	p.t.Helper()
	left, err := os.ReadDir(p.dir)
	if err != nil || len(left) != 0 {
		p.t.Errorf("left: %v %v", left, err)
	}
}

func (p *hookFixture) start(s Spec) (*Keeper, error) {
	if s.Limit == 0 {
		s.Limit = eventually.Limit
	}
	return Start(p.t.Context(), p.dir, s, job)
}

func TestCommandsRunAroundASnapshot(t *testing.T) {
	for _, taken := range []bool{true, false} {
		p := newHookFixture(t)
		all := "$LUNAR_VOLUME $LUNAR_IMAGE $LUNAR_SNAPSHOT $LUNAR_PHASE $LUNAR_RESULT"
		k, err := p.start(Spec{Before: p.echoCommand(all), After: p.echoCommand(all)})
		if err != nil {
			t.Fatal(err)
		}
		p.expectLines("V V/a.img monday before")
		if err := k.End(t.Context(), taken); err != nil {
			t.Error(err)
		}
		p.expectLines("V V/a.img monday before", "V V/a.img monday after "+map[bool]string{true: "taken", false: "failed"}[taken])
		p.expectNoRecords()
	}
}

func TestFailedBefore(t *testing.T) {
	p := newHookFixture(t)
	_, err := p.start(Spec{Before: p.echoCommand("before") + "; echo no such database >&2; exit 3", After: p.echoCommand("after $LUNAR_RESULT")})
	if !errors.Is(err, ErrBefore) || strings.Contains(err.Error(), "no such database") ||
		!strings.Contains(err.Error(), "exit status 3") {
		t.Error(err)
	}
	p.expectLines("before", "after failed")
	p.expectNoRecords()
}

// The limit ends what a command started, too.
func TestSlowBefore(t *testing.T) {
	t.Parallel()
	p := newHookFixture(t)
	began := time.Now()
	before := "echo $$ >" + p.file + ".pid; sleep 1000 | sleep 1001"
	_, err := p.start(Spec{Before: before, After: p.echoCommand("after"), Limit: shortLimit})
	if !errors.Is(err, ErrBefore) || !strings.Contains(err.Error(), "limit of 4s") {
		t.Error(err)
	}
	bars.Promise(t, "the refusal", time.Since(began), 30*time.Second)
	p.expectLines("after")
	p.expectNoRecords()
	text, _ := os.ReadFile(p.file + ".pid")
	pid := strings.TrimSpace(string(text))
	eventually.True(t, "the command's processes are gone", func() bool {
		return exec.Command("pgrep", "-g", pid).Run() != nil
	})
}

func TestLateSnapshot(t *testing.T) {
	t.Parallel()
	p := newHookFixture(t)
	after := p.echoCommand("after $LUNAR_RESULT")
	k, err := p.start(Spec{Before: p.echoCommand("before"), After: after, Limit: shortLimit})
	if err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "what was stopped goes on", func() bool {
		text, _ := os.ReadFile(p.file)
		return strings.Contains(string(text), "after")
	})
	if err := k.End(t.Context(), true); !errors.Is(err, ErrLate) {
		t.Error(err)
	}
	p.expectLines("before", "after unknown")
	p.expectNoRecords()
}

func TestFailedAfter(t *testing.T) {
	p := newHookFixture(t)
	k, err := p.start(Spec{After: "exit 9"})
	if err != nil {
		t.Fatal(err)
	}
	if err := k.End(t.Context(), true); !errors.Is(err, ErrAfter) || errors.Is(err, ErrLate) {
		t.Error(err)
	}
	p.expectNoRecords()
}

// A caller that gives up leaves nothing stopped.
func TestCancelled(t *testing.T) {
	p := newHookFixture(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	mark, ended := p.file+".running", make(chan error, 1)
	before := fmt.Sprintf(": >%[1]s; while [ -e %[1]s ]; do sleep 0.05; done; sleep 1", mark)
	go func() {
		_, err := Start(ctx, p.dir, Spec{Before: before, After: p.echoCommand("after"), Limit: time.Minute}, job)
		ended <- err
	}()
	eventually.NoError(t, "the step before", func() error { _, err := os.Stat(mark); return err })
	cancel()
	if err := os.Remove(mark); err != nil {
		t.Error(err)
	}
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	p.expectLines("after")
	p.expectNoRecords()
}

// startDaemon starts a daemon process that has begun a hook.
func (p *hookFixture) startDaemon(before, after string) (daemon *exec.Cmd, keeper int) {
	p.t.Helper()
	daemon = exec.Command("/proc/self/exe", before, after)
	daemon.Env = append(os.Environ(), crashVariable+"="+p.dir)
	out, err := daemon.StdoutPipe()
	if err == nil {
		err = daemon.Start()
	}
	if err == nil {
		_, err = fmt.Fscan(out, &keeper)
	}
	if err != nil {
		p.t.Fatal(err)
	}
	return daemon, keeper
}

func (p *hookFixture) recovered() (all []Recovered) {
	p.t.Helper()
	if err := Recover(p.t.Context(), p.dir, func(r Recovered) { all = append(all, r) }); err != nil {
		p.t.Fatal(err)
	}
	return all
}

// TestDaemonKilled kills the daemon between the steps. The supervisor runs the after step at once,
// and the next daemon gets the result.
func TestDaemonKilled(t *testing.T) {
	p := newHookFixture(t)
	daemon, _ := p.startDaemon(p.echoCommand("before"), p.echoCommand("after $LUNAR_RESULT"))
	_ = daemon.Process.Kill()
	_ = daemon.Wait()
	eventually.True(t, "the hook after", func() bool {
		text, _ := os.ReadFile(p.file)
		return strings.Contains(string(text), "after")
	})
	p.expectLines("before", "after unknown")
	if all := p.recovered(); len(all) != 1 || all[0].Job != job || all[0].Err != nil {
		t.Error(all)
	}
	p.expectLines("before", "after unknown")
	p.expectNoRecords()
	if all := p.recovered(); len(all) != 0 {
		t.Error("twice:", all)
	}
}

// TestKilledBoth kills the supervisor too, as a power cut does.
func TestKilledBoth(t *testing.T) {
	p := newHookFixture(t)
	daemon, keeper := p.startDaemon(p.echoCommand("before"), p.echoCommand("after $LUNAR_RESULT")+"; exit 4")
	kill(t, keeper)
	_ = daemon.Process.Kill()
	_ = daemon.Wait()
	p.expectLines("before")
	if all := p.recovered(); len(all) != 1 || !errors.Is(all[0].Err, ErrAfter) {
		t.Error(all)
	}
	p.expectLines("before", "after unknown")
	p.expectNoRecords()
}

func kill(t *testing.T, pid int) {
	t.Helper()
	process, err := os.FindProcess(pid)
	if err == nil {
		err = process.Kill()
	}
	if err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "the end of "+strconv.Itoa(pid), func() bool {
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
		return err != nil || strings.Contains(string(text), ") Z ")
	})
}

// TestSupervisorKilled kills only the supervisor.
func TestSupervisorKilled(t *testing.T) {
	p := newHookFixture(t)
	k, err := p.start(Spec{Before: p.echoCommand("before"), After: p.echoCommand("after $LUNAR_RESULT")})
	if err != nil {
		t.Fatal(err)
	}
	kill(t, k.cmd.Process.Pid)
	if err := k.End(t.Context(), true); !errors.Is(err, ErrLate) {
		t.Error(err)
	}
	p.expectLines("before", "after unknown")
	p.expectNoRecords()
}

func TestBadSpecs(t *testing.T) {
	good := Spec{After: "x", Limit: time.Second}
	if err := good.Validate(); err != nil {
		t.Error(err)
	}
	for _, s := range []Spec{
		{Limit: time.Second}, {Before: "x"}, {Before: "x", Limit: time.Hour}, {Before: "x", Agent: "/a", Limit: time.Second},
		{Agent: "a", Limit: time.Second}, {Agent: "/" + strings.Repeat("a", maxPath), Limit: time.Second},
		{Before: "a\x00b", Limit: time.Second}, {After: strings.Repeat("a", MaxCommand+1), Limit: time.Second},
	} {
		if s.Validate() == nil {
			t.Errorf("%.50v passes", s)
		}
	}
}
