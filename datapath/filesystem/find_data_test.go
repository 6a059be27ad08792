package filesystem

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/layout"
	"lunar/internal/seeds"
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

// The bounded seek agrees with the kernel's, across several calls and for unaligned ranges.
func TestSeekWithin(t *testing.T) {
	m, f := newImageFile(t, XFS)
	const blocks = 4 * pageLen
	fd, random := int(f.Fd()), rand.New(rand.NewPCG(seeds.One(t), 1))
	for i := int64(0); i < blocks; i += 2 {
		check(t, unix.Fallocate(fd, 0, i*m.block, m.block))
	}
	for range 20 {
		check(t, WriteFull(fd, AlignedBuffer(3*int(m.block)), (blocks/2+random.Int64N(blocks/2))*m.block, false))
	}
	size := (blocks + 8) * m.block
	check(t, f.Truncate(size))
	for range 2000 {
		r := layout.Range{Off: random.Int64N(size), Len: 1 + random.Int64N(size)>>random.IntN(16)}
		for _, whence := range []int{unix.SEEK_DATA, unix.SEEK_HOLE} {
			want, err := unix.Seek(fd, r.Off, whence)
			if errors.Is(err, unix.ENXIO) {
				want = r.End()
			}
			if got, err := seekWithin(f, r, whence); err != nil || got != min(want, r.End()) {
				t.Fatalf("whence %d in %+v: %d, %v; lseek returns %d", whence, r, got, err, want)
			}
		}
	}

	check(t, WriteFull(fd, AlignedBuffer(2*int(m.block)), size, false))
	inLastExtent := layout.Range{Off: size + m.block - layout.Sector, Len: 2 * layout.Sector}
	if got, err := seekWithin(f, inLastExtent, unix.SEEK_HOLE); err != nil || got != inLastExtent.End() {
		t.Errorf("%+v is written, but has a hole at %d, %v", inLastExtent, got, err)
	}

	buffered, err := m.Open("image", unix.O_WRONLY, 0)
	check(t, err)
	defer buffered.Close()
	_, err = buffered.WriteAt([]byte{1}, 2*m.block)
	check(t, err)
	if got, err := NextData(f, layout.Range{Len: size}); err != nil || got != 2*m.block {
		t.Errorf("a dirty page above an unwritten extent: data at %d, %v", got, err)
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
