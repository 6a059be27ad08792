package clusterfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
	"lunar/internal/eventually"
)

const lockedImage = "disk.img"

// lockKind is a way to lock all of a file.
type lockKind struct {
	name                 string
	try, wait, exclusive func(f *os.File) error
	unlock               func(f *os.File) error
}

func byFcntl(command int, kind int16) func(*os.File) error {
	return func(f *os.File) error {
		return unix.FcntlFlock(f.Fd(), command, &unix.Flock_t{Type: kind})
	}
}

func byFlock(how int) func(*os.File) error {
	return func(f *os.File) error { return unix.Flock(int(f.Fd()), how) }
}

var lockKinds = []lockKind{
	{"fcntl", byFcntl(unix.F_SETLK, unix.F_RDLCK), byFcntl(unix.F_SETLKW, unix.F_WRLCK),
		byFcntl(unix.F_SETLK, unix.F_WRLCK), byFcntl(unix.F_SETLK, unix.F_UNLCK)},
	{"OFD", byFcntl(unix.F_OFD_SETLK, unix.F_RDLCK), byFcntl(unix.F_OFD_SETLKW, unix.F_WRLCK),
		byFcntl(unix.F_OFD_SETLK, unix.F_WRLCK), byFcntl(unix.F_OFD_SETLK, unix.F_UNLCK)},
	{"flock", byFlock(unix.LOCK_SH | unix.LOCK_NB), byFlock(unix.LOCK_EX), byFlock(unix.LOCK_EX | unix.LOCK_NB), byFlock(unix.LOCK_UN)},
}

// lockCluster tracks open files, to close them before the volume is ejected.
type lockCluster struct {
	*testCluster
	open []*os.File
}

func (b *lockCluster) openAt(n *lab.ClusterNode) *os.File {
	b.t.Helper()
	f, err := os.OpenFile(b.pathOn(n, lockedImage), os.O_RDWR, 0)
	labtest.Check(b.t, err)
	b.open = append(b.open, f)
	return f
}

func (b *lockCluster) closeAll() {
	for _, f := range b.open {
		_ = f.Close() // some are closed, or of a node that was killed
	}
}

// TestLocks makes programs on all nodes compete for locks while coordinators and nodes change.
func TestLocks(t *testing.T) {
	b := &lockCluster{testCluster: newTestCluster(t)}
	defer b.closeAll()
	_, others := b.roles()
	for _, k := range lockKinds {
		b.compete(k, others[0], others[1])
	}
	b.interruptedWait(others[0], others[1])
	if _, err := exec.LookPath("qemu-system-x86_64"); err == nil {
		b.qemuKeepsOut(others[0], others[1])
	} else {
		t.Log("without a machine of QEMU's:", err)
	}
	b.locksOutliveCoordinators(others[0], others[1])
	b.closeAll()
	b.ejectAndCheck()
}

func (b *lockCluster) compete(k lockKind, one, two *lab.ClusterNode) {
	b.t.Helper()
	here, there := b.openAt(one), b.openAt(two)
	labtest.Check(b.t, k.try(here))
	labtest.Check(b.t, k.try(there)) // both share it
	b.expectRefusal(k, here)
	labtest.Check(b.t, k.unlock(there))
	labtest.Check(b.t, k.exclusive(here))
	b.expectRefusal(k, there)
	got := make(chan error, 1)
	go func() { got <- k.wait(there) }()
	select {
	case err := <-got:
		b.t.Fatalf("%s: does not wait: %v", k.name, err)
	case <-time.After(300 * time.Millisecond):
	}
	labtest.Check(b.t, here.Close())
	labtest.Check(b.t, <-got)
	again := b.openAt(one)
	b.expectRefusal(k, again)
	labtest.Check(b.t, k.unlock(there))
	labtest.Check(b.t, k.exclusive(again))
	labtest.Check(b.t, again.Close())
	b.lockAfterClose(k, there)
	labtest.Check(b.t, there.Close())
}

// lockAfterClose takes a lock at once after its holder has closed the file. The kernel reports a
// close later, on a busy machine even after the grace. Only a request that has waited so long may be
// refused.
func (b *lockCluster) lockAfterClose(k lockKind, f *os.File) {
	b.t.Helper()
	const closeGrace = 100 * time.Millisecond
	began := time.Now()
	err := k.exclusive(f)
	if took := time.Since(began); errors.Is(err, unix.EAGAIN) && took >= closeGrace {
		bars.Missed(b.t, "%s: the lock of a closed file was not free within %v", k.name, took)
		eventually.NoError(b.t, "the lock of a closed file", func() error { return k.exclusive(f) })
		return
	}
	labtest.Check(b.t, err)
}

