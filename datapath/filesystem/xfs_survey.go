package filesystem

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"iter"
	"math/bits"
	"math/rand/v2"
	"slices"
	"time"
	"unsafe"
)

// xfsSurvey measures how much metadata a mounted XFS has, without taking the lock of any inode.
//
// XFS holds an inode's lock while it reads that file's extent map, which can take minutes, and both bulkstat and
// FS_IOC_FSGETXATTR wait for the lock. So the survey asks the kernel only which inodes exist, and reads the inodes from
// the device. The device lacks the changes that XFS has only logged, so the result is fit for estimates only.
// TestEstimateDoesNotWaitForExtentMap shows that the survey passes a locked inode.
type xfsSurvey struct {
	m        *Mount
	geometry xfsGeometry
	buffer   []byte
	reads    []time.Duration // the first latencySamples reads of metadata
}

// bulkRequest is struct xfs_bulk_ireq, the header of XFS_IOC_INUMBERS and XFS_IOC_BULKSTAT.
type bulkRequest struct {
	inode                uint64
	_, room, returned, _ uint32
	_                    [5]uint64
}

// inodeChunk is struct xfs_inumbers. It describes inodesPerChunk inodes that are adjacent on the device.
type inodeChunk struct {
	first, allocated uint64 // allocated has a bit for each inode
	_                [8]byte
}

const (
	iocInodeNumbers = 0x80405880 // XFS_IOC_INUMBERS

	geometryChecksums = 1 << 15 // XFS_FSOP_GEOM_FLAGS_V5SB
	inodesPerChunk    = 64
	latencySamples    = 15
)

// newXFSSurvey returns ErrUnsupported for ext4, and for an XFS that is too old to have checksums.
func (m *Mount) newXFSSurvey() (*xfsSurvey, error) {
	if m.fs != XFS {
		return nil, fmt.Errorf("%w on %s", ErrUnsupported, m.fs)
	}
	s := &xfsSurvey{m: m}
	if err := m.rootIoctl(iocXFSGeometry, unsafe.Pointer(&s.geometry)); err != nil {
		return nil, fmt.Errorf("read the geometry: %w", err)
	}
	if s.geometry.flags&geometryChecksums == 0 {
		return nil, fmt.Errorf("%w on an XFS without checksums", ErrUnsupported)
	}
	s.buffer = AlignedBuffer(max(inodesPerChunk*int(s.geometry.inodeSize), 2*int(s.geometry.sectorSize)))
	return s, nil
}

// chunks yields all chunks of inodes. An error is the last item.
func (s *xfsSurvey) chunks() iter.Seq2[inodeChunk, error] {
	return func(yield func(inodeChunk, error) bool) {
		var page struct {
			bulkRequest
			chunks [64]inodeChunk
		}
		page.room = uint32(len(page.chunks))
		for {
			page.returned = 0
			if err := s.m.rootIoctl(iocInodeNumbers, unsafe.Pointer(&page)); err != nil { // advances page.inode
				yield(inodeChunk{}, fmt.Errorf("list the inodes: %w", err))
				return
			}
			if page.returned == 0 {
				return
			}
			for _, chunk := range page.chunks[:page.returned] {
				if !yield(chunk, nil) {
					return
				}
			}
		}
	}
}

// inodes yields the numbers of the chunk's allocated inodes.
func (c inodeChunk) inodes(yield func(uint64) bool) {
	for left := c.allocated; left != 0; left &= left - 1 {
		if !yield(c.first + uint64(bits.TrailingZeros64(left))) {
			return
		}
	}
}

// read returns n bytes of metadata, which are valid until the next call.
func (s *xfsSurvey) read(off int64, n int) ([]byte, error) {
	began := time.Now()
	if _, err := s.m.dev.ReadAt(s.buffer[:n], off); err != nil {
		return nil, fmt.Errorf("read metadata at offset %d of %s: %w", off, s.m.dev.Path, err)
	}
	if len(s.reads) < latencySamples {
		s.reads = append(s.reads, time.Since(began))
	}
	return s.buffer[:n], nil
}

func (s *xfsSurvey) groupOffset(group uint64) int64 {
	return int64(group) * int64(s.geometry.groupBlocks) * int64(s.geometry.blockSize)
}

