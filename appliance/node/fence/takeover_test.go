package fence

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
	"unsafe"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"lunar/appliance/node/fence/guard"
	"lunar/datapath/device/loopdev"
	"lunar/internal/eventually"
)

// The environment of a child that is a coordinator's daemon: its device, and whether it has a
// guard.
const (
	zombieDevice = "LUNAR_TEST_DEVICE"
	zombieGuard  = "LUNAR_TEST_GUARD"
	zombieLease  = "LUNAR_TEST_LEASE"
)

func TestMain(m *testing.M) {
	guard.Main()
	_ = os.Setenv("GORACE", "atexit_sleep_ms=0") // the race detector delays each exit by a second
	if dev := os.Getenv(zombieDevice); dev != "" {
		if err := coordinate(dev); err != nil {
			fmt.Fprintln(os.Stderr, "child:", err)
			os.Exit(1)
		}
		return
	}
	goleak.VerifyTestMain(m)
}

// fsBytes is the file system's size; the rest of the device is for raw writes.
const (
	fsBytes   = 320 << 20
	diskBytes = fsBytes + 8<<20
)

// coordinate mounts the device and writes, to files through the page cache, to files directly and
// to the raw device, until it is killed.
func coordinate(dev string) error {
	root, err := loopdev.Mount(dev)
	if err != nil {
		return err
	}
	if os.Getenv(zombieGuard) != "" {
		g, err := guard.Start(context.Background(), guard.Options{})
		if err != nil {
			return err
		}
		lease, err := time.ParseDuration(os.Getenv(zombieLease))
		if err != nil {
			return err
		}
		if err := errors.Join(g.Add("Volume1", root), g.Renew(guard.Now()+lease)); err != nil {
			return err
		}
		go func() {
			for ; ; time.Sleep(lease / 10) {
				_ = g.Renew(guard.Now() + lease)
			}
		}()
	}
	raw, err := os.OpenFile(dev, os.O_RDWR|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	go func() {
		for b, i := aligned(4096), int64(0); ; i++ {
			_, _ = raw.WriteAt(b, fsBytes+i%1024*4096)
		}
	}()
	fmt.Printf("ready %d\n", root.Fd())
	for i := 0; ; i++ {
		name := "/proc/self/fd/" + strconv.Itoa(int(root.Fd())) + "/f" + strconv.Itoa(i%500)
		_ = os.WriteFile(name, make([]byte, 20000), 0o600) // keep writing despite errors
		if i%50 == 0 {
			time.Sleep(time.Millisecond)
		}
	}
}

func aligned(n int) []byte {
	b := make([]byte, n+4096)
	at := int(-uintptr(unsafe.Pointer(&b[0])) & 4095)
	return b[at : at+n]
}

// twoPathDisk returns two paths to one disk with XFS.
func twoPathDisk(t *testing.T) (a, b *loopdev.Loop) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root: mounts")
	}
	if _, err := exec.LookPath("mkfs.xfs"); err != nil {
		t.Skip(err)
	}
	san, err := loopdev.NewSAN(filepath.Join(t.TempDir(), "lun"), diskBytes)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := san.Close(); err != nil {
			t.Error(err)
		}
	})
	if a, err = san.Connect(loopdev.Options{}); err == nil {
		b, err = san.Connect(loopdev.Options{})
	}
	if err != nil {
		t.Fatal(err)
	}
	mkfs(t, a.Path)
	return a, b
}

func mkfs(t *testing.T, dev string) {
	t.Helper()
	out, err := exec.Command("mkfs.xfs", "-q", "-f", "-d", "size="+strconv.Itoa(fsBytes), "-l", "size=64m", dev).CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
}

type childDaemon struct {
	cmd  *exec.Cmd
	root *os.File // its mount
	log  *bufio.Reader
	pipe *os.File
}

