package diskfile

import (
	"context"
	"encoding/binary"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"lunar/appliance/api"
)

// This file reads what a disk says of itself: its size, and the size of its sectors.

// Sizes of a sector: that of every LUN, and that of a 4Kn disk.
const (
	sector      = 512
	largeSector = 4096
)

// fileHead is the start of a file or a disk. Its numbers are 0 where it has ended.
type fileHead []byte

// headSize reaches the superblock of btrfs.
const headSize = 68 << 10

func (h fileHead) has(at int, text string) bool {
	return len(h) >= at+len(text) && string(h[at:at+len(text)]) == text
}

// little returns the little-endian number of n bytes at at.
func (h fileHead) little(at, n int) uint64 {
	var p [8]byte
	if at+n <= len(h) {
		copy(p[:], h[at:at+n])
	}
	return binary.LittleEndian.Uint64(p[:])
}

func (h fileHead) big(at, n int) uint64 { return bits.ReverseBytes64(h.little(at, n)) >> (64 - 8*n) }

// product does not overflow.
func product(a, b uint64) uint64 {
	if high, low := bits.Mul64(a, b); high == 0 {
		return low
	}
	return math.MaxUint64
}

// diskLayout is a way in which a disk or a partition begins.
type diskLayout struct {
	at        int
	signature string
	what      string
	size      func(h fileHead) uint64 // the bytes that it takes
}

const (
	gptSignature  = "EFI PART"
	gptLastSector = 32 // in its header
	bootSignature = "\x55\xaa"
)

// partitionTables come before fileSystems, of which traces may have stayed.
var partitionTables = []diskLayout{
	{sector, gptSignature, "partition table", func(h fileHead) uint64 { return gptSize(h, sector) }},
	{largeSector, gptSignature, "partition table", func(h fileHead) uint64 { return gptSize(h, largeSector) }},
	{510, bootSignature, "partition table", mbrSize},
}

var isoLayout = diskLayout{0x8001, "CD001", "file system", isoSize}

var fileSystems = []diskLayout{
	{0, "XFSB", "file system", func(h fileHead) uint64 { return product(h.big(8, 8), h.big(4, 4)) }},
	{3, "NTFS    ", "file system", func(h fileHead) uint64 { return product(h.little(40, 8), h.little(11, 2)) }},
	{3, "EXFAT   ", "file system", func(h fileHead) uint64 { return product(h.little(72, 8), 1<<h.little(108, 1)) }},
	{54, "FAT1", "file system", fatSize},
	{82, "FAT32", "file system", fatSize},
	{sector, "LABELONE", "LVM label", lvmSize},
	{1080, "\x53\xef", "file system", extSize},
	{0x10040, "_BHRfS_M", "file system", func(h fileHead) uint64 { return h.little(0x100d1, 8) }},
	isoLayout,
}

func gptSize(h fileHead, unit int) uint64 {
	return product(h.little(unit+gptLastSector, 8)+1, uint64(unit))
}

func isoSize(h fileHead) uint64 { return h.little(0x8050, 4) * h.little(0x8080, 2) }

func lvmSize(h fileHead) uint64 { return h.little(sector+int(h.little(sector+20, 2))+32, 8) }

func fatSize(h fileHead) uint64 { return max(h.little(19, 2), h.little(32, 4)) * h.little(11, 2) }

func extSize(h fileHead) uint64 {
	const super, has64Bits = 1024, 0x80
	blocks, shift, revision := h.little(super+4, 4), h.little(super+24, 4), h.little(super+76, 4)
	if shift > 6 || revision > 1 {
		return 0 // its signature has only two bytes
	}
	if h.little(super+96, 4)&has64Bits != 0 {
		blocks |= h.little(super+0x150, 4) << 32
	}
	return product(blocks, 1024<<shift)
}

// mbrPartition is a primary partition, in sectors.
type mbrPartition struct {
	first, count uint64
	protective   bool // it stands for a GPT
}

