package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab/kernel"
	"lunar/appliance/test/lab/vdisk"
	"lunar/datapath/device/loopdev"
)

// This file injects faults into a node. Each fault has a method that undoes it.

// Freeze stops the daemon with SIGSTOP.
func (n *ClusterNode) Freeze(ctx context.Context) error {
	if err := n.refuseLiveMountOnHost(ctx); err != nil {
		return err
	}
	n.Signal(syscall.SIGSTOP)
	return nil
}

// ErrHostKernel refuses a fault that needs ClusterConfig.OwnKernels.
var ErrHostKernel = errors.New("a coordinator on the host's kernel must not be stopped or isolated")

// refuseLiveMountOnHost guards the faults that leave a node's mounts alive while the other nodes take them over. Only
// the guard's deadline then keeps two mounts of one disk apart, and a late guard could crash the host's kernel.
func (n *ClusterNode) refuseLiveMountOnHost(ctx context.Context) error {
	if n.Host.hasKernel() || loopdev.OwnKernel() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, startLimit)
	defer cancel()
	volumes, err := n.API.Volumes(ctx)
	for i := range volumes {
		if volumes[i].Coordinator == n.Name {
			return fmt.Errorf("node %s coordinates %s: %w", n.Name, volumes[i].Name, ErrHostKernel)
		}
	}
	return err
}

// Thaw resumes the daemon after Freeze.
func (n *ClusterNode) Thaw() { n.Signal(syscall.SIGCONT) }

// CutPath makes all I/O on the node's path to the LUN fail.
func (n *ClusterNode) CutPath() error {
	if n.Host.hasKernel() {
		return n.onDisk(func(d *vdisk.Disk) { d.Fail(true) })
	}
	return loopdev.Cut(n.Path.Path)
}

// RestorePath undoes CutPath.
func (n *ClusterNode) RestorePath() error {
	if n.Host.hasKernel() {
		return n.onDisk(func(d *vdisk.Disk) { d.Fail(false) })
	}
	return loopdev.Restore(n.Path.Path)
}

// SlowPath delays each I/O on the node's path to the LUN; 0 ends that. It needs OwnKernels.
func (n *ClusterNode) SlowPath(delay time.Duration) error {
	return n.onDisk(func(d *vdisk.Disk) { d.Slow(delay) })
}

// StallPath delays the next I/O on the node's path to the LUN, while others pass it. A write reaches
// the LUN at the end of the delay. It needs OwnKernels.
func (n *ClusterNode) StallPath(delay time.Duration) error { return n.Stall(vdisk.Stall{For: delay}) }

// Stall is StallPath for a chosen I/O.
func (n *ClusterNode) Stall(s vdisk.Stall) error {
	return n.onDisk(func(d *vdisk.Disk) { d.Stall(s) })
}

// FailOneIO makes one I/O on the node's path to the LUN fail; nil withdraws that. It needs OwnKernels.
func (n *ClusterNode) FailOneIO(f *vdisk.Failure) error {
	return n.onDisk(func(d *vdisk.Disk) { d.FailOne(f) })
}

// SetBadSector gives the LUN a bad sector on all nodes' paths; nil removes it. It needs OwnKernels.
func (c *Cluster) SetBadSector(b *vdisk.BadSector) error {
	for _, n := range c.Nodes {
		if err := n.onDisk(func(d *vdisk.Disk) { d.SetBadSector(b) }); err != nil {
			return err
		}
	}
	return nil
}

func (n *ClusterNode) onDisk(do func(*vdisk.Disk)) error {
	if n.disk == nil {
		return fmt.Errorf("node %s has no kernel of its own with a path to the LUN", n.Name)
	}
	do(n.disk)
	return nil
}

// Suspend stops the node's whole kernel, whose clocks go on. Calls that run something on the node wait
// for Resume. It needs OwnKernels.
func (n *ClusterNode) Suspend() {
	m := n.Host.own.machine.Load()
	m.Suspend()
	n.cluster.lab.onClose(func() error { m.Resume(); return nil }) // so that its daemon can stop
}

// Resume undoes Suspend.
func (n *ClusterNode) Resume() {
	n.Host.own.machine.Load().Resume()
	_ = n.Host.applyCarriers(context.Background()) // fails only with the kernel
}

// CutNetwork takes down the node's link to Cluster.Network.
func (n *ClusterNode) CutNetwork(ctx context.Context) error {
	if n.cluster.Second == nil {
		return n.Isolate(ctx)
	}
	return n.Host.Cut(ctx, n.cluster.Network)
}

// RestoreNetwork undoes CutNetwork.
func (n *ClusterNode) RestoreNetwork(ctx context.Context) error {
	return n.Host.Restore(ctx, n.cluster.Network)
}

// Isolate takes down the node's links to all networks except Cluster.Front.
func (n *ClusterNode) Isolate(ctx context.Context) error {
	if err := n.refuseLiveMountOnHost(ctx); err != nil {
		return err
	}
	return n.eachClusterNetwork(ctx, n.Host.Cut)
}

// Reconnect undoes Isolate.
func (n *ClusterNode) Reconnect(ctx context.Context) error {
	return n.eachClusterNetwork(ctx, n.Host.Restore)
}

func (n *ClusterNode) eachClusterNetwork(ctx context.Context, do func(context.Context, *Network) error) (err error) {
	if n.cluster.Second != nil {
		err = do(ctx, n.cluster.Second)
	}
	return errors.Join(err, do(ctx, n.cluster.Network))
}

