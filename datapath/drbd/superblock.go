package drbd

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"

	"lunar/datapath/device"
)

// Offsets of the fields in DRBD's superblock, which are big-endian. The sizes are in sectors, and the bitmap's position
// is relative to the superblock.
const (
	dataSizeField     = 0
	generationField   = 8
	bitmapBaseField   = 16
	diskIDField       = 40
	flagsField        = 56
	magicField        = 60
	metadataSizeField = 64
	bitmapOffsetField = 76
)

// The magic numbers of DRBD 8.4's superblock, with an applied and an unapplied activity log.
const (
	cleanMagic   = 0x8374026b
	uncleanMagic = 0x8374026c
)

// The flags of a copy that is usable, and was not outdated.
const (
	flagConsistent  = 1 << 0
	flagWasUpToDate = 1 << 4
)

// roleBit is the bit of a generation that stands for the role, and does not count in comparisons.
const roleBit = 1

// ErrNoMetadata means that a disk has no superblock of DRBD 8.4 at the expected place.
var ErrNoMetadata = errors.New("it has no mirror metadata")

// Superblock is what a detached disk says about its copy.
type Superblock struct {
	DiskID     uint64 `json:"diskId,string"`     // random, and new whenever the metadata is created
	Size       int64  `json:"size"`              // of the data; 0 before the first Up
	Generation uint64 `json:"generation,string"` // of the data
	Base       uint64 `json:"base,string"`       // the generation that the peer was left with; 0: it lacks nothing
}

// IsAheadOf reports whether this copy has gone on alone from the data that other still has.
func (s Superblock) IsAheadOf(other Superblock) bool {
	return s.Base != 0 && s.Base == other.Generation
}

func parseSuperblock(block []byte) (Superblock, bool) {
	if len(block) < metadataBlock {
		return Superblock{}, false
	}
	magic := binary.BigEndian.Uint32(block[magicField:])
	return Superblock{
		DiskID:     binary.BigEndian.Uint64(block[diskIDField:]),
		Size:       int64(binary.BigEndian.Uint64(block[dataSizeField:])) * sectorSize,
		Generation: binary.BigEndian.Uint64(block[generationField:]) &^ roleBit,
		Base:       binary.BigEndian.Uint64(block[bitmapBaseField:]) &^ roleBit,
	}, magic == cleanMagic || magic == uncleanMagic
}

// ReadSuperblock reads the superblock where DRBD puts it on a disk of diskSize bytes.
func ReadSuperblock(dev *device.Device, diskSize int64) (Superblock, error) {
	block, err := readSuperblock(dev, diskSize)
	s, _ := parseSuperblock(block)
	return s, err
}

func readSuperblock(dev *device.Device, diskSize int64) ([]byte, error) {
	if DataSize(diskSize) == 0 {
		return nil, fmt.Errorf("%s: %w", dev.Path, ErrNoMetadata)
	}
	block := device.AlignedBuffer(metadataBlock)
	if _, err := dev.ReadAt(block, superblockOffset(diskSize)); err != nil {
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
		binary.BigEndian.PutUint64(block[dataSizeField:], uint64(size/sectorSize))
		const notReserved = 1 << 63 // small generations have special meanings
		binary.BigEndian.PutUint64(block[generationField:], generation&^roleBit|notReserved)
		binary.BigEndian.PutUint32(block[flagsField:], flagConsistent|flagWasUpToDate)
	})
}

// RenewDiskID sets Superblock.DiskID of a detached disk. drbdmeta leaves it 0, and the kernel preserves it.
func RenewDiskID(disk string) error {
	return changeSuperblock(disk, func(block []byte) {
		binary.BigEndian.PutUint64(block[diskIDField:], rand.Uint64()|1)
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
		if _, err := dev.WriteAt(block, superblockOffset(size)); err != nil {
			return err
		}
		return dev.Sync()
	})
}
