package drbdmeta

import (
	"bytes"
	"encoding/hex"
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// wentOnAlone begins the superblock of the first copy in the stored mirror of release 0.8.
const wentOnAlone = "000000000009f800545adc43de822457549253aae4b7eafbc8e4df29bb44506d" +
	"c8e3df29bb44506d2e6e87d46216aaa10000000000000000000000318374026c" +
	"00000420fffffc0000003ffdfffffbe800001000001000000000000100000080"

const storedDiskSize = 320 << 20

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func storedBlock(t testing.TB) []byte {
	block := make([]byte, BlockSize)
	_, err := hex.Decode(block, []byte(wentOnAlone))
	must(t, err)
	return block
}

func sparseDisk(t *testing.T, size int64) *os.File {
	f, err := os.Create(filepath.Join(t.TempDir(), "disk"))
	must(t, err)
	t.Cleanup(func() { f.Close() })
	must(t, f.Truncate(size))
	return f
}

func put(t *testing.T, f *os.File, at int64, p ...byte) {
	_, err := f.WriteAt(p, at)
	must(t, err)
}

func TestStoredSuperblock(t *testing.T) {
	got, ok := Parse(storedBlock(t))
	want := Metadata{
		DiskID: 0x2e6e87d46216aaa1, Size: 319 << 20, Generation: 0x545adc43de822456, Base: 0x549253aae4b7eafa,
		History: [2]uint64{0xc8e4df29bb44506c, 0xc8e3df29bb44506c}, Flags: 0x31,
	}
	if !ok || got != want || !got.LogIsClean() || DataSize(storedDiskSize) != want.Size {
		t.Errorf("got %+v, want %+v", got, want)
	}
	// The kernel has stored the bitmap's position, in sectors before the superblock.
	if got := (SuperblockOffset(storedDiskSize) - BitmapOffset(storedDiskSize)) / sectorSize; got != 0x418 {
		t.Errorf("the bitmap begins %d sectors before the superblock", got)
	}
}

func TestEachStateDiffersInOneByte(t *testing.T) {
	disk, want := sparseDisk(t, storedDiskSize), storedBlock(t)
	put(t, disk, SuperblockOffset(storedDiskSize), want...)
	expect := func(first byte) {
		t.Helper()
		want[magicField] = first
		if got, err := ReadBlock(disk, storedDiskSize); err != nil || !bytes.Equal(got, want) {
			t.Errorf("the superblock begins with %x: %v", got[:96], err)
		}
	}
	m, err := Read(disk, storedDiskSize)
	must(t, err)
	must(t, Retire(disk, storedDiskSize, m))
	expect(retiredByte)
	m.Retired = true
	if got, err := Read(disk, storedDiskSize); err != nil || got != m {
		t.Errorf("retired: %+v, %v", got, err)
	}
	must(t, Erase(disk, storedDiskSize))
	expect(erasedByte)
	if _, err := Read(disk, storedDiskSize); !errors.Is(err, ErrNoMetadata) {
		t.Errorf("erased: %v", err)
	}
}

func TestBitmapIsReadToItsLastBit(t *testing.T) {
	const diskSize = 70 << 30 // three steps
	m := Metadata{Size: DataSize(diskSize)}
	length := m.Size / bytesPerBit / 8
	for at, want := range map[int64]bool{-1: true, 0: false, bitmapStep: false, length - 1: false, length: true} {
		disk := sparseDisk(t, diskSize)
		put(t, disk, BitmapOffset(diskSize)+at, 0x80)
		if clean, err := m.BitmapIsClean(disk, diskSize); err != nil || clean != want {
			t.Errorf("with a bit in byte %d of %d: %v, %v", at, length, clean, err)
		}
		must(t, m.ScanBitmap(disk, diskSize, func(offset int64) {
			if marked := at * bytesPerByte; marked < offset || marked >= offset+ExtentSize {
				t.Errorf("a bit for byte %d marks the extent at %d", marked, offset)
			}
		}))
	}
	disk := sparseDisk(t, diskSize)
	m.Flags = FullSync
	if clean, _ := m.BitmapIsClean(disk, diskSize); clean {
		t.Error("a bitmap that is about to be filled is clean")
	}
	if _, err := m.BitmapIsClean(disk, diskSize/2); err == nil {
		t.Error("the data may exceed the disk")
	}
}

func FuzzSuperblock(f *testing.F) {
	f.Add(storedBlock(f)[:96], uint32(storedDiskSize))
	f.Add([]byte{}, uint32(100))
	f.Fuzz(func(t *testing.T, start []byte, diskSize uint32) {
		Parse(start)
		block := make([]byte, BlockSize)
		copy(block, start)
		m, ok := Parse(block)
		if !ok {
			return
		}
		if (m.Generation|m.Base|m.History[0]|m.History[1])&RoleBit != 0 {
			t.Errorf("the role counts as a part of the generation: %+v", m)
		}
		if clean, err := m.BitmapIsClean(bytes.NewReader(nil), int64(diskSize)); clean && m.Size != 0 {
			t.Errorf("a bitmap that cannot be read is clean: %+v, %v", m, err)
		}
		block = m.encodeErased()
		if _, ok := Parse(block); ok {
			t.Error("an erased superblock is valid")
		}
		block[magicField] = retiredByte
		m.Retired = true
		if again, _ := Parse(block); again != m {
			t.Errorf("%+v is restored as %+v", m, again)
		}
	})
}