func startChildDaemon(t *testing.T, dev string, guarded bool, lease time.Duration) *childDaemon {
	t.Helper()
	z := &childDaemon{cmd: exec.Command("/proc/self/exe")}
	z.cmd.Env = append(os.Environ(), zombieDevice+"="+dev, zombieLease+"="+lease.String())
	if guarded {
		z.cmd.Env = append(z.cmd.Env, zombieGuard+"=1")
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	z.cmd.Stderr = w
	out, err := z.cmd.StdoutPipe()
	if err == nil {
		err = z.cmd.Start()
	}
	w.Close()
	if err != nil {
		t.Fatal(err)
	}
	z.log, z.pipe = bufio.NewReader(r), r
	var fd int
	if _, err := fmt.Fscanf(out, "ready %d\n", &fd); err != nil {
		rest, _ := z.log.ReadString(0)
		t.Fatal(err, rest)
	}
	root, err := unix.Open(fmt.Sprintf("/proc/%d/fd/%d", z.cmd.Process.Pid, fd), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	z.root = os.NewFile(uintptr(root), "zombie's mount")
	return z
}

// end kills what is left and waits until its mount is gone.
func (z *childDaemon) end() {
	_ = z.cmd.Process.Kill()
	_ = z.cmd.Wait()
	_, _ = io.Copy(io.Discard, z.log)
	_ = errors.Join(z.root.Close(), z.pipe.Close())
}

// sectorsWritten returns the loop device's count of written sectors.
func sectorsWritten(t *testing.T, dev string) int64 {
	t.Helper()
	b, err := os.ReadFile("/sys/block/" + filepath.Base(dev) + "/stat")
	if err != nil {
		t.Fatal(err)
	}
	n, err := strconv.ParseInt(strings.Fields(string(b))[6], 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

const (
	takeoverFiles = 50
	leaseTime     = 3 * time.Second // which a child renews in time even on a busy machine
	leaseMargin   = time.Second     // in which the guard must kill the daemon and shut its volume down
)

// takeover stops a coordinator, waits as the lease method does, mounts through the other path and
// resumes the old coordinator. It returns the sectors that the old one wrote afterwards, and the
// number of the new one's files that are intact.
func takeover(t *testing.T, guarded bool) (late int64, whole int) {
	a, b := twoPathDisk(t)
	z := startChildDaemon(t, a.Path, guarded, leaseTime)
	defer z.end()
	eventually.NoError(t, "the old coordinator's files", func() error {
		_, err := os.Stat(fmt.Sprintf("/proc/self/fd/%d/f499", z.root.Fd()))
		return err
	})
	if err := z.cmd.Process.Signal(unix.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	o := baseOptions()
	o.AllowUnfenced = true
	o.Lease = LeaseOptions{TTL: leaseTime, InFlight: 200 * time.Millisecond, Margin: leaseMargin}
	f, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Fence(t.Context(), Victim{Node: testNode(2)}); err != nil {
		t.Fatal(err)
	}
	before := sectorsWritten(t, a.Path)
	root, err := loopdev.Mount(b.Path)
	if err != nil {
		t.Fatal(err)
	}
	for i := range takeoverFiles {
		name := fmt.Sprintf("/proc/self/fd/%d/new%d", root.Fd(), i)
		if err := os.WriteFile(name, []byte(name), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := unix.Syncfs(int(root.Fd())); err != nil {
		t.Fatal(err)
	}
	_ = unix.Syncfs(int(z.root.Fd())) // the kernel would do this within 30 s
	_ = z.cmd.Process.Signal(unix.SIGCONT)
	time.Sleep(400 * time.Millisecond)
	late = sectorsWritten(t, a.Path) - before
	z.end()
	root.Close()
	waitUnmounted(t, b.Path)
	return late, countIntactFiles(b.Path)
}

// waitUnmounted waits until the kernel has released the device.
func waitUnmounted(t *testing.T, dev string) {
	t.Helper()
	eventually.NoError(t, "the end of the mount of "+dev, func() error {
		fd, err := unix.Open(dev, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0)
		if err == nil {
			unix.Close(fd)
		}
		return err
	})
}

func countIntactFiles(dev string) (whole int) {
	root, err := loopdev.Mount(dev)
	if err != nil {
		return 0
	}
	defer root.Close()
	for i := range takeoverFiles {
		got, err := os.ReadFile(fmt.Sprintf("/proc/self/fd/%d/new%d", root.Fd(), i))
		if err == nil && regexp.MustCompile(fmt.Sprintf(`^/proc/self/fd/\d+/new%d$`, i)).Match(got) {
			whole++
		}
	}
	return whole
}

// A coordinator resumes after being stopped past its deadline. With a guard it writes no sector.
// Without one, process and kernel destroy the new coordinator's files, which shows that the test
// can fail.
//
// The successor waits only for the lease, as it does when it cannot reach the guard. The test must
// never wait for the guard: a late guard leaves the old mount alive, whose log and dirty pages then
// overwrite what the successor has written.
func TestStoppedCoordinator(t *testing.T) {
	loopdev.NeedsDirect(t)
	late, whole := takeover(t, true)
	t.Logf("with the guard: %d late sectors, %d of %d files whole", late, whole, takeoverFiles)
	if late != 0 || whole != takeoverFiles {
		t.Error("late writes")
	}
	late, whole = takeover(t, false)
	t.Logf("without: %d late sectors, %d of %d files whole", late, whole, takeoverFiles)
	if late == 0 {
		t.Error("without a guard nothing was late: this test proves nothing")
	}
}

// fenceRuns is how many deaths TestDeathToShutdown measures: LUNAR_RUNS, or 5.
func fenceRuns() int {
	if n, err := strconv.Atoi(os.Getenv("LUNAR_RUNS")); err == nil && n > 0 {
		return n
	}
	return 5
}

// TestDeathToShutdown measures the time from SIGKILL to the volume's shutdown, and checks that no
// write follows.
func TestDeathToShutdown(t *testing.T) {
	loopdev.NeedsDirect(t)
	a, _ := twoPathDisk(t)
	var took []time.Duration
	for range fenceRuns() {
		z := startChildDaemon(t, a.Path, true, time.Hour)
		time.Sleep(20 * time.Millisecond)
		began := guard.Now()
		if err := z.cmd.Process.Kill(); err != nil {
			t.Fatal(err)
		}
		took = append(took, z.shutDownAt(t)-began)
		_ = z.cmd.Wait() // its own writes in flight are over
		before := sectorsWritten(t, a.Path)
		_ = unix.Syncfs(int(z.root.Fd()))
		z.end()
		waitUnmounted(t, a.Path)
		if late := sectorsWritten(t, a.Path) - before; late != 0 {
			t.Errorf("%d sectors were written after the shutdown", late)
		}
	}
	slices.Sort(took)
	t.Logf("from kill -9 to the end of the shutdown, %d runs: p50 %v, p99 %v, worst %v", len(took), took[len(took)/2], took[len(took)*99/100], took[len(took)-1])
	if slowest := took[len(took)-1]; slowest > leaseMargin { // a daemon may die just before its deadline
		t.Errorf("the slowest shutdown took %v, but a successor allows only %v", slowest, leaseMargin)
	}
}

var shutDownLine = regexp.MustCompile(`msg="volume shut down".* at=(\d+) error=none`)

// shutDownAt reads the guard's log up to the volume's shutdown.
func (z *childDaemon) shutDownAt(t *testing.T) time.Duration {
	t.Helper()
	for {
		line, err := z.log.ReadString('\n')
		if m := shutDownLine.FindStringSubmatch(line); m != nil {
			at, _ := strconv.ParseInt(m[1], 10, 64)
			return time.Duration(at)
		}
		if err != nil {
			t.Fatal("the guard did not shut the volume down:", err)
		}
	}
}

// The guard keeps a mount alive until Remove, and refuses to exit before that.
func TestGuardHoldsMounts(t *testing.T) {
	a, _ := twoPathDisk(t)
	root, err := loopdev.Mount(a.Path)
	if err != nil {
		t.Fatal(err)
	}
	g, err := guard.Start(t.Context(), guard.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := g.Add("Volume1", root); err != nil {
		t.Fatal(err)
	}
	for _, err := range []error{g.Add("Volume1", root), g.Close()} {
		if !errors.Is(err, guard.ErrRefused) {
			t.Error(err)
		}
	}
	root.Close()
	if _, err := unix.Open(a.Path, unix.O_RDONLY|unix.O_EXCL|unix.O_CLOEXEC, 0); !errors.Is(err, unix.EBUSY) {
		t.Error("the guard holds nothing:", err)
	}
	if err := g.Remove("Volume1"); err != nil {
		t.Fatal(err)
	}
	waitUnmounted(t, a.Path)
	if err := g.Close(); err != nil {
		t.Fatal(err)
	}
}
