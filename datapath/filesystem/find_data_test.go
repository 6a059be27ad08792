package filesystem

import (
	"context"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/layout"
)

// newImageFile returns an empty file, open for direct I/O, on a new file system.
func newImageFile(t *testing.T, fs Type) (*Mount, *os.File) {
	dev, err := device.Open(loopdev.Scratch(t, 400<<20, loopdev.Options{}).Path)
	check(t, err)
	t.Cleanup(func() { dev.Close() })
	check(t, Format(t.Context(), dev, FormatOptions{FS: fs}))
	m, err := Open(dev, false)
	check(t, err)
	t.Cleanup(func() { m.Unmount(context.Background(), false) })
	f, err := m.Open("image", unix.O_CREAT|unix.O_RDWR|unix.O_DIRECT, 0o600)
	check(t, err)
	t.Cleanup(func() { f.Close() })
	return m, f
}

func TestFindData(t *testing.T) {
	const mib = 1 << 20
	for _, fs := range []Type{XFS, Ext4} {
		t.Run(string(fs), func(t *testing.T) {
			m, f := newImageFile(t, fs)
			// A hole, an unwritten MiB, a MiB of zeroes with one other byte, a hole, and data up to an odd size.
			const lone, tail, size = 2*mib + 200_001, 4 * mib, 4*mib + 100
			p := AlignedBuffer(mib)
			p[lone-2*mib] = 1
			check(t, unix.Fallocate(int(f.Fd()), 0, mib, mib))
			check(t, WriteFull(int(f.Fd()), p, 2*mib, false))
			p[99] = 1
			check(t, WriteFull(int(f.Fd()), p[:4096], tail, false))
			check(t, f.Truncate(size))
			for _, c := range []struct{ from, to, wantFrom, wantTo int64 }{
				{0, size, lone, 3 * mib},
				{lone, lone + 1, lone, lone + 1},
				{0, lone, 0, 0},
				{lone + 1, tail + 99, 0, 0},
				{lone + 1, 8 * mib, tail + 99, size},
				{size, 8 * mib, 0, 0},
			} {
				r := layout.Range{Off: c.from, Len: c.to - c.from}
				got, err := m.FindData(f, r, func() error { return nil })
				if err != nil || got.Off != c.wantFrom || got.End() != c.wantTo {
					t.Errorf("from %d to %d: %+v, %v; want %d to %d", c.from, c.to, got, err, c.wantFrom, c.wantTo)
				}
				if err := m.ConfirmZeroes(f, r); errors.Is(err, unix.EIO) != (c.wantTo > 0) {
					t.Errorf("ConfirmZeroes from %d to %d: %v", c.from, c.to, err)
				}
			}
		})
	}
}

// FIEMAP refuses to start at the size limit, so the call that should confirm the last extent fails.
func TestExtentsOfTheLargestExt4File(t *testing.T) {
	m, f := newImageFile(t, Ext4)
	last := (1<<32 - 2) * m.block
	check(t, WriteFull(int(f.Fd()), AlignedBuffer(int(m.block)), last, false))
	if err := f.Truncate(last + m.block + 1); !errors.Is(err, unix.EFBIG) {
		t.Fatalf("the file is not the largest: %v", err)
	}
	extents, err := Extents(f, layout.Range{Len: layout.MaxSize})
	if err != nil || len(extents) != 1 || extents[0].FileOff != last {
		t.Errorf("got %+v, %v", extents, err)
	}
}
