package guard

import (
	"fmt"
	"io"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/loopdev"
)

// childDevice is the environment variable with a device that a child has its guard watch.
const childDevice = "LUNAR_GUARD_TEST_DEVICE"

// reportStopQueueing stands in for multipath in the guards of these tests.
func reportStopQueueing(path string) (bool, error) {
	fmt.Fprintln(os.Stderr, "stop queueing on", path)
	return false, nil
}

func watchInChild(g *Guard, path string) {
	fd, err := unix.Open(path, unix.O_RDWR|unix.O_CLOEXEC, 0)
	if err == nil {
		err = g.Watch("V", path, fd)
	}
	if err != nil {
		panic(err)
	}
}

// No peer asks here. The exclusive open stands for a mount that queued writes keep alive.
func TestFailsTheQueueUntilTheDeviceIsIdle(t *testing.T) {
	t.Parallel()
	path := loopdev.Scratch(t, 1<<20, loopdev.Options{}).Path
	cmd, lines, _ := startDaemon(t, time.Hour, childDevice+"="+path)
	busy, err := os.OpenFile(path, os.O_RDONLY|unix.O_EXCL, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer busy.Close()
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	readUntil(t, lines, "the daemon is gone")
	for range 3 {
		readUntil(t, lines, "stop queueing on "+path)
	}
	busy.Close()
	began := time.Now()
	if _, err := io.Copy(io.Discard, lines); err != nil || time.Since(began) > 30*time.Second {
		t.Errorf("the guard went on for %v with an idle device: %v", time.Since(began), err)
	}
}
