package coordinator_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// eachKind runs a test on both file systems, with devices of both logical blocks.
func eachKind(t *testing.T, fn func(t *testing.T, v *volume)) {
	for _, fs := range fileSystems {
		for _, block := range []uint32{512, 4096} {
			t.Run(fmt.Sprintf("%s/%d", fs, block), func(t *testing.T) {
				fn(t, mountAt(t, format(t, fs, 400*mib, loopdev.Options{BlockSize: block}), 1))
			})
		}
	}
}

// size returns the image's size as the holder knows it.
func (o *attachedImage) size() int64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.view.Size
}

// wantContent checks the image's bytes, and that the rest of its last sector is zero.
func (o *attachedImage) wantContent(t *testing.T, want []byte) {
	t.Helper()
	all := layout.Sectors(int64(len(want)))
	if o.size() != int64(len(want)) || o.layout().Size() != all {
		t.Fatalf("%d bytes in %d, not %d", o.size(), o.layout().Size(), len(want))
	}
	got := o.read(t, 0, int(all))
	if !bytes.Equal(got[:len(want)], want) || !bytes.Equal(got[len(want):], make([]byte, int(all)-len(want))) {
		t.Fatalf("other bytes, of %d", len(want))
	}
}

// TestWriteBytes writes in the middle of sectors, over the end, and beyond it.
func TestWriteBytes(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, v *volume) {
		o := v.image(t, "a", 0)
		var want []byte
		for i, r := range []layout.Range{{Len: 5}, {Off: 5, Len: 600}, {Off: 3, Len: 1}, {Off: 510, Len: 4}, {Off: 600, Len: 4096}, {Off: 9000, Len: 7}, {Off: 8192, Len: 512},
			{Off: 100_000, Len: 3}, {Off: 4095, Len: 70_002}, {Off: 100_003, Len: 8192 + 512 - 163}} {
			p := pattern(int(r.Len), byte(i+1))
			if err := v.WriteBytes(ctx, o.call, p, r.Off); err != nil {
				t.Fatal(err)
			}
			want = append(want, make([]byte, max(0, int(r.End())-len(want)))...)
			copy(want[r.Off:], p)
			o.wantContent(t, want)
		}
		for _, off := range []int64{-1, layout.MaxSize} {
			if err := v.WriteBytes(ctx, o.call, []byte("x"), off); !errors.Is(err, coordinator.ErrSize) {
				t.Errorf("at %d: %v", off, err)
			}
		}
	})
}

// TestOddSizes truncates to sizes that are no whole sectors. What was cut off does not come back.
func TestOddSizes(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, v *volume) {
		want := pattern(20_000, 1)
		o := v.image(t, "a", 0)
		if err := v.WriteBytes(ctx, o.call, want, 0); err != nil {
			t.Fatal(err)
		}
		for _, size := range []int{20_001, 13_000, 13_100, 40_000, 12_289, 12_288, 12_300, 1, 0, 700} {
			if size < len(want) {
				if err := v.Resize(ctx, v.meta(), "a", int64(size), true); !errors.Is(err, coordinator.ErrInUse) {
					t.Fatalf("an open image shrinks: %v", err)
				}
				v.Detach(ctx, o.call, o.id)
			}
			if err := v.Resize(ctx, v.meta(), "a", int64(size), true); err != nil {
				t.Fatal(err)
			}
			if size < len(want) {
				o = v.attach(t, "a")
			}
			want = append(want[:min(size, len(want)):min(size, len(want))], make([]byte, max(0, size-len(want)))...)
			o.wantContent(t, want)
		}
	})
}

// TestWholeSectorsOfAnOddImage checks that sector I/O cannot change a partial last sector.
func TestWholeSectorsOfAnOddImage(t *testing.T) {
	t.Parallel()
	eachKind(t, func(t *testing.T, v *volume) {
		const size = 3*4096 + 512 + 100
		o := v.image(t, "a", 0)
		if err := v.Resize(ctx, v.meta(), "a", size, false); err != nil {
			t.Fatal(err)
		}
		want := make([]byte, size)
		for i, off := range []int{3 * 4096, 0, 4096 - 512} {
			p := pattern(512, byte(i+1))
			o.write(t, p, int64(off))
			copy(want[off:], p)
			o.wantContent(t, want)
		}
		if err := v.Write(ctx, o.call, pattern(512, 1), 3*4096+512, false); !errors.Is(err, coordinator.ErrSize) {
			t.Errorf("write over the end: %v", err)
		}
		if err := v.Unmap(ctx, o.call, []layout.Range{{Off: 512, Len: 3 * 4096}}); err != nil {
			t.Fatal(err)
		}
		clear(want[512:][:3*4096])
		o.wantContent(t, want)
		if err := v.WriteBytes(ctx, o.call, pattern(100, 5), size-100); err != nil {
			t.Fatal(err)
		}
		copy(want[size-100:], pattern(100, 5))
		o.wantContent(t, want)
	})
}

