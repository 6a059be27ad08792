package md

import (
	"encoding/binary"
	"fmt"
	"io"

	"lunar/datapath/device"
)

const (
	bitmapHeaderSize = 256
	bitmapMagic      = 0x6d746962
	bitmapVersion    = 4 // little-endian bits
	// bitmapSweepSeconds is the interval at which the kernel clears the bits of chunks that are no longer written.
	bitmapSweepSeconds = 5

	maxChunks = (bitmapSpace - bitmapHeaderSize) * 8
	// maxSize is what the bitmap covers with the largest chunks that the kernel handles, of 1 GiB: almost 2 PiB.
	maxSize = maxChunks << 30
)

// bitmapHeader precedes the bits, and is little-endian.
type bitmapHeader struct {
	Magic, Version        uint32
	ArrayUUID             [16]byte
	Events, EventsCleared uint64
	Sectors               uint64
	State, ChunkSize      uint32
	SweepSeconds          uint32
	WriteBehind           uint32 // 0, so that a write waits for the remote copies too
	ReservedSectors       uint32
}

// chunkSize returns the bytes that one bit of a new bitmap covers. Small chunks shorten a recovery, but the first write
// to a clean chunk waits for a write of the bitmap. So chunks grow with the array up to 64 MiB, and further only if the
// bitmap would not fit.
func chunkSize(size int64) int64 {
	const wantedChunks = 16 << 10
	chunk := int64(4 << 20)
	for (chunk < 64<<20 && size > chunk*wantedChunks) || size > chunk*maxChunks {
		chunk *= 2
	}
	return chunk
}

// writeBitmap writes a bitmap in which each byte of bits is fill, apart from the dirty ranges. It reaches back to the
// event count cleared.
func (r *rawSuperblock) writeBitmap(w io.WriterAt, fill byte, cleared uint64, dirty ...Range) error {
	bitmap := filledBuffer(bitmapSpace, fill)
	clear(bitmap[:bitmapHeaderSize])
	chunk := chunkSize(r.size())
	setBits(bitmap, chunk, r.size(), dirty)
	header := bitmapHeader{
		Magic: bitmapMagic, Version: bitmapVersion, ArrayUUID: r.ArrayUUID,
		Events: r.Events, EventsCleared: cleared,
		Sectors: r.Size, ChunkSize: uint32(chunk),
		SweepSeconds: bitmapSweepSeconds, ReservedSectors: bitmapSpace / sectorSize,
	}
	if _, err := binary.Encode(bitmap, binary.LittleEndian, header); err != nil {
		return err
	}
	return writeDurably(w, bitmap, r.offset()-bitmapSpace)
}

// setBits marks ranges in the bitmap of an array of the given size.
func setBits(bitmap []byte, chunk, size int64, dirty []Range) {
	for _, d := range dirty {
		for i := d.Offset / chunk; i*chunk < min(d.end(), size); i++ {
			bitmap[bitmapHeaderSize+i/8] |= 1 << (i % 8)
		}
	}
}

// ReadDirty returns the ranges, in ascending order, that a copy's bitmap marks as possibly different from other copies.
func ReadDirty(r io.ReaderAt, diskSize int64) ([]Range, error) {
	raw, err := readRaw(r, diskSize)
	if err != nil {
		return nil, err
	}
	return raw.readDirty(r)
}

// RepairBitmap makes all of a copy's bitmap readable and valid, which md and the gates need. The copy must not be a
// member of an array. If a block in use is lost, all bits are set, so the next recovery from or to the copy overwrites
// everything, even ByBitmap. It can be repeated after an interruption.
func RepairBitmap(d Disk, diskSize int64) error {
	raw, err := readRaw(d, diskSize)
	if err != nil {
		return err
	}
	_, used, err := raw.readBitmap(d)
	if err != nil {
		// The older event count makes md keep the bits for an absent copy. With its own, it would clear them after an
		// orderly stop, and a copy that had stopped in the middle of its recovery would miss the rest.
		return raw.writeBitmap(d, 0xff, max(raw.Events, 1)-1)
	}
	// CopyMetadata reads the unused blocks too.
	size, offset := bitmapSpace-len(used), raw.offset()-bitmapSpace+int64(len(used))
	if size == 0 {
		return nil
	}
	if _, err := d.ReadAt(device.AlignedBuffer(size), offset); err == nil {
		return nil
	}
	return writeDurably(d, filledBuffer(size, 0xff), offset)
}

// readBitmap reads only the blocks in use. md never rewrites the others, so an unreadable one would stay so.
func (r *rawSuperblock) readBitmap(disk io.ReaderAt) (header bitmapHeader, used []byte, err error) {
	bitmap, offset := device.AlignedBuffer(bitmapSpace), r.offset()-bitmapSpace
	if _, err := disk.ReadAt(bitmap[:blockSize], offset); err != nil {
		return header, nil, fmt.Errorf("read the mirror's bitmap: %w", err)
	}
	if _, err := binary.Decode(bitmap, binary.LittleEndian, &header); err != nil {
		return header, nil, err
	}
	size := r.size()
	chunk, isValid := ParseChunkSize(bitmap)
	if header.Magic != bitmapMagic || header.Version != bitmapVersion || header.ArrayUUID != r.ArrayUUID ||
		!isValid || size > chunk*maxChunks {
		return header, nil, fmt.Errorf("%w: the bitmap's header is invalid", ErrDamaged)
	}
	lastByte := bitmapHeaderSize + (size-1)/chunk/8
	used = bitmap[:(lastByte/blockSize+1)*blockSize]
	if len(used) == blockSize {
		return header, used, nil
	}
	if _, err := disk.ReadAt(used[blockSize:], offset+blockSize); err != nil {
		return header, nil, fmt.Errorf("read the mirror's bitmap: %w", err)
	}
	return header, used, nil
}

func (r *rawSuperblock) readDirty(disk io.ReaderAt) (dirty []Range, err error) {
	header, bitmap, err := r.readBitmap(disk)
	if err != nil {
		return nil, err
	}
	size, chunk := r.size(), int64(header.ChunkSize)
	if header.Events < r.Events || header.State != 0 { // out of date: the kernel would set all bits too
		return []Range{{0, size}}, nil
	}
	for i := int64(0); i*chunk < size; i++ {
		if bitmap[bitmapHeaderSize+i/8]&(1<<(i%8)) != 0 {
			dirty = appendRange(dirty, Range{i * chunk, min(chunk, size-i*chunk)})
		}
	}
	return dirty, nil
}

func appendRange(ranges []Range, r Range) []Range {
	if last := len(ranges) - 1; last >= 0 && ranges[last].end() == r.Offset {
		ranges[last].Length += r.Length
		return ranges
	}
	return append(ranges, r)
}

// markDirty adds ranges to the running array's bitmap, durably. md also schedules a resync from the first of them.
func (a Array) markDirty(dirty []Range) error {
	r := attributeReader{array: a}
	size, chunk := r.number("component_size")<<10, r.number("bitmap/chunksize")
	if r.err != nil {
		return r.err
	}
	if chunk == 0 {
		return fmt.Errorf("%s has no bitmap", a)
	}
	const batchSize = 4000 // the kernel takes a page at a time
	var batch []byte
	for i, d := range dirty {
		if d.Offset < size {
			batch = fmt.Appendf(batch, "%d-%d ", d.Offset/chunk, (min(d.end(), size)-1)/chunk)
		}
		if len(batch) < batchSize && i < len(dirty)-1 {
			continue
		}
		if err := a.set("bitmap_set_bits", string(batch)); err != nil {
			return err
		}
		batch = batch[:0]
	}
	return nil
}
