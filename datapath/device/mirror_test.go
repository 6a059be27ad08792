package device_test

import (
	"encoding/binary"
	"slices"
	"testing"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
)

const mirrorDiskSize = 320 << 20

// writeMirrorMagic writes the start of DRBD's superblock into the last whole 4 KiB of a device.
func writeMirrorMagic(t *testing.T, d *device.Device, magic uint32) {
	t.Helper()
	size, err := d.Size()
	if err != nil {
		t.Fatal(err)
	}
	block := device.AlignedBuffer(4096)
	binary.BigEndian.PutUint32(block[60:], magic)
	if _, err := d.WriteAt(block, size/4096*4096-4096); err != nil {
		t.Fatal(err)
	}
	if err := d.StopWriting(); err != nil {
		t.Fatal(err)
	}
}

// expectContent checks all three views of a device: Probe, HasMirrorMetadata and FileSystemIDs.
func expectContent(t *testing.T, d *device.Device, want ...string) {
	t.Helper()
	found, err := d.Probe()
	var types []string
	for _, c := range found {
		types = append(types, c.Type)
	}
	if err != nil || !slices.Equal(types, want) {
		t.Fatalf("Probe: %v, %v; want %v", types, err, want)
	}
	if has, err := d.HasMirrorMetadata(); err != nil || has != (want[0] == "drbd") {
		t.Errorf("HasMirrorMetadata with %v: %v, %v", want, has, err)
	}
	if id, read := device.FileSystemIDs(t.Context(), []string{d.Path})[d.Path]; !read || id != found[0].UUID {
		t.Errorf("FileSystemIDs with %v: %q, %v", want, id, read)
	}
}

func TestCopyOfAMirrorIsNoPlainFileSystem(t *testing.T) {
	for name, c := range map[string]struct {
		magic uint32
		size  int64
	}{
		"clean":    {0x8374026b, mirrorDiskSize},
		"unclean":  {0x8374026c, mirrorDiskSize},
		"retired":  {0x4c74026c, mirrorDiskSize},
		"DRBD 9":   {0x8374026d, mirrorDiskSize},
		"odd size": {0x8374026b, mirrorDiskSize + 3*512},
	} {
		t.Run(name, func(t *testing.T) {
			d := open(t, loopdev.Scratch(t, c.size, loopdev.Options{}).Path)
			writeMirrorMagic(t, d, c.magic)
			expectContent(t, d, "drbd")
			run(t, "mkfs.xfs", "-q", "-f", "-K", "-d", "size=319m", d.Path)
			writeMirrorMagic(t, d, c.magic)
			expectContent(t, d, "drbd", "xfs")
			writeMirrorMagic(t, d, c.magic&0xffffff) // as package drbdmeta erases it
			expectContent(t, d, "xfs")
		})
	}
}

// The last block of a plain volume may belong to an image, and a guest may write anything there.
func TestMirrorMagicWithinAFileSystemIsData(t *testing.T) {
	for _, kind := range []string{"xfs", "ext4"} {
		d := open(t, loopdev.Scratch(t, mirrorDiskSize, loopdev.Options{}).Path)
		run(t, "mkfs."+kind, "-q", d.Path)
		writeMirrorMagic(t, d, 0x8374026b)
		expectContent(t, d, kind)
	}
}