// TestResizeOnce checks that a retry does not undo a later change of the size.
func TestResizeOnce(t *testing.T) {
	t.Parallel()
	eachFileSystem(t, func(t *testing.T, v *volume) {
		if err := v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: mib}); err != nil {
			t.Fatal(err)
		}
		m := v.meta()
		if err := v.Resize(ctx, m, "a", 100, true); err != nil {
			t.Fatal(err)
		}
		o := v.attach(t, "a")
		if err := v.WriteBytes(ctx, o.call, []byte("more"), 100); err != nil {
			t.Fatal(err)
		}
		v.Detach(ctx, o.call, o.id)
		v.Close(ctx)
		next := mountAt(t, v.dev, 2)
		m.Epoch, m.Retry = 2, true
		if err := next.Resize(ctx, m, "a", 100, true); err != nil {
			t.Fatal(err)
		}
		if st, err := next.Stat(ctx, "a"); err != nil || st.Size != 104 {
			t.Errorf("%d bytes, %v", st.Size, err)
		}
	})
}

// TestUnshareKeepsTheEnd checks that unsharing blocks keeps the size of a file with a partial last
// block.
func TestUnshareKeepsTheEnd(t *testing.T) {
	t.Parallel()
	v := scratch(t, filesystem.XFS)
	want := pattern(64<<10-100, 1)
	o := v.image(t, "a", 0)
	if err := v.WriteBytes(ctx, o.call, want, 0); err != nil {
		t.Fatal(err)
	}
	if err := v.Clone(ctx, v.meta(), "a", "b"); err != nil {
		t.Fatal(err)
	}
	for i := range 8 {
		p := pattern(4096, byte(i+2))
		o.write(t, p, int64(i*4096))
		copy(want[i*4096:], p)
	}
	o.wantContent(t, want)
	if st, err := v.Stat(ctx, "a"); err != nil || st.Size != int64(len(want)) {
		t.Errorf("%d bytes, not %d: %v", st.Size, len(want), err)
	}
}

// thinVolume returns a volume on a thin device. Writing to the file fill uses up the device's
// space.
func thinVolume(t *testing.T, fs filesystem.Type) (v *volume, fill string) {
	dir := t.TempDir()
	if err := unix.Mount("thin", dir, "tmpfs", 0, "size=160m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := unix.Unmount(dir, 0); err != nil {
			t.Error(err)
		}
	})
	lun := filepath.Join(dir, "lun")
	if err := errors.Join(os.WriteFile(lun, nil, 0o600), os.Truncate(lun, 400*mib)); err != nil {
		t.Fatal(err)
	}
	l, err := loopdev.Attach(lun, loopdev.Options{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Detach(); err != nil {
			t.Error(err)
		}
	})
	d := openDevice(t, l.Path)
	if err := filesystem.Format(ctx, d, filesystem.FormatOptions{FS: fs}); err != nil {
		t.Fatal(err)
	}
	return mountAt(t, d, 1), filepath.Join(dir, "fill")
}

// provisionMetadata gives all but the free blocks of a thinVolume their space on the device. Otherwise
// any commit on the full device, as by another program's sync(2), ends the log.
func provisionMetadata(t *testing.T, v *volume, fill string) {
	t.Helper()
	dir := filepath.Dir(fill)
	lun, err := os.OpenFile(filepath.Join(dir, "lun"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer lun.Close()
	resize := func(size string) error { return unix.Mount("thin", dir, "", unix.MS_REMOUNT, "size="+size) }
	if err := errors.Join(resize("400m"), unix.Fallocate(int(lun.Fd()), 0, 0, 400*mib)); err != nil {
		t.Fatal(err)
	}
	_, err = v.Parts().Maintenance.Trim(ctx, func(int64, int64) {})
	if err := errors.Join(err, resize("160m")); err != nil {
		t.Fatal(err)
	}
}

// fillDevice writes the file fill until the device of a thinVolume is full.
func fillDevice(t *testing.T, fill string) {
	t.Helper()
	f, err := os.Create(fill)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	p := make([]byte, mib)
	for i := 0; i < 160 && err == nil; i++ {
		_, err = f.Write(p)
	}
	if !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
}

// TestAppendToFullDevice checks that an append which fails on a full thin device leaves the size
// unchanged.
func TestAppendToFullDevice(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) {
			v, fill := thinVolume(t, fs)
			if fs == filesystem.Ext4 { // mkfs.xfs has written its log
				provisionMetadata(t, v, fill)
			}
			o := v.image(t, "a", 0)
			want := pattern(1000, 1)
			if err := v.WriteBytes(ctx, o.call, want, 0); err != nil {
				t.Fatal(err)
			}
			fillDevice(t, fill)
			// Linux 6.1's loop devices say EIO. A longer append may need a new block for ext4's extent tree, and a sync(2)
			// by another program would then end the log. On XFS a short append begins in blocks that mkfs has provisioned,
			// and Linux 6.18's loop devices report a request as done if they could write its start.
			length := map[filesystem.Type]int{filesystem.XFS: 16 * mib, filesystem.Ext4: 64 << 10}[fs]
			if err := v.WriteBytes(ctx, o.call, pattern(length, 2), 1000); !errors.Is(err, coordinator.ErrNoSpace) && !errors.Is(err, unix.EIO) {
				t.Errorf("on a full device: %v", err)
			}
			if err := v.Create(ctx, v.meta(), "b", protocol.CreateOptions{}); err != nil {
				t.Errorf("a commit on the full device: %v", err)
			}
			if st, err := v.Stat(ctx, "a"); err != nil || st.Size != 1000 {
				t.Errorf("%d bytes, %v", st.Size, err)
			}
			if err := os.Remove(fill); err != nil {
				t.Fatal(err)
			}
			if err := v.WriteBytes(ctx, o.call, []byte("more"), 1000); err != nil {
				t.Fatal(err)
			}
			o.wantContent(t, append(want, "more"...))
		})
	}
}

