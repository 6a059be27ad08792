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

	machine atomic.Pointer[kernel.Machine] // nil before the first boot
	daemon  atomic.Pointer[daemon]         // the latest

	life    context.Context //nolint:containedctx // ends at the lab's end
	workers sync.WaitGroup  // the goroutines that end with life

	power  sync.Mutex      // held by powerOff; guards buried
	buried *kernel.Machine // the last one that powerOff has dealt with

	mu    sync.Mutex // guards cards
	cards []*networkCard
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
		h.powerOff()
		end()
		k.workers.Wait()
		return h.collectRecording()
	})
}

// boot starts the kernel unless it runs.
func (h *Host) boot(ctx context.Context) (*kernel.Machine, error) {
	k, l := h.own, h.lab
	if m := k.machine.Load(); m != nil && !m.Off() {
		return m, nil
	}
	h.powerOff() // the kernel may have ended by itself
	c := kernel.Config{
		Namespace: h.Namespace, Dir: l.Path(k.name + "-kernel"), Console: l.logPath(k.name + "-kernel"), MiB: k.mib,
		Taps: k.taps(), Shared: []string{l.Dir},
	}
	for _, d := range k.disks {
		c.Disks = append(c.Disks, d.Socket)
	}
	m, err := kernel.Boot(ctx, c)
	if err != nil {
		return nil, err
	}
	k.machine.Store(m)
	if k.serve != nil {
		k.workers.Go(func() { k.serve(k.life, m) })
	}
	if _, err := h.runInKernel(ctx, "sh", "-ec", k.setUp+k.cardScript()); err != nil {
		return nil, err
	}
	return m, h.applyCarriers(ctx)
}

// powerOff returns when the kernel is gone, its I/O has ended and its daemon counts as exited. It
// spares a kernel that is still booting, which has nothing of the one before.
func (h *Host) powerOff() {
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
func (h *Host) startDaemon(ctx context.Context, argv []string) (*Process, error) {
	m, err := h.boot(ctx)
	if err != nil {
		return nil, err
	}
	p := &Process{LogPath: h.lab.logPath(h.own.name), name: argv[0], pid: m.PID(), exited: make(chan struct{})}
	program, err := m.Start(ctx, kernel.Command{
		Argv: argv, Env: append(h.lab.daemonEnv(), "LUNAR_API_RECORD="+h.recording()),
		Dir: h.lab.Dir, Log: p.LogPath, Notifies: true,
	})
	if err != nil {
		return nil, fmt.Errorf("start %s: %w", p.name, err)
	}
	p.send = func(s syscall.Signal) error { //nolint:contextcheck // it outlives ctx
		return h.signalInKernel(program.PID, s)
	}
	h.own.daemon.Store(&daemon{p, program.PID})
	h.own.workers.Go(func() {
		defer close(p.exited)
		p.err = program.Wait(h.own.life)
	})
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

func (h *Host) signalInKernel(pid int, s syscall.Signal) error {
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	defer cancel()
	return h.own.machine.Load().Signal(ctx, pid, s)
}

// daemonChildren returns the IDs that the daemon's children have in the kernel.
func (h *Host) daemonChildren() []int {
	ctx, cancel := context.WithTimeout(context.Background(), callLimit)
	defer cancel()
	out, _ := h.runInKernel(ctx, "sh", "-c", fmt.Sprintf("cat /proc/%d/task/*/children", h.own.daemon.Load().innerPID))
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
