package lab

import (
	"context"

	"lunar/appliance/test/lab/kernel"
	"lunar/appliance/test/lab/vdisk"
)

// ScratchDir is a folder of a KernelHost that has a disk of its own, so that loop devices and O_DIRECT
// work there.
const ScratchDir = "/var/tmp"

const (
	scratchSize = 32 << 30
	hostAddress = 200 // in each of its networks
)

// KernelHost boots a host with a kernel of its own and that many MiB, which is no node. A lab has at
// most one on a network.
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
	setUp := "mount -t ext4 -o noatime,discard /dev/vda " + ScratchDir + "\nmodprobe -a loop fuse\n"
	k := &ownKernel{name: name, mib: mib, disks: []*vdisk.Disk{scratch}, setUp: setUp}
	h.giveKernel(k)
	for _, n := range networks {
		if _, err := h.Join(ctx, n, hostAddress); err != nil {
			return nil, err
		}
	}
	_, err = h.boot(ctx)
	return h, err
}

// Kernel returns the host's own kernel of the latest boot.
func (h *Host) Kernel() *kernel.Machine { return h.own.machine.Load() }
