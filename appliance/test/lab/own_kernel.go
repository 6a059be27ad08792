package lab

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"lunar/appliance/test/lab/kernel"
	"lunar/appliance/test/lab/vdisk"
)

// Paths in a node's own kernel.
const (
	stateDisk    = "/dev/vda"
	lunDisk      = "/dev/vdb"
	otherDisk    = "/dev/vdc"
	stateDir     = "/var/lib/lunar-lab"
	daemonSocket = "/run/lunard.sock"
)

// callLimit bounds what the lab itself asks of a kernel.
const callLimit = time.Minute

// ownKernel is the kernel of a Host, across its boots.
type ownKernel struct {
	name  string
	mib   int // of memory
	disks []*vdisk.Disk
	setUp string // commands of the shell, run after each boot
	// serve, if not nil, runs beside each boot until that kernel or ctx ends.
	serve func(ctx context.Context, m *kernel.Machine)
	// off, if not nil, is called after each end of the kernel, when its I/O has ended.
	off func()

	machine atomic.Pointer[kernel.Machine] // nil before the first boot
	daemon  atomic.Pointer[daemon]         // the latest

	life    context.Context //nolint:containedctx // ends at the lab's end
	workers sync.WaitGroup  // the goroutines that end with life

	power  sync.Mutex      // held by PowerOff; guards buried
	buried *kernel.Machine // the last one that PowerOff has dealt with

	forwards atomic.Uint32 // numbers the sockets of Forward

	mu     sync.Mutex // guards cards and atBoot
	cards  []*networkCard
	atBoot [][]string // commands, run after setUp
}

// daemon is a program that startDaemon has started.
type daemon struct {
	*Process
	innerPID int
}

func (h *Host) hasKernel() bool { return h != nil && h.own != nil }

// giveKernel makes the host run its programs in a kernel that boots with its first daemon. The caller
// then joins the host to networks.
func (h *Host) giveKernel(k *ownKernel) {
	var end context.CancelFunc
	k.life, end = context.WithCancel(context.Background())
	h.own = k
	h.lab.onClose(func() error {
		h.PowerOff()
		end()
		k.workers.Wait()
		return h.collectRecording()
	})
}

// PowerOn boots the host's own kernel unless it runs. ClusterNode.PowerOn also starts lunard.
func (h *Host) PowerOn(ctx context.Context) error {
	k, l := h.own, h.lab
	if m := k.machine.Load(); m != nil && !m.Off() {
		return nil
	}
	h.PowerOff() // the kernel may have ended by itself
	c := kernel.Config{
		Namespace: h.Namespace, Dir: l.Path(k.name + "-kernel"), Console: l.logPath(k.name + "-kernel"), MiB: k.mib,
		Taps: k.taps(), Shared: []string{l.Dir}, Pinned: l.PinKernels, ClockAhead: l.ClockAhead,
	}
	for _, d := range k.disks {
		c.Disks = append(c.Disks, d.Socket)
	}
	m, err := kernel.Boot(ctx, c)
	if err != nil {
		return err
	}
	k.machine.Store(m)
	if k.serve != nil {
		k.workers.Go(func() { k.serve(k.life, m) })
	}
	commands := [][]string{{"sh", "-ec", k.setUp + k.cardScript()}}
	k.mu.Lock()
	commands = append(commands, k.atBoot...)
	k.mu.Unlock()
	for _, argv := range commands {
		if _, err := h.runInKernel(ctx, argv...); err != nil {
			return err
		}
	}
	return h.applyCarriers(ctx)
}

// PowerOff ends the host's own kernel, whose peers get no last packet. It returns when the kernel is
// gone, its I/O has ended and its daemon counts as exited. It spares a kernel that is still booting,
// which has nothing of the one before.
func (h *Host) PowerOff() {
	h.own.power.Lock()
	defer h.own.power.Unlock()
	m := h.own.machine.Load()
	if m == h.own.buried {
		return
	}
	h.own.buried = m
	m.PowerOff()
	for _, d := range h.own.disks {
		d.Disconnect()
	}
	if h.own.off != nil {
		h.own.off()
	}
	if d := h.own.daemon.Load(); d != nil {
		<-d.exited
	}
}