// stateDisk mounts a file system in memory on a node's state directory, unless size is 0.
func (l *Lab) stateDisk(node string, size int64) error {
	if size == 0 {
		return nil
	}
	dir := l.Path(node + "-state")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := unix.Mount("lunar-state", dir, "tmpfs", 0, fmt.Sprintf("size=%d,mode=700", size)); err != nil {
		return fmt.Errorf("state disk of %s: %w", node, err)
	}
	l.onClose(func() error { return unix.Unmount(dir, unix.MNT_DETACH) })
	return nil
}

// fillScript takes most of the space without writing it, and the rest by writes until they fail.
const fillScript = "cd " + stateDir + ` && { test -e filler || fallocate -l 1T filler; cat /dev/zero >>filler; } 2>&1 |
	grep -q "No space"`

// FillState uses up the free space of the node's state disk. It needs ClusterConfig.StateSize.
func (n *ClusterNode) FillState() error {
	if n.cluster.config.StateSize == 0 {
		return fmt.Errorf("node %s has no state disk of its own", n.Name)
	}
	if n.Host.hasKernel() {
		_, err := n.Run(context.Background(), "sh", "-c", fillScript)
		return err
	}
	f, err := os.OpenFile(n.path("state/filler"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	for zeroes := make([]byte, 64<<10); err == nil; {
		_, err = f.Write(zeroes)
	}
	if errors.Is(err, unix.ENOSPC) {
		err = nil
	}
	return errors.Join(err, f.Close())
}

// StallState holds all I/O of the node's state disk for that long, and returns afterwards. It needs OwnKernels.
func (n *ClusterNode) StallState(length time.Duration) {
	for end := time.Now().Add(length); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		n.state.Slow(time.Until(end))
	}
	n.state.Slow(0)
}

// FreeState undoes FillState.
func (n *ClusterNode) FreeState() error {
	if n.Host.hasKernel() {
		_, err := n.Run(context.Background(), "rm", stateDir+"/filler")
		return err
	}
	return os.Remove(n.path("state/filler"))
}

// PowerOff is a power failure. A kernel of its own is killed, and loses what it had not written. On a
// shared one, the node's cluster networks and its path to the LUN are cut before daemon and guard are
// killed, so that no other node is notified.
func (n *ClusterNode) PowerOff(ctx context.Context) error {
	if n.Host.hasKernel() {
		n.Host.PowerOff()
		return nil
	}
	err := errors.Join(n.eachClusterNetwork(ctx, n.Host.Cut), n.CutPath())
	guards := n.guardPIDs()
	for _, pid := range guards {
		_ = unix.Kill(pid, unix.SIGKILL)
	}
	n.Kill()
	if len(guards) == 0 {
		err = errors.Join(err, fmt.Errorf("node %s has no guard", n.Name))
	}
	return err
}

// PowerOn starts the machine again.
func (n *ClusterNode) PowerOn(ctx context.Context) error {
	if n == n.cluster.Witness {
		return errors.Join(n.Reconnect(ctx), n.Start(ctx))
	}
	if err := errors.Join(n.RestorePath(), n.Reconnect(ctx)); err != nil {
		return err
	}
	return n.Restart(ctx)
}

// Restart starts a daemon that has ended, as its service manager would, and waits until the LUN is
// there. It boots a kernel that is off.
func (n *ClusterNode) Restart(ctx context.Context) error {
	select {
	case <-n.Exited():
	case <-time.After(startLimit):
		return fmt.Errorf("node %s still runs", n.Name)
	}
	return n.StartServing(ctx, ClusterTarget)
}

// StartServing starts the daemon, and waits until it has the first LUN of a target.
func (n *ClusterNode) StartServing(ctx context.Context, target string) error {
	if err := n.Start(ctx); err != nil {
		return err
	}
	return n.AwaitLUN(ctx, target)
}

// RestartIfExited restarts the daemon if it exits within waitLimit, and in either case waits for
// its LUN. It is for faults that a node may or may not survive.
func (n *ClusterNode) RestartIfExited(ctx context.Context, waitLimit time.Duration) error {
	select {
	case <-n.Exited():
		return n.Restart(ctx)
	case <-time.After(waitLimit):
	}
	err := n.AwaitLUN(ctx, ClusterTarget)
	if errors.Is(err, kernel.ErrOff) {
		return n.Restart(ctx)
	}
	return err
}

// killProcesses kills all processes of the host. A guard outlives its daemon for a while to answer
// other nodes.
func (h *Host) killProcesses(ctx context.Context) error {
	out, err := Run(ctx, "ip", "netns", "pids", h.Namespace)
	if err != nil {
		return err
	}
	for _, pid := range parseInts(out) {
		_ = unix.Kill(pid, unix.SIGKILL)
	}
	return Poll(startLimit, func() error {
		out, err := Run(ctx, "ip", "netns", "pids", h.Namespace)
		if err == nil && strings.TrimSpace(out) != "" {
			err = fmt.Errorf("processes are left on host %s: %s", h.Namespace, strings.Fields(out))
		}
		return err
	})
}

// availableMemory returns MemAvailable in bytes, or 0 if it is unknown.
func availableMemory() int64 {
	text, err := os.ReadFile("/proc/meminfo")
	if err != nil {
		return 0
	}
	_, rest, _ := strings.Cut(string(text), "MemAvailable:")
	if words := strings.Fields(rest); len(words) > 0 {
		if n, err := strconv.ParseInt(words[0], 10, 64); err == nil {
			return n << 10
		}
	}
	return 0
}

func parseInts(s string) []int {
	var out []int
	for _, word := range strings.Fields(s) {
		if n, err := strconv.Atoi(word); err == nil {
			out = append(out, n)
		}
	}
	return out
}
