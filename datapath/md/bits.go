package md

import (
	"encoding/binary"
	"io"
	"math/bits"
)

// minChunkSize bounds the memory of whoever keeps a bit for each chunk of a disk.
const minChunkSize = 1 << 20

// Bits is a copy's bitmap as it is on the disk. ReadDirty, in contrast, calls everything dirty if it is out of date.
type Bits struct {
	HeaderOffset int64 // where the copy's metadata begins
	Offset       int64 // of the byte whose lowest bit stands for chunk 0
	ChunkSize    int64
	Bytes        []byte // as many as the bitmap has room for; those of blocks that are not in use are 0
}

// ReadBits reads a copy's bitmap.
func ReadBits(r io.ReaderAt, diskSize int64) (Bits, error) {
	raw, err := readRaw(r, diskSize)
	if err != nil {
		return Bits{}, err
	}
	header, used, err := raw.readBitmap(r)
	if err != nil {
		return Bits{}, err
	}
	b := Bits{HeaderOffset: metadataOffset(diskSize), ChunkSize: int64(header.ChunkSize)}
	b.Bytes = make([]byte, maxChunks/8)
	b.Offset = b.HeaderOffset + bitmapHeaderSize
	copy(b.Bytes, used[bitmapHeaderSize:])
	return b, nil
}

// ParseChunkSize returns the chunk size in data that begins with a bitmap's header.
func ParseChunkSize(data []byte) (size int64, isValid bool) {
	var header bitmapHeader
	if _, err := binary.Decode(data, binary.LittleEndian, &header); err != nil {
		return 0, false
	}
	return int64(header.ChunkSize), header.ChunkSize >= minChunkSize && bits.OnesCount32(header.ChunkSize) == 1
}
