package drbd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"

	"lunar/datapath/device"
	meta "lunar/datapath/drbdmeta"
)

// ErrNoMetadata means that a disk has no superblock of DRBD 8.4 at the expected place.
var ErrNoMetadata = meta.ErrNoMetadata

// Superblock is what a detached disk says about its copy.
type Superblock = meta.Superblock

// parseSuperblock accepts only what DRBD itself accepts.
func parseSuperblock(block []byte) (Superblock, bool) {
	m, ok := meta.Parse(block)
	return m.Superblock, ok && !m.Retired
}

// ReadSuperblock reads the superblock where DRBD puts it on a disk of diskSize bytes.
func ReadSuperblock(dev *device.Device, diskSize int64) (Superblock, error) {
	block, err := readSuperblock(dev, diskSize)
	s, _ := parseSuperblock(block)
	return s, err
}

func readSuperblock(dev *device.Device, diskSize int64) ([]byte, error) {
	block, err := meta.ReadBlock(dev, diskSize)
	if err != nil && !errors.Is(err, ErrNoMetadata) {
		return nil, fmt.Errorf("%s cannot be read: %w", dev.Path, err)
	}
	if _, ok := parseSuperblock(block); !ok {
		return nil, fmt.Errorf("%s: %w", dev.Path, ErrNoMetadata)
	}
	return block, nil
}

// SuperblockOf reads the superblock at the end of a disk.
func SuperblockOf(disk string) (s Superblock, err error) {
	dev, err := device.Open(disk)
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, dev.Close()) }()
	size, err := dev.Size()
	if err != nil {
		return s, err
	}
	return ReadSuperblock(dev, size)
}

// MarkEqual declares a disk with new metadata equal to all other disks that were marked with the same generation. No
// first resync takes place between such disks. So their size bytes of data, and their bitmaps, must read as zeroes.
func (Resource) MarkEqual(ctx context.Context, disk string, size int64, generation uint64) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return changeSuperblock(disk, func(block []byte) {
		// Without the size, the first attachment would count all the data as new, and so as different.
		binary.BigEndian.PutUint64(block[meta.SizeField:], uint64(size/sectorSize))
		const notReserved = 1 << 63 // small generations have special meanings
		binary.BigEndian.PutUint64(block[meta.GenerationField:], generation&^meta.RoleBit|notReserved)
		binary.BigEndian.PutUint32(block[meta.FlagsField:], uint32(meta.Consistent|meta.WasUpToDate))
	})
}

// RenewDiskID sets Superblock.DiskID of a detached disk. drbdmeta leaves it 0, and the kernel preserves it.
func RenewDiskID(disk string) error {
	return changeSuperblock(disk, func(block []byte) {
		binary.BigEndian.PutUint64(block[meta.DiskIDField:], rand.Uint64()|1)
	})
}

func changeSuperblock(disk string, change func(block []byte)) error {
	return changeUnused(disk, func(dev *device.Device) error {
		size, err := dev.Size()
		if err != nil {
			return err
		}
		block, err := readSuperblock(dev, size)
		if err != nil {
			return err
		}
		change(block)
		if _, err := dev.WriteAt(block, meta.SuperblockOffset(size)); err != nil {
			return err
		}
		return dev.Sync()
	})
}
