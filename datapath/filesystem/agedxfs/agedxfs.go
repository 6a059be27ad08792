// Package agedxfs gives tests files with millions of extents, in seconds and without writing their data. It edits the
// extent maps of an XFS that is NOT mounted, and xfs_repair -n accepts the result.
//
// Preallocate an image and a pool file, and call MarkWritten for the image. Clone the image if it is to have
// snapshots; XFS clones only written blocks. Then call Scatter, and delete the pool. The image reads as whatever the
// disk holds, which is zeroes on a new sparse disk.
//
// The file system must have blocks of 4 KiB, inodes of 512 bytes, checksums and no reverse mappings, as a volume has.
// Its log must be clean.
package agedxfs

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
)

const (
	blockSize = 4096
	inodeSize = 512

	// Offsets in the superblock (struct xfs_dsb of xfs_format.h).
	superBlockSize, superGroupBlocks, superInodeSize, superGroupShift, superReadOnlyFeatures = 4, 84, 104, 124, 212

	featureReverseMappings = 1 << 1
)

var be = binary.BigEndian

// Disk is a file or device that holds an unmounted XFS.
type Disk struct {
	file        *os.File
	groupBlocks uint64
	groupShift  uint8
}

// Open checks that file has a suitable XFS. The caller keeps file open, and syncs it if it is a block device.
func Open(file *os.File) (*Disk, error) {
	super := make([]byte, inodeSize)
	if _, err := file.ReadAt(super, 0); err != nil {
		return nil, err
	}
	if string(super[:4]) != "XFSB" || be.Uint32(super[superBlockSize:]) != blockSize ||
		be.Uint16(super[superInodeSize:]) != inodeSize ||
		be.Uint32(super[superReadOnlyFeatures:])&featureReverseMappings != 0 {
		return nil, errors.New("need an XFS with blocks of 4 KiB, inodes of 512 bytes, and no reverse mappings")
	}
	return &Disk{file: file, groupBlocks: uint64(be.Uint32(super[superGroupBlocks:])), groupShift: super[superGroupShift]}, nil
}

// PoolSize returns a sufficient size for the pool of that many files with that many extents each.
func PoolSize(files int, extents int64) int64 {
	return int64(files) * (extents/recordsPerBlock*101/100 + 16) * blockSize
}

// MarkWritten turns the preallocated blocks of a file into written blocks.
func (d *Disk) MarkWritten(ctx context.Context, path string) error {
	in, err := d.lookUp(ctx, path)
	if err != nil {
		return err
	}
	_, _, err = d.markWritten(in)
	return errors.Join(err, d.storeInode(in))
}

// Scatter cuts a file without holes into extents of unit bytes, and shuffles them. The first path is the file, and the
// others are its unchanged clones, which get the same map. The maps take their blocks from the preallocated file pool.
// Scatter returns the number of extents in each file.
func (d *Disk) Scatter(ctx context.Context, pool string, unit int64, paths ...string) (extents int, err error) {
	return d.scatter(ctx, pool, unit, func(int) bool { return false }, paths)
}

// ScatterUnwritten is Scatter for a file whose blocks are to stay preallocated. A copy of that file has no data to read.
func (d *Disk) ScatterUnwritten(ctx context.Context, pool string, unit int64, path string) (extents int, err error) {
	return d.scatter(ctx, pool, unit, func(int) bool { return true }, []string{path})
}

// ScatterHalfWritten is Scatter for a file in which preallocated and written extents alternate.
func (d *Disk) ScatterHalfWritten(ctx context.Context, pool string, unit int64, path string) (extents int, err error) {
	return d.scatter(ctx, pool, unit, func(index int) bool { return index%2 == 0 }, []string{path})
}

func (d *Disk) scatter(ctx context.Context, pool string, unit int64, unwritten func(index int) bool, paths []string) (int, error) {
	if unit < blockSize || unit%blockSize != 0 || unit/blockSize > maxExtentBlocks {
		return 0, fmt.Errorf("%d bytes are no valid length of an extent", unit)
	}
	poolInode, err := d.lookUp(ctx, pool)
	if err != nil {
		return 0, err
	}
	random := rand.New(rand.NewPCG(1, 1))
	var original, pieces []extent
	for i, path := range paths {
		in, err := d.lookUp(ctx, path)
		if err != nil {
			return 0, err
		}
		own, leaves, err := d.markWritten(in)
		if err != nil {
			return 0, fmt.Errorf("%s: %w", path, err)
		}
		if i == 0 {
			original = own
			pieces = cut(own, uint64(unit/blockSize))
			random.Shuffle(len(pieces), func(a, b int) { pieces[a], pieces[b] = pieces[b], pieces[a] })
			for index := range pieces {
				pieces[index].unwritten = unwritten(index)
			}
		}
		if !slices.Equal(own, original) {
			return 0, fmt.Errorf("%s is no clone of %s", path, paths[0])
		}
		w := mapWriter{disk: d, owner: in, pool: poolInode, spare: leaves, random: random}
		if err := w.write(pieces); err != nil {
			return 0, fmt.Errorf("%s: %w", path, err)
		}
	}
	return len(pieces), d.storeInode(poolInode)
}

// cut divides extents into pieces of at most unit blocks.
func cut(extents []extent, unit uint64) (pieces []extent) {
	for _, e := range extents {
		for done := uint64(0); done < e.length; done += unit {
			pieces = append(pieces, extent{block: e.block + done, length: min(unit, e.length-done)})
		}
	}
	return pieces
}

// lookUp reads the inode of a path, which is relative to the root.
func (d *Disk) lookUp(ctx context.Context, path string) (*inode, error) {
	cmd := exec.CommandContext(ctx, "xfs_db", "-r", "-f", "-c", "path /"+path, "-c", "inode", "/proc/self/fd/3")
	cmd.ExtraFiles = []*os.File{d.file}
	out, err := cmd.CombinedOutput()
	text, found := strings.CutPrefix(strings.TrimSpace(string(out)), "current inode number is ")
	if err != nil || !found {
		return nil, errors.Join(fmt.Errorf("xfs_db does not find %s: %s", path, out), err)
	}
	in := &inode{raw: make([]byte, inodeSize)}
	if in.number, err = strconv.ParseUint(text, 10, 64); err != nil {
		return nil, err
	}
	_, err = d.file.ReadAt(in.raw, d.inodeOffset(in.number))
	return in, err
}

// blockOffset converts a block number, whose high bits are its allocation group, to bytes.
func (d *Disk) blockOffset(block uint64) int64 {
	return int64(block>>d.groupShift*d.groupBlocks+block&(1<<d.groupShift-1)) * blockSize
}

func (d *Disk) inodeOffset(number uint64) int64 {
	const perBlock = blockSize / inodeSize
	return d.blockOffset(number/perBlock) + int64(number%perBlock)*inodeSize
}

func (d *Disk) storeInode(in *inode) error {
	return d.store(in.raw, inodeChecksum, d.inodeOffset(in.number))
}

func (d *Disk) storeBlock(p []byte, block uint64) error {
	return d.store(p, nodeChecksum, d.blockOffset(block))
}

// store writes a metadata structure with a new checksum in the given field.
func (d *Disk) store(p []byte, field int, off int64) error {
	clear(p[field:][:4])
	binary.LittleEndian.PutUint32(p[field:], crc32.Checksum(p, crc32.MakeTable(crc32.Castagnoli)))
	_, err := d.file.WriteAt(p, off)
	return err
}
