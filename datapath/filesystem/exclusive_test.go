package filesystem

import (
	"crypto/sha256"
	"errors"
	"io"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
)

const scratchSize = 400 << 20

func mountScratch(t *testing.T, fs Type) (*device.Device, *Mount) {
	dev, err := device.Open(loopdev.Scratch(t, scratchSize, loopdev.Options{}).Path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dev.Close() })
	if err := Format(t.Context(), dev, FormatOptions{FS: fs}); err != nil {
		t.Fatal(err)
	}
	m, err := Open(dev, false)
	if err != nil {
		t.Fatal(err)
	}
	return dev, m
}

// What WriteBack has written is visible without the log, also after a power cut.
func TestWriteBackSurvivesPowerCut(t *testing.T) {
	const name = "trusted.mark"
	for _, fs := range []Type{XFS, Ext4} {
		dev, m := mountScratch(t, fs)
		root := int(m.Root().Fd())
		if err := errors.Join(unix.Fsetxattr(root, name, []byte("mine"), 0), m.WriteBack(func() {}),
			unix.Mkdirat(root, "later", 0o700), m.Root().Sync(), m.Shutdown(), m.Unmount(t.Context(), true)); err != nil {
			t.Fatal(fs, err)
		}
		values, err := PeekAttributes(t.Context(), dev, name)
		dirty, logErr := HasDirtyLog(t.Context(), dev)
		if string(values[name]) != "mine" || !dirty {
			t.Errorf("%s: %q, %v; dirty %t, %v", fs, values, err, dirty, logErr)
		}
	}
}

func TestWriteBackNoticesOtherWriter(t *testing.T) {
	loopdev.NeedsDirect(t)
	for _, fs := range []Type{XFS, Ext4} {
		dev, m := mountScratch(t, fs)
		var left [sha256.Size]byte
		err := m.WriteBack(func() {
			f, err := os.OpenFile(dev.Path, os.O_WRONLY|unix.O_DIRECT, 0)
			if err == nil {
				_, err = f.WriteAt(AlignedBuffer(alignment), 0) // as another node's mkfs begins
			}
			if err := errors.Join(err, f.Close()); err != nil {
				t.Error(err)
			}
			left = digestOfDisk(t, dev)
		})
		if err := errors.Join(err, m.Unmount(t.Context(), !m.MayWrite())); !errors.Is(err, ErrOtherWriter) {
			t.Errorf("%s: %v", fs, err)
		}
		if digestOfDisk(t, dev) != left {
			t.Errorf("%s has written after the other machine", fs)
		}
	}
}

func digestOfDisk(t *testing.T, dev *device.Device) [sha256.Size]byte {
	sum := sha256.New()
	if _, err := io.CopyBuffer(sum, io.NewSectionReader(dev, 0, scratchSize), AlignedBuffer(1<<20)); err != nil {
		t.Fatal(err)
	}
	return [sha256.Size]byte(sum.Sum(nil))
}
