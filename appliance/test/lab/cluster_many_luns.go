package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"

	"golang.org/x/sys/unix"
)

// firstTemporaryLoop is far above the numbers that the kernel hands out to other tests.
const firstTemporaryLoop = 10000

// attachMorePaths gives each node on the shared kernel a path to each of ClusterConfig.MoreLUNs. The lab deletes these
// loop devices at its end, because hundreds of unused devices would slow down all later tests.
func (c *Cluster) attachMorePaths() error {
	control, err := os.OpenFile("/dev/loop-control", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	var numbers []int
	c.lab.onClose(func() error { return errors.Join(removeLoops(control, numbers), control.Close()) })
	c.morePaths = make([][]*Loop, c.config.Nodes)
	for number, made := firstTemporaryLoop, 0; made < c.config.Nodes*len(c.moreLUNs); number++ {
		file := c.moreLUNs[made/c.config.Nodes]
		var dev *os.File
		err := unix.IoctlSetInt(int(control.Fd()), unix.LOOP_CTL_ADD, number)
		if err == nil {
			dev, err = configure(fmt.Sprint("/dev/loop", number), file, 512)
		}
		if errors.Is(err, unix.EEXIST) || errors.Is(err, unix.EBUSY) { // another test has it
			continue
		}
		if err != nil {
			return fmt.Errorf("loop device %d: %w", number, err)
		}
		numbers = append(numbers, number)
		path := &Loop{Path: dev.Name(), File: file.Name(), dev: dev}
		c.lab.onClose(path.Close)
		node := made % c.config.Nodes
		c.morePaths[node] = append(c.morePaths[node], path)
		made++
	}
	return nil
}

// removeLoops deletes loop devices, except those that are in use again.
func removeLoops(control *os.File, numbers []int) error {
	errs := make([]error, len(numbers))
	var all sync.WaitGroup
	for i, number := range numbers {
		all.Go(func() { // each waits for a grace period of the kernel
			if err := unix.IoctlSetInt(int(control.Fd()), unix.LOOP_CTL_REMOVE, number); !errors.Is(err, unix.EBUSY) {
				errs[i] = err
			}
		})
	}
	all.Wait()
	return errors.Join(errs...)
}

// Paths returns the node's paths to the first LUN and, on a shared kernel, to ClusterConfig.MoreLUNs.
func (n *ClusterNode) Paths() []*Loop { return append([]*Loop{n.Path}, n.morePaths...) }

// Crash kills all daemons of a shared kernel at once. It then waits until no LUN is mounted, and kills the guards too.
func (c *Cluster) Crash(ctx context.Context) error {
	for _, n := range c.Nodes {
		n.Signal(syscall.SIGKILL)
	}
	for _, n := range c.Nodes {
		n.Kill()
		for _, path := range n.Paths() {
			if err := Poll(startLimit, path.checkUnmounted); err != nil {
				return err
			}
		}
		if err := n.Host.killProcesses(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (d *Loop) checkUnmounted() error {
	f, err := os.OpenFile(d.Path, os.O_RDONLY|unix.O_EXCL, 0)
	if err != nil {
		return err
	}
	return f.Close()
}
