// Package drbdmeta reads the metadata that DRBD 8.4 has left on the copies of a mirror of release 0.8, and retires it.
// It needs neither DRBD's module nor its tools. All its I/O suits O_DIRECT.
//
// The metadata lies at the end of the disk: the bitmap, the activity log, then the superblock.
package drbdmeta

const (
	// BlockSize is the size of the superblock, and the unit of the other parts.
	BlockSize = 4096
	// LogSize has room for DRBD's maximum of 65534 extents. The default has room for 6433. It is part of the stored
	// format, since DataSize depends on it.
	LogSize = 512 << 10

	sectorSize  = 512
	bytesPerBit = 4096 // of the bitmap
)

// DataSize returns the bytes that a disk has left for data beside the metadata, rounded down to 1 MiB.
func DataSize(diskSize int64) int64 {
	if diskSize <= 0 {
		return 0
	}
	return max(BitmapOffset(diskSize), 0) &^ (1<<20 - 1)
}

// BitmapOffset returns where the bitmap, and so the metadata, begins.
func BitmapOffset(diskSize int64) int64 {
	const bytesPerBlock = BlockSize * 8 * bytesPerBit
	return LogOffset(diskSize) - ((diskSize-1)/bytesPerBlock+1)*BlockSize
}

// LogOffset returns where the activity log begins.
func LogOffset(diskSize int64) int64 { return SuperblockOffset(diskSize) - LogSize }

// SuperblockOffset returns where the superblock lies.
func SuperblockOffset(diskSize int64) int64 { return diskSize&^(BlockSize-1) - BlockSize }
