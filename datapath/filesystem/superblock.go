package filesystem

import (
	"encoding/binary"
	"fmt"

	"lunar/datapath/device"
)

// checkFits returns the size of the file system and refuses a device that has shrunk below it. The
// kernel would only report "input/output error".
func checkFits(dev *device.Device, fs Type) (end int64, err error) {
	p := AlignedBuffer(4096)
	if _, err := dev.ReadAt(p, 0); err != nil {
		return 0, fmt.Errorf("read the superblock of %s: %w", dev.Path, err)
	}
	has, err := dev.Size()
	if err != nil {
		return 0, err
	}
	wants := fileSystemSize[fs](p)
	if wants > has {
		return 0, fmt.Errorf("device %s: %w: %s of %d bytes on %d", dev.Path, ErrShrunk, fs, wants, has)
	}
	return wants, nil
}

// fileSystemSize computes a file system's size in bytes from the device's first 4 KiB.
var fileSystemSize = map[Type]func(p []byte) int64{XFS: xfsSize, Ext4: ext4Size}

// xfsSize returns sb_blocksize times sb_dblocks, big endian, of the superblock at 0.
func xfsSize(p []byte) int64 {
	return int64(binary.BigEndian.Uint32(p[4:])) * int64(binary.BigEndian.Uint64(p[8:]))
}

// ext4Size returns s_blocks_count in units of s_log_block_size, little endian, of the superblock at
// 1024.
func ext4Size(p []byte) int64 {
	const incompat64 = 0x80
	sb := p[1024:]
	blocks := int64(binary.LittleEndian.Uint32(sb[0x4:]))
	if binary.LittleEndian.Uint32(sb[0x60:])&incompat64 != 0 {
		blocks |= int64(binary.LittleEndian.Uint32(sb[0x150:])) << 32
	}
	return blocks << (10 + min(binary.LittleEndian.Uint32(sb[0x18:]), 6))
}

// checkSuperblock refuses file systems that a crash would leave inconsistent, and those whose
// journal other nodes would not find.
func checkSuperblock(dev *device.Device, fs Type) error {
	if fs != Ext4 {
		return nil // XFS always has a log, and does not mount without it
	}
	p := AlignedBuffer(4096)
	if _, err := dev.ReadAt(p, 0); err != nil {
		return fmt.Errorf("read the superblock of %s: %w", dev.Path, err)
	}
	const super, compat, journalInode, hasJournal = 1024, 0x5c, 0xe0, 4
	switch sb := p[super:]; {
	case binary.LittleEndian.Uint32(sb[compat:])&hasJournal == 0:
		return fmt.Errorf("ext4 on %s has no journal, a crash would ruin it: %w: add one with tune2fs -O has_journal",
			dev.Path, ErrUnsupported)
	case binary.LittleEndian.Uint32(sb[journalInode:]) == 0:
		return fmt.Errorf("ext4 on %s has its journal on another device: %w: make it internal with tune2fs", dev.Path, ErrUnsupported)
	}
	return nil
}

// detectType returns the type of the file system on the device.
func detectType(dev *device.Device) (Type, error) {
	found, err := dev.ProbeFirstBlock() // I/O waits for the mount, so only a refusal reads megabytes
	if err != nil {
		return "", err
	}
	var types []Type
	for _, c := range found {
		if _, ok := mkfsCommands[Type(c.Type)]; ok {
			types = append(types, Type(c.Type))
		}
	}
	if len(types) == 1 {
		return types[0], nil
	}
	switch found, err = dev.Probe(); {
	case err != nil:
		return "", err
	case len(found) == 0:
		return "", fmt.Errorf("device %s reads as empty: %w", dev.Path, ErrNoVolume)
	default:
		return "", fmt.Errorf("device %s: %w: %w: %s", dev.Path, ErrNoVolume, device.ErrNotEmpty, joinContents(found))
	}
}