// extentsOf returns the number of extents in all files of a chunk, and in the file that has the most.
func (s *xfsSurvey) extentsOf(chunk inodeChunk) (all, largest int64, err error) {
	g := &s.geometry
	size := uint64(g.inodeSize)
	groupShift := bits.Len32(g.groupBlocks-1) + bits.TrailingZeros32(g.blockSize/g.inodeSize)
	off := s.groupOffset(chunk.first>>groupShift) + int64(chunk.first&(1<<groupShift-1)*size)
	p, err := s.read(off, inodesPerChunk*int(size))
	if err != nil {
		return 0, 0, err
	}
	for inode := range chunk.inodes {
		extents := parseInodeExtents(p[(inode-chunk.first)*size:][:size], uint64(g.blocks))
		all += extents
		largest = max(largest, extents)
	}
	return all, largest, nil
}

// treeBlocksOf returns the number of blocks in an allocation group's trees of free space, owners and reference counts.
func (s *xfsSurvey) treeBlocksOf(group uint32) (int64, error) {
	sector := int(s.geometry.sectorSize)
	p, err := s.read(s.groupOffset(uint64(group)), 2*sector)
	if err != nil {
		return 0, err
	}
	return parseGroupTreeBlocks(p[sector:], s.geometry.groupBlocks), nil
}

// readLatency returns the typical duration of one read. An array may have the metadata that was read so far in its
// cache, and a thin LUN answers at once for unused blocks. Both errors make reads look fast, so the slower median counts.
func (s *xfsSurvey) readLatency(ctx context.Context) (time.Duration, error) {
	metadata := median(s.reads)
	s.reads = nil
	for range latencySamples {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		if _, err := s.read(rand.Int64N(s.m.Size()/alignment)*alignment, alignment); err != nil {
			return 0, err
		}
	}
	return max(metadata, median(s.reads)), nil
}

func median(values []time.Duration) time.Duration {
	if len(values) == 0 {
		return 0
	}
	return slices.Sorted(slices.Values(values))[len(values)/2]
}

// parseInodeExtents returns the extent count of an inode's data fork (struct xfs_dinode of xfs_format.h). It returns 0
// for an inode that is damaged, or that XFS has not written yet.
func parseInodeExtents(p []byte, volumeBlocks uint64) int64 {
	const wideCount, blocks, count, checksum, flags, coreSize, hasWideCount = 24, 64, 76, 100, 120, 176, 1 << 4
	if len(p) < coreSize || string(p[:2]) != "IN" || !hasChecksum(p, checksum) {
		return 0
	}
	extents := uint64(binary.BigEndian.Uint32(p[count:]))
	if binary.BigEndian.Uint64(p[flags:])&hasWideCount != 0 {
		extents = binary.BigEndian.Uint64(p[wideCount:])
	}
	if extents > min(binary.BigEndian.Uint64(p[blocks:]), volumeBlocks) {
		return 0
	}
	return int64(extents)
}

// parseGroupTreeBlocks adds agf_btreeblks and agf_refcount_blocks of a group's free space header (struct xfs_agf). It
// returns 0 for a header that is damaged.
func parseGroupTreeBlocks(p []byte, groupBlocks uint32) int64 {
	const treeBlocks, refcountBlocks, checksum = 60, 84, 216
	if len(p) < checksum+4 || string(p[:4]) != "XAGF" || !hasChecksum(p, checksum) {
		return 0
	}
	blocks := int64(binary.BigEndian.Uint32(p[treeBlocks:])) + int64(binary.BigEndian.Uint32(p[refcountBlocks:]))
	if blocks > int64(groupBlocks) {
		return 0
	}
	return blocks
}

// hasChecksum verifies the CRC-32C of a metadata structure. XFS computes it with zeroes in the checksum's own field.
func hasChecksum(p []byte, field int) bool {
	table := crc32.MakeTable(crc32.Castagnoli)
	sum := crc32.Update(0, table, p[:field])
	sum = crc32.Update(sum, table, make([]byte, 4))
	return crc32.Update(sum, table, p[field+4:]) == binary.LittleEndian.Uint32(p[field:])
}
