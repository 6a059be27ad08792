package trace

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// slowDisk is a FUSE file whose reads are delayed.
type slowDisk struct {
	fs.Inode
	file  *os.File
	size  int64
	delay atomic.Int64
}

func (d *slowDisk) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = fuse.S_IFREG|0o600, uint64(d.size)
	return 0
}

func (*slowDisk) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

func (d *slowDisk) Read(_ context.Context, _ fs.FileHandle, p []byte, off int64) (fuse.ReadResult, syscall.Errno) {
	time.Sleep(time.Duration(d.delay.Load()))
	n, err := d.file.ReadAt(p, off)
	if n == 0 && err != nil {
		return nil, syscall.EIO
	}
	return fuse.ReadResultData(p[:n]), 0
}

func (d *slowDisk) Write(_ context.Context, _ fs.FileHandle, p []byte, off int64) (uint32, syscall.Errno) {
	n, err := d.file.WriteAt(p, off)
	if err != nil {
		return 0, syscall.EIO
	}
	return uint32(n), 0
}

func (*slowDisk) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno { return 0 }

// newSlowDisk returns a slowDisk of size bytes and a block device over it.
func newSlowDisk(ctx context.Context, t *testing.T, l *lab.Lab, size int64) (*slowDisk, string) {
	t.Helper()
	file, err := os.Create(l.Path("disk"))
	labtest.Check(t, err)
	t.Cleanup(func() { file.Close() })
	labtest.Check(t, file.Truncate(size))
	d := &slowDisk{file: file, size: size}
	mount := t.TempDir()
	root := &fs.Inode{}
	server, err := fs.Mount(mount, root, &fs.Options{
		MountOptions: fuse.MountOptions{FsName: "lunar-slow", DirectMount: true},
		OnAdd: func(ctx context.Context) {
			root.AddChild("disk", root.NewPersistentInode(ctx, d, fs.StableAttr{Mode: fuse.S_IFREG}), false)
		},
	})
	labtest.Check(t, err)
	t.Cleanup(func() { labtest.Check(t, server.Unmount()) })
	out, err := lab.Run(ctx, "losetup", "--find", "--show", filepath.Join(mount, "disk"))
	labtest.Check(t, err)
	device := strings.TrimSpace(out)
	t.Cleanup(func() {
		d.delay.Store(0)
		labtest.Check(t, exec.Command("losetup", "--detach", device).Run()) //nolint:noctx // the test's context has ended
	})
	return d, device
}

// TestDeviceDelay checks that both lunard's and the kernel's timing attribute a 10 ms read delay to
// the device.
func TestDeviceDelay(t *testing.T) {
	onlyLong(t)
	ctx, l := labtest.Open(t, limit, "qemu-io", "mkfs.xfs", "losetup")
	disk, device := newSlowDisk(ctx, t, l, 512*mib)
	n, err := l.Lunard(ctx, lab.Config{})
	labtest.Check(t, err)
	t.Cleanup(func() { labtest.Check(t, n.Stop()) }) // before its disk goes
	e, err := n.ServeImage(ctx, device, "64MiB", target)
	labtest.Check(t, err)
	repeat(ctx, t, e, 1, "write -P 7 0 4M")
	client := api.NewClient(n.Socket)
	t.Cleanup(client.Close)

	const reads = 40
	disk.delay.Store(int64(delay))
	blocksRead := 0
	readNewBlocks := func() { // the read cache would serve a block that is read again
		var commands []string
		for range reads {
			commands = append(commands, fmt.Sprintf("read -P 7 %dk 4k", 4*blocksRead))
			blocksRead++
		}
		if _, err := lab.QemuIO(ctx, e.URLs[0], commands...); err != nil {
			t.Error(err)
		}
	}
	measureUntilExpected(t, expectedTrace{
		slow: []string{"device", "block read", "io_uring read"}, command: "READ", longestStage: "device",
		fast: []string{"decode", "data", "layout", "queue", "redirect", "execute", "answer", "network"},
	}, func() *traceTotals {
		return collectTrace(ctx, t, client, api.TraceQuery{Volume: "Volume1", Slowest: 5}, readNewBlocks,
			func(s *traceTotals) bool { return s.count("device") >= reads && s.count("network") > 0 })
	})
}