// isLocked reports whether another open file has an fcntl lock on any of n bytes; 0 means all.
func (b *lockCluster) isLocked(f *os.File, first, n int64) bool {
	b.t.Helper()
	lock := unix.Flock_t{Type: unix.F_WRLCK, Start: first, Len: n}
	labtest.Check(b.t, unix.FcntlFlock(f.Fd(), unix.F_OFD_GETLK, &lock))
	return lock.Type != unix.F_UNLCK
}

func (b *lockCluster) expectRefusal(k lockKind, f *os.File) {
	b.t.Helper()
	if err := k.exclusive(f); !errors.Is(err, unix.EAGAIN) {
		b.t.Errorf("%s: a lock that another node has: %v", k.name, err)
	}
}

// interruptedWait ends a program that waits for a lock.
func (b *lockCluster) interruptedWait(one, two *lab.ClusterNode) {
	b.t.Helper()
	holder := b.openAt(one)
	labtest.Check(b.t, unix.Flock(int(holder.Fd()), unix.LOCK_EX))
	ctx, cancel := context.WithTimeout(b.ctx, time.Second)
	defer cancel()
	began := time.Now()
	cmd := exec.CommandContext(ctx, "flock", b.pathOn(two, lockedImage), "true")
	if err := cmd.Run(); err == nil {
		b.t.Errorf("flock ended with %v after %v", err, time.Since(began))
	}
	bars.PromiseWithMargin(b.t, "an interrupted wait for a lock", time.Since(began), 3*time.Second, 7*time.Second)
	labtest.Check(b.t, holder.Close())
	b.run("flock", "--timeout", "60", b.pathOn(two, lockedImage), "true")
}

// qemuKeepsOut runs QEMU on an image on one node, and expects QEMU's locking error on another.
func (b *lockCluster) qemuKeepsOut(one, two *lab.ClusterNode) {
	b.t.Helper()
	write := []string{"qemu-io", "-f", "raw", "-t", "none", "-c", "write -P 1 0 4k", b.pathOn(two, lockedImage)}
	// QEMU only tests for the locks of others, and a test has no grace for a close.
	watched := b.openAt(two)
	free := func() bool { return !b.isLocked(watched, 0, 0) }
	eventually.True(b.t, "earlier locks are gone", free)
	b.run(write...)
	eventually.True(b.t, "the locks of qemu-io are gone", free)
	machine := exec.CommandContext(b.ctx, "qemu-system-x86_64", "-accel", "tcg", "-m", "16", "-nodefaults", "-display", "none", "-S",
		"-blockdev", "driver=file,node-name=disk,cache.direct=on,filename="+b.pathOn(one, lockedImage),
		"-device", "virtio-blk-pci,drive=disk")
	labtest.Check(b.t, machine.Start())
	const noOtherWriter = 201 // the byte that QEMU locks for that; an earlier qemu-io would keep the machine out
	eventually.True(b.t, "the machine has its locks", func() bool { return b.isLocked(watched, noOtherWriter, 1) })
	labtest.Check(b.t, lab.Poll(20*time.Second, func() error {
		out, err := lab.Run(b.ctx, write...)
		if err == nil || !strings.Contains(out+err.Error(), `Failed to get "write" lock`) {
			return fmt.Errorf("qemu-io on another node: %w: %s", err, out)
		}
		return nil
	}))
	labtest.Check(b.t, machine.Process.Kill())
	_ = machine.Wait()
	eventually.True(b.t, "the locks of the machine are gone", free)
	b.run(write...)
}

// locksOutliveCoordinators moves and kills coordinators while a lock is held, and then kills the
// holder's node.
func (b *lockCluster) locksOutliveCoordinators(holder, rival *lab.ClusterNode) {
	b.t.Helper()
	k := lockKinds[1]
	f := b.openAt(holder)
	b.lockAfterClose(k, f)
	b.expectRefusal(k, b.openAt(rival))
	labtest.Check(b.t, b.Move(b.ctx, holder))
	b.expectRefusal(k, b.openAt(rival))
	var third *lab.ClusterNode
	for _, n := range b.Nodes {
		if n != holder && n != rival {
			third = n
		}
	}
	labtest.Check(b.t, b.Move(b.ctx, third))
	b.expectRefusal(k, b.openAt(rival))
	third.Kill()
	b.expectRefusal(k, b.openAt(rival)) // waits for the next coordinator
	_, err := f.WriteAt(make([]byte, 4096), 0)
	labtest.Check(b.t, err)
	labtest.Check(b.t, third.Restart(b.ctx))
	holder.Kill()
	began := time.Now()
	labtest.Check(b.t, k.wait(b.openAt(rival)))
	b.t.Logf("the lock of a killed node was free after %v", time.Since(began).Round(time.Millisecond))
	labtest.Check(b.t, holder.Restart(b.ctx))
}
