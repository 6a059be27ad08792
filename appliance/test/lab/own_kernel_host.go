package lab

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"syscall"

	"lunar/appliance/test/lab/kernel"
	"lunar/appliance/test/lab/vdisk"
)

// ScratchDir is a folder of a KernelHost that has a disk of its own, so that loop devices and O_DIRECT
// work there, and what is synced there outlasts PowerOff.
const ScratchDir = "/var/tmp"

const (
	scratchSize      = 32 << 30
	firstHostAddress = 200 // in each of its networks
)

// KernelHost boots a host with a kernel of its own and that many MiB, which is no node. The lab's first
// has the address 200 in each of its networks, the next 201. Calls must not overlap.
//
// Its programs see this machine's files. What they write is the kernel's own and ends with it, except
// in the lab's folder and in ScratchDir.
func (l *Lab) KernelHost(ctx context.Context, name string, mib int, networks ...*Network) (*Host, error) {
	h, err := l.Host(ctx, name)
	if err != nil {
		return nil, err
	}
	if err := h.WithoutIPv6(ctx); err != nil {
		return nil, err
	}
	file, err := newMemoryFile(scratchSize)
	if err != nil {
		return nil, err
	}
	scratch, err := l.serveExt4(ctx, name+"-scratch", file, "-O", "^has_journal")
	if err != nil {
		return nil, err
	}
	setUp := fmt.Sprintf("hostname %s\ne2fsck -y /dev/vda || [ $? = 1 ]\n"+
		"mount -t ext4 -o noatime,discard /dev/vda %s\nmodprobe -a loop fuse\n", name, ScratchDir)
	h.giveKernel(&ownKernel{name: name, mib: mib, disks: []*vdisk.Disk{scratch}, setUp: setUp})
	address := firstHostAddress + l.kernelHosts
	l.kernelHosts++
	for _, n := range networks {
		if _, err := h.Join(ctx, n, address); err != nil {
			return nil, err
		}
	}
	err = h.PowerOn(ctx)
	return h, err
}

// The methods below are for a host with a kernel of its own: a KernelHost, or that of a node with
// OwnKernels.

// Kernel returns the host's own kernel of the latest boot.
func (h *Host) Kernel() *kernel.Machine { return h.own.machine.Load() }

// Address returns the host's address in a network that it has joined.
func (h *Host) Address(n *Network) netip.Addr {
	h.own.mu.Lock()
	defer h.own.mu.Unlock()
	for _, c := range h.own.cards {
		if c.network == n {
			return c.address
		}
	}
	return netip.Addr{}
}

// Shell runs a script of bash in the lab's folder, up to its first failure, and returns as Run does.
// The arguments are $1 and so on. What it leaves running must have its output redirected.
func (h *Host) Shell(ctx context.Context, script string, args ...string) (string, error) {
	return h.Run(ctx, shellCommand(script, args)...)
}

func shellCommand(script string, args []string) []string {
	return append([]string{"bash", "-ec", script, "bash"}, args...)
}

// AtBoot runs a script as Shell does: now, and after each later boot, in the order of the calls. On a
// node that is before lunard starts.
func (h *Host) AtBoot(ctx context.Context, script string, args ...string) error {
	h.own.mu.Lock()
	h.own.atBoot = append(h.own.atBoot, shellCommand(script, args))
	h.own.mu.Unlock()
	_, err := h.Shell(ctx, script, args...)
	return err
}

// Start starts a program in the lab's folder. It runs until it is stopped or the kernel ends.
func (h *Host) Start(ctx context.Context, argv ...string) (*Process, error) {
	p, _, err := h.startInKernel(ctx, h.own.name+"-"+filepath.Base(argv[0]),
		kernel.Command{Argv: argv, Env: []string{"LUNAR_SOCKET=" + daemonSocket}})
	return p, err
}

// startInKernel starts a program whose output goes to a log of that name.
func (h *Host) startInKernel(ctx context.Context, log string, c kernel.Command) (*Process, *kernel.Program, error) {
	m := h.Kernel()
	p := &Process{LogPath: h.lab.logPath(log), name: c.Argv[0], pid: m.PID(), exited: make(chan struct{})}
	c.Dir, c.Log = h.lab.Dir, p.LogPath
	program, err := m.Start(ctx, c)
	if err != nil {
		return nil, nil, fmt.Errorf("start %s: %w", p.name, err)
	}
	p.send = func(s syscall.Signal) error { //nolint:contextcheck // it outlives ctx
		return signalIn(m, program.PID, s)
	}
	h.own.workers.Go(func() {
		defer close(p.exited)
		p.err = program.Wait(h.own.life)
	})
	return p, program, nil
}

// Forward returns a new unix socket of this machine that leads to one in the kernel, also after later
// boots. A caller whom nothing answers there is disconnected.
func (h *Host) Forward(socket string) (string, error) {
	outer := h.lab.Path(fmt.Sprintf("%s-%d.sock", h.own.name, h.own.forwards.Add(1)))
	return outer, h.forward(outer, socket)
}