func (h *Host) runInKernel(ctx context.Context, argv ...string) (string, error) {
	var stdout, stderr bytes.Buffer
	err := h.own.machine.Load().Run(ctx, kernel.Command{
		Argv: argv, Env: []string{"LUNAR_SOCKET=" + daemonSocket}, Dir: h.lab.Dir, Stdout: &stdout, Stderr: &stderr,
	})
	if err != nil {
		err = fmt.Errorf("on %s: %s: %w: %s", h.own.name, abbreviate(argv), err, strings.TrimSpace(stderr.String()))
	}
	return stdout.String(), err
}

// startDaemon starts a program in the kernel, after a boot if that is off, and waits for its READY
// notification. It returns the program also if that does not come.
func (h *Host) startDaemon(ctx context.Context, argv, env []string) (*Process, error) {
	if err := h.PowerOn(ctx); err != nil {
		return nil, err
	}
	env = append(append(h.lab.daemonEnv(), env...), "LUNAR_API_RECORD="+h.recording())
	p, program, err := h.startInKernel(ctx, h.own.name, kernel.Command{Argv: argv, Env: env, Notifies: true})
	if err != nil {
		return nil, err
	}
	h.own.daemon.Store(&daemon{p, program.PID})
	h.lab.addDaemon(p)
	h.lab.onClose(p.Stop)
	select {
	case <-program.Ready:
		return p, nil
	case <-p.exited:
		err = p.err
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(callLimit):
		err = os.ErrDeadlineExceeded
	}
	return p, fmt.Errorf("%s did not get ready: %w\n%s", p.name, err, p.Log())
}

func (h *Host) signalInKernel(pid int, s syscall.Signal) error { return signalIn(h.Kernel(), pid, s) }

func signalIn(m *kernel.Machine, pid int, s syscall.Signal) error {
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	defer cancel()
	return m.Signal(ctx, pid, s)
}

// childrenScript lists those children of the process $1 for which "is it the gate process?" has the answer $2.
const childrenScript = `for pid in $(cat /proc/$1/task/*/children); do
	if grep -qzx gates /proc/$pid/cmdline; then is=true; else is=false; fi
	[ $is != $2 ] || echo $pid
done`

// daemonChildren returns the ID that the daemon's gate process has in the kernel, or else those of its other children.
func (h *Host) daemonChildren(gates bool) []int {
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	defer cancel()
	out, _ := h.runInKernel(ctx, "sh", "-c", childrenScript, "sh", fmt.Sprint(h.own.daemon.Load().innerPID),
		fmt.Sprint(gates))
	return parseInts(out)
}

// forward leads a new unix socket of this machine to one in the kernel. A caller whom nothing answers
// there is disconnected.
func (h *Host) forward(outer, inner string) error {
	listener, err := net.Listen("unix", outer)
	if err != nil {
		return err
	}
	k := h.own
	h.lab.onClose(listener.Close)
	k.workers.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			if m := k.machine.Load(); m != nil {
				k.workers.Go(func() { _ = m.Forward(k.life, conn, inner) })
			} else {
				_ = conn.Close()
			}
		}
	})
	return nil
}

// recording returns the host's part of Lab.Recording. Kernels cannot append to one file together.
func (h *Host) recording() string {
	if h.lab.Recording == "" {
		return ""
	}
	return h.lab.Path(h.own.name + "-api.jsonl")
}

func (h *Host) collectRecording() error {
	part, err := os.ReadFile(h.recording())
	if err != nil {
		return nil //nolint:nilerr // nothing was recorded
	}
	all, err := os.OpenFile(h.lab.Recording, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = all.Write(append(part, '\n'))
	return errors.Join(err, all.Close())
}
