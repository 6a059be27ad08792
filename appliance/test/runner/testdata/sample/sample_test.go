// Package sample has a test for each way in which one can end.
package sample

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"lunar/internal/bars"
)

func TestPasses(t *testing.T) { t.Log("--- FAIL: TestQuoted (0.00s)") }

func TestFails(t *testing.T) {
	t.Run("part", func(t *testing.T) { t.Error("a wrong block") })
}

func TestSkipsForASuite(t *testing.T) { t.Skip("make suite NAME=web runs it") }

func TestSkipsForATool(t *testing.T) {
	for name, reason := range map[string]string{"tool": "needs qemu-io", "kernel": "this kernel has no BTF"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			t.Log("make check")
			t.Skip(reason)
		})
	}
}

func TestIsKilled(*testing.T) {
	_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
	select {}
}

func TestMissesABar(t *testing.T) { bars.AtMost(t, "a move", 2*time.Second, time.Second) }

func TestSkipsForAnotherSuite(t *testing.T) { t.Skip("make suite NAME=csi runs it") }

func TestLeavesAProcess(t *testing.T) {
	cmd := exec.Command("sleep", "600")
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Logf("started process %d;", cmd.Process.Pid)
	_ = cmd.Wait()
}
