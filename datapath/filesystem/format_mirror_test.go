package filesystem_test

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"

	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
)

func TestOnlyAForcedFormatErasesACopyOfAMirror(t *testing.T) {
	const size, magicAt, magic = 320 << 20, 60, 0x8374026b
	dev, err := device.Open(loopdev.Scratch(t, size, loopdev.Options{}).Path)
	if err != nil {
		t.Fatal(err)
	}
	defer dev.Close()
	block := device.AlignedBuffer(4096)
	binary.BigEndian.PutUint32(block[magicAt:], magic)
	if _, err := dev.WriteAt(block, size-4096); err != nil {
		t.Fatal(err)
	}
	o := filesystem.FormatOptions{FS: filesystem.XFS}
	err = filesystem.Format(t.Context(), dev, o)
	if !errors.Is(err, device.ErrNotEmpty) || !strings.Contains(err.Error(), "DRBD mirror") {
		t.Fatalf("without force: %v", err)
	}
	o.Force = true
	if err := filesystem.Format(t.Context(), dev, o); err != nil {
		t.Fatal(err)
	}
	if _, err := dev.ReadAt(block, size-4096); err != nil || binary.BigEndian.Uint32(block[magicAt:]) == magic {
		t.Errorf("DRBD's superblock is left: %v", err)
	}
}
