package lab

import (
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// PIDs returns the process IDs of the daemon and its guard. It is for a shared kernel.
func (n *ClusterNode) PIDs() []int { return append([]int{n.PID()}, n.guardPIDs()...) }

// KillGuard kills the node's guard and waits for its replacement.
func (n *ClusterNode) KillGuard() error {
	find, kill := n.guardPIDs, unix.Kill
	if n.Host.hasKernel() {
		find = func() []int { return n.Host.daemonChildren(false) }
		kill = n.Host.signalInKernel
	}
	was := find()
	for _, pid := range was {
		_ = kill(pid, unix.SIGKILL)
	}
	return Poll(startLimit, func() error {
		if now := find(); len(was) == 0 || len(now) == 0 || now[0] == was[0] {
			return fmt.Errorf("node %s had the guard %v and has %v", n.Name, was, now)
		}
		return nil
	})
}

// guardPIDs finds the guard by listing the daemon's children.
func (n *ClusterNode) guardPIDs() []int {
	files, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", n.PID()))
	var out []int
	for _, f := range files {
		text, err := os.ReadFile(f)
		if err != nil {
			continue
		}
		out = append(out, parseInts(string(text))...)
	}
	return out
}
