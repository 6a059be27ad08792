package md

import "lunar/datapath/device"

// The parts of a copy's metadata, in their order on the disk. They are part of the stored format.
const (
	sectorSize = 512
	blockSize  = 4096 // of all metadata I/O, so that it suits both sector sizes

	// bitmapSpace has room for 2 million chunks. The kernel doubles the chunk size when an array outgrows it.
	bitmapSpace = 256 << 10
	// The superblock and the bad-block log take a block each. The log comes last, because the kernel may pad a write
	// of the bitmap as far as the superblock.
	metadataSize = bitmapSpace + 2*blockSize
	// tailGap hides the superblock on the bare disk. blkid and mdadm look for md's magic number 8 KiB before a
	// device's end, and for that of metadata 0.90 up to 128 KiB before it.
	tailGap = device.MDFromEnd - 2*blockSize // 128 KiB

	sizeUnit = 1 << 20 // of an array
)

// LegSize returns how much of a disk md must see: the kernel finds the superblock by the size of its member.
//
// Here and elsewhere, diskSize is the size that the disk had when its metadata was written. A disk that has grown keeps
// that size until CopyMetadata.
func LegSize(diskSize int64) int64 { return max(diskSize&^(blockSize-1), tailGap) - tailGap }

// Room returns the size of the largest array that fits on a disk. It is never less than what DRBD had there.
func Room(diskSize int64) int64 { return max(metadataOffset(diskSize), 0) &^ (sizeUnit - 1) }

// DataSize returns the size to give a new or growing array on a disk. It leaves 1% of the disk free for checksums.
func DataSize(diskSize int64) int64 { return Room(diskSize - diskSize/100) }

func metadataOffset(diskSize int64) int64 { return LegSize(diskSize) - metadataSize }

func superblockOffset(diskSize int64) int64 { return metadataOffset(diskSize) + bitmapSpace }
