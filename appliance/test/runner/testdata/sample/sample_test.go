// Package sample has a test for each way in which one can end.
package sample

import (
	"os"
	"syscall"
	"testing"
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