// mbrPartitions returns nothing for the boot sector of a file system.
func (h fileHead) mbrPartitions() (all []mbrPartition) {
	const table, width, protective = 446, 16, 0xEE
	for at := table; at < 510 && h.has(510, bootSignature); at += width {
		if h[at]&0x7F != 0 {
			return nil
		}
		if count := h.little(at+12, 4); count > 0 {
			all = append(all, mbrPartition{h.little(at+8, 4), count, h[at+4] == protective})
		}
	}
	return all
}

func mbrSize(h fileHead) (size uint64) {
	for _, p := range h.mbrPartitions() {
		if !p.protective || len(h) <= largeSector { // a GPT knows better, unless it is cut off
			size = max(size, (p.first+p.count)*sector)
		}
	}
	return size
}

func (h fileHead) hasAny(layouts []diskLayout) bool {
	return slices.ContainsFunc(layouts, func(l diskLayout) bool { return h.has(l.at, l.signature) })
}

// looksRaw reports whether the file begins as a disk does.
func (h fileHead) looksRaw() bool { return h.hasAny(partitionTables) || h.hasAny(fileSystems) }

// describeShortfall says why a raw disk of size bytes seems cut off, or returns "". It is worded to follow a name.
func (h fileHead) describeShortfall(size int64) string {
	for _, l := range slices.Concat([]diskLayout{isoLayout}, partitionTables, fileSystems) {
		if !h.has(l.at, l.signature) {
			continue
		}
		switch needed := l.size(h); {
		case needed > uint64(size):
			return fmt.Sprintf("may be truncated: it has %d bytes, but its %s specifies %d", size, l.what, needed)
		case needed > 0 && l.at != isoLayout.at: // a hybrid ISO has partitions too
			return ""
		}
	}
	return ""
}

const (
	cutRawHint    = "copy it again; if it was trimmed on purpose, --format raw imports it as it is"
	partialSector = "may be truncated: it does not end on a sector boundary"
)

func cutRawError(name, shortfall string) error {
	return api.Errorf(api.Invalid, "%s %s", name, shortfall).WithHint(cutRawHint)
}

// warnOfSectors says what follows if the disk, which an image of size bytes now holds, has large sectors.
func (s *sourceDisk) warnOfSectors(ctx context.Context, image Endpoint, size int64) error {
	if s.sectorSize <= sector {
		if large, err := isLaidOutForLargeSectors(ctx, image, size); !large {
			return err
		}
		s.sectorSize = largeSector
	}
	s.warn("is a disk with sectors of %d bytes, and a LUN has sectors of %d: a host finds no partitions on it, "+
		"and may offer to initialize it, which destroys the data. Give it to a virtual machine with a logical "+
		"block size of %[1]d, or open it with `losetup --sector-size %[1]d --partscan`", s.sectorSize, sector)
	return nil
}

// isLaidOutForLargeSectors reports whether an image's partitions make sense only with large sectors.
func isLaidOutForLargeSectors(ctx context.Context, at Endpoint, size int64) (bool, error) {
	image := newClient(at)
	defer func() { _ = image.Close() }()
	var err error
	headAt := func(off uint64) fileHead {
		start := min(int64(off)&^(largeSector-1), size) // the volume's disk may have large sectors itself
		p := make([]byte, min(headSize+largeSector, size-start))
		if err == nil && len(p) > 0 {
			err = image.Read(ctx, p, start)
		}
		return p[min(int64(off)-start, int64(len(p))):]
	}
	h := headAt(0)
	large := h.has(largeSector, gptSignature)
	for _, p := range h.mbrPartitions() {
		if h.has(sector, gptSignature) || !p.protective && headAt(p.first*sector).hasAny(fileSystems) {
			return false, err
		}
		large = large || !p.protective && headAt(p.first*largeSector).hasAny(fileSystems)
	}
	if err != nil {
		return false, fmt.Errorf("read the new image: %w", err)
	}
	return large && !h.has(sector, gptSignature), nil
}
