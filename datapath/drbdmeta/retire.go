package drbdmeta

import (
	"encoding/binary"
	"fmt"
	"io"

	"lunar/datapath/device"
)

// The first byte of the magic number tells whether a superblock is DRBD's, retired or erased. A change of state changes
// no other byte, so a write that a power cut tears leaves the old state or the new.
const (
	retiredByte = device.DRBDRetiredByte
	erasedByte  = 0
)

// Disk is a copy's disk, which DRBD must not have attached.
type Disk interface {
	io.ReaderAt
	io.WriterAt
	Sync() error
}

// Retire durably leaves m at the end of a disk, in a form that Read understands and DRBD does not. The rest of the
// metadata may then be overwritten. Retire also restores a superblock that is missing or unreadable.
func Retire(d Disk, diskSize int64, m Metadata) error {
	block, err := ReadBlock(d, diskSize)
	switch found, ok := Parse(block); {
	case err != nil || !ok || found.DiskID != m.DiskID:
		block = m.encodeErased()
		if err := writeBlock(d, diskSize, block); err != nil {
			return err
		}
	case found.Retired: // a needless write could destroy it
		return d.Sync()
	}
	block[magicField] = retiredByte
	return writeBlock(d, diskSize, block)
}

// Erase durably invalidates the superblock at the end of a disk, whether that is DRBD's, retired or unreadable.
func Erase(d Disk, diskSize int64) error {
	block, err := ReadBlock(d, diskSize)
	if err != nil {
		block = device.AlignedBuffer(BlockSize)
	}
	block[magicField] = erasedByte
	return writeBlock(d, diskSize, block)
}

func (m Metadata) encodeErased() []byte {
	block := device.AlignedBuffer(BlockSize)
	binary.BigEndian.PutUint64(block[SizeField:], uint64(m.Size/sectorSize))
	binary.BigEndian.PutUint64(block[GenerationField:], m.Generation)
	binary.BigEndian.PutUint64(block[baseField:], m.Base)
	binary.BigEndian.PutUint64(block[historyField:], m.History[0])
	binary.BigEndian.PutUint64(block[historyField+8:], m.History[1])
	binary.BigEndian.PutUint64(block[DiskIDField:], m.DiskID)
	binary.BigEndian.PutUint32(block[FlagsField:], uint32(m.Flags))
	binary.BigEndian.PutUint32(block[magicField:], uncleanMagic)
	block[magicField] = erasedByte
	return block
}

func writeBlock(d Disk, diskSize int64, block []byte) error {
	if DataSize(diskSize) == 0 {
		return fmt.Errorf("a disk of %d bytes is too small for a mirror", diskSize)
	}
	_, err := d.WriteAt(block, SuperblockOffset(diskSize))
	if err == nil {
		err = d.Sync()
	}
	if err != nil {
		return fmt.Errorf("write DRBD's superblock: %w", err)
	}
	return nil
}