// besideSyncs runs fn while others make the image's file durable again and again.
func besideSyncs(o *attachedImage, fn func()) {
	over := make(chan struct{})
	var others sync.WaitGroup
	for range 4 {
		others.Go(func() {
			for {
				select {
				case <-over:
					return
				default:
					_ = o.v.Flush(ctx, o.call)
				}
			}
		})
	}
	fn()
	close(over)
	others.Wait()
}

// TestFullDeviceBesideSyncs fails writes on a full thin device while other goroutines sync the file
// and may get the error instead. No acknowledged write may be lost.
func TestFullDeviceBesideSyncs(t *testing.T) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) {
			v, fill := thinVolume(t, fs)
			o, shared := v.image(t, "a", 0), v.image(t, "b", 4*mib)
			if err := v.WriteBytes(ctx, shared.call, pattern(4*mib, 1), 0); err != nil {
				t.Fatal(err)
			}
			cloned := v.Clone(ctx, v.meta(), "b", "c")
			fillDevice(t, fill)
			besideSyncs(o, func() {
				end := 0
				for i := range 50 {
					p := pattern(256<<10, byte(i))
					if err := v.WriteBytes(ctx, o.call, p, int64(end)); err != nil {
						continue
					}
					if !bytes.Equal(o.read(t, int64(end), len(p)), p) {
						t.Errorf("append %d was acknowledged, and is lost", i)
						return
					}
					end += len(p)
				}
			})
			if cloned != nil { // ext4
				return
			}
			besideSyncs(shared, func() {
				for i := range 250 {
					p := pattern(512, byte(i))
					if err := v.Write(ctx, shared.call, p, int64(i)*16384, false); err == nil && !bytes.Equal(shared.read(t, int64(i)*16384, 512), p) {
						t.Errorf("write %d of a part of a shared block was acknowledged, and is lost", i)
						return
					}
				}
			})
		})
	}
}

// TestMovedBesideSyncs writes parts of blocks that were once shared. XFS may have reserved new
// places for them, for which the full device has no room.
func TestMovedBesideSyncs(t *testing.T) {
	v, fill := thinVolume(t, filesystem.XFS)
	if err := v.Create(ctx, v.meta(), "a", protocol.CreateOptions{Size: mib}); err != nil {
		t.Fatal(err)
	}
	first := v.attach(t, "a")
	first.write(t, pattern(mib, 1), 0)
	if err := v.Clone(ctx, v.meta(), "a", "b"); err != nil {
		t.Fatal(err)
	}
	for i := range 8 {
		first.write(t, pattern(4096, 2), int64(i)*128<<10)
	}
	if err := errors.Join(v.Detach(ctx, first.call, first.id), v.Delete(ctx, v.meta(), "b")); err != nil {
		t.Fatal(err)
	}
	o := v.attach(t, "a") // it shares nothing any more
	fillDevice(t, fill)
	besideSyncs(o, func() {
		for i := range 255 {
			off, p := int64(i+1)*4096, pattern(512, byte(i))
			if err := v.Write(ctx, o.call, p, off, false); err == nil && !bytes.Equal(o.read(t, off, 512), p) {
				t.Errorf("write %d was acknowledged, and is lost", i)
				return
			}
		}
	})
}
