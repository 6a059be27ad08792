package overlay

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newDisk(t *testing.T, base []byte, dir string, limit int64) *Disk {
	d := New(func(p []byte, off int64) error { clear(p); copy(p, base[off:]); return nil }, dir, limit)
	t.Cleanup(d.Close)
	return d
}

func TestSimulation(t *testing.T) {
	const size, limit = 64*blockSize + 512, 40 * blockSize
	for seed := range byte(8) {
		source := rand.NewChaCha8([32]byte{seed})
		random, base := rand.New(source), make([]byte, size)
		source.Read(base)
		d, want, refused := newDisk(t, base, t.TempDir(), limit), slices.Clone(base), 0
		for range 200 {
			off := random.IntN(size/512) * 512
			p := make([]byte, min(size-off, (1+random.IntN(30))*512))
			if random.IntN(2) == 0 {
				source.Read(p)
				if err := d.Write(p, int64(off)); errors.Is(err, ErrLimit) {
					refused++
				} else {
					must(t, err)
					copy(want[off:], p)
				}
			}
			must(t, d.Read(p, int64(off)))
			if !bytes.Equal(p, want[off:][:len(p)]) {
				t.Fatalf("seed %d: %d bytes at %d are wrong", seed, len(p), off)
			}
		}
		if refused == 0 || d.Used() > limit {
			t.Errorf("seed %d: %d writes were refused, and %d bytes are used", seed, refused, d.Used())
		}
	}
}

func TestFileIsNamelessEncryptedAndVerified(t *testing.T) {
	dir, secret := t.TempDir(), bytes.Repeat([]byte("a secret"), blockSize/8)
	d := newDisk(t, make([]byte, blockSize), dir, blockSize)
	must(t, d.Write(secret, 0))
	if names, _ := os.ReadDir(dir); len(names) > 0 {
		t.Errorf("a crash would leave %v", names)
	}
	stored, err := io.ReadAll(d.file)
	if err != nil || len(stored) != blockSize || bytes.Contains(stored, secret[:8]) {
		t.Errorf("the file has %.32q: %v", stored, err)
	}
	_, err = d.file.WriteAt([]byte{stored[0] + 1}, 0)
	must(t, err)
	if d.Read(secret, 0) == nil {
		t.Error("a damaged block was returned")
	}
}

func TestWriteReplacesADamagedBlock(t *testing.T) {
	d := New(func([]byte, int64) error { return unix.EIO }, t.TempDir(), 2*blockSize)
	defer d.Close()
	p := make([]byte, blockSize)
	if d.Write(p[:512], 0) == nil || d.Read(p, 0) == nil {
		t.Error("the rest of a damaged block was made up")
	}
	must(t, d.Write(p, 0))
	must(t, d.Read(p, 0))
}

func TestDiskKeepsItsReserve(t *testing.T) {
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, "size=1m"); err != nil {
		t.Skip("needs root:", err)
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	d, p := newDisk(t, make([]byte, 2<<20), dir, 2<<20), make([]byte, blockSize)
	var err error
	for err == nil {
		err = d.Write(p, d.Used())
	}
	if !errors.Is(err, unix.ENOSPC) || d.Used() != 768<<10 {
		t.Errorf("after %d bytes: %v", d.Used(), err)
	}
	must(t, d.Write(p, 0))
}
