package daemon

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/service/backup/encryption"
	"lunar/appliance/service/snapshot/hook"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
)

// asLunard, set in the environment, makes the test binary a lunard.
const asLunard = "LUNAR_TEST_LUNARD"

func TestMain(m *testing.M) {
	faultdisk.Main()
	guard.Main()
	hook.Main()
	encryption.UseWeakKeysInTests()
	if os.Getenv(asLunard) != "" {
		os.Exit(Command(os.Args[1:], os.Stdout, os.Stderr))
	}
	if os.Getenv(subprocessEnv) != "" {
		os.Exit(m.Run())
	}
	goleak.VerifyTestMain(m)
}

// subprocessEnv is the environment variable that names the one test that a child process runs.
const subprocessEnv = "LUNAR_TEST_APART"

// subprocessLimit bounds a test in a child process.
const subprocessLimit = 5 * time.Minute

// lastLogEntry finds what a test logged last in its output.
var lastLogEntry = regexp.MustCompile(`(?s).*_test\.go:\d+: ([^\n]*).*`)

// inOwnProcess reruns the test in a child process, and reports whether the caller is that child.
// Several etcd members in one process leak goroutines, and a guard kills the whole process.
// The children run side by side, each in its own network namespace.
func inOwnProcess(t *testing.T) bool {
	t.Helper()
	if os.Getenv(subprocessEnv) == t.Name() {
		must(t, exec.Command("ip", "link", "set", "lo", "up").Run())
		return true
	}
	if os.Geteuid() != 0 {
		t.Skip("needs root: network namespaces, loop devices, mounts")
	}
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), subprocessLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[0], "-test.run", "^"+t.Name()+"$", "-test.v", "-test.timeout", subprocessLimit.String())
	cmd.Env = append(os.Environ(), subprocessEnv+"="+t.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	if before, _, skipped := bytes.Cut(out, []byte("--- SKIP")); skipped {
		t.Skipf("%s", lastLogEntry.ReplaceAll(before, []byte("$1")))
	}
	return false
}

const iqn = "iqn.2026-01.io.lunar:test"

// testNode holds a node's configuration and directories across restarts of its daemon.
type testNode struct {
	t      *testing.T
	config config.Config
	log    bytes.Buffer
	daemon *Daemon // nil while stopped
	client *api.Client

	logOptions *slog.HandlerOptions
}

func newTestNode(t *testing.T) *testNode {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root: loop devices, mounts, io_uring's locked memory")
	}
	// t.TempDir's path would be too long for a socket.
	dir, err := os.MkdirTemp("", "lunard")
	must(t, err)
	b := &testNode{t: t, config: config.Default()}
	b.config.StateDir = filepath.Join(dir, "state")
	b.config.Socket = filepath.Join(dir, "sock")
	b.config.Node.Name = "n1"
	b.config.Metrics.Listen = "127.0.0.1:0"
	b.config.Replication.Address = "127.0.0.1:0"
	b.config.ISCSI.Portals = []string{"127.0.0.1:0"}
	b.config.Engine.Rings = 2
	b.config.Engine.BufferPoolMiB = 32
	t.Cleanup(func() {
		b.stop()
		must(t, os.RemoveAll(dir))
		if t.Failed() {
			t.Log(b.log.String())
		}
	})
	return b
}

// start opens the daemon in this process.
func (b *testNode) start() *api.Client {
	b.t.Helper()
	var err error
	b.daemon, err = Open(b.t.Context(), b.config, b.daemonLog())
	must(b.t, err)
	b.client = api.NewClient(b.config.Socket)
	return b.client
}

func (b *testNode) stop() {
	b.t.Helper()
	if b.daemon == nil {
		return
	}
	b.client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := b.daemon.Close(ctx); err != nil {
		b.t.Errorf("stop: %v", err)
	}
	b.daemon = nil
}

func (b *testNode) restart() *api.Client {
	b.t.Helper()
	b.stop()
	return b.start()
}

// portal returns the daemon's iSCSI address.
func (b *testNode) portal() string { return b.daemon.Portals()[0].String() }

// disk creates a block device whose WWID lasts as long as its file. The cleanup stops the daemon
// before removing it.
func (b *testNode) disk() string {
	b.t.Helper()
	path := disk(b.t)
	b.t.Cleanup(b.stop)
	return path
}

func disk(t *testing.T) string {
	t.Helper()
	return loopdev.Scratch(t, 512<<20, loopdev.Options{}).Path
}

// exportImage creates a volume with an image and exports that as LUN 0.
func (b *testNode) exportImage(device string) {
	b.t.Helper()
	b.exportImageOn(device, "xfs")
}

func (b *testNode) exportImageOn(device, fs string) {
	b.t.Helper()
	ctx := b.t.Context()
	_, err := b.client.AddVolume(ctx, api.AddVolume{Device: device, Format: fs})
	must(b.t, err)
	_, err = b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/disk.img", Size: 64 << 20})
	must(b.t, err)
	_, err = b.client.CreateTargetFor(ctx, iqn, api.AllInitiators)
	must(b.t, err)
	_, err = b.client.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img"})
	must(b.t, err)
}

// qemuIO runs commands on LUN 0 through QEMU's initiator. user is empty or "USER%SECRET@".
func qemuIO(t *testing.T, portal, user string, commands ...string) error {
	t.Helper()
	path, err := exec.LookPath("qemu-io")
	if err != nil {
		t.Skip("needs qemu-io (package qemu-utils) and QEMU's iSCSI driver (qemu-block-extra)")
	}
	args := []string{"-f", "raw"}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	args = append(args, fmt.Sprintf("iscsi://%s%s/%s/0", user, portal, iqn))
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	out, err := exec.CommandContext(ctx, path, args...).CombinedOutput()
	if err == nil && bytes.Contains(out, []byte("verification failed")) {
		err = errors.New("the data differs")
	}
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// minWait is the lower bound of test timeouts, because the machine may be busy.
const minWait = time.Minute

func freePort(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	return l.Addr().String()
}

func (b *testNode) daemonLog() *slog.Logger {
	return slog.New(slog.NewTextHandler(&b.log, b.logOptions))
}
