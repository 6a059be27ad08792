package gate

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/bits"

	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// Where the kernel looks for the bitmap of metadata 1.0. All numbers there are little-endian.
const (
	superblockFromEnd = 8 << 10
	bitmapOffsetField = 96 // of the superblock: signed, in sectors from the superblock
	chunkSizeField    = 52 // of the bitmap's header
	bitmapHeaderSize  = 256
	maxBitmapSpace    = 1 << 20
	minChunkSize      = 1 << 20
)

// describe reads what rules 2 and 4 need of a copy's metadata. It takes the bits as they are on the disk, unlike
// md.ReadDirty, which calls everything dirty if the bitmap is out of date.
func describe(r io.ReaderAt, diskSize int64) (machine.Copy, error) {
	superblock, err := md.ReadSuperblock(r, diskSize)
	if err != nil {
		return machine.Copy{}, err
	}
	end := md.LegSize(diskSize) - superblockFromEnd
	var field [4]byte
	if _, err := r.ReadAt(field[:], end+bitmapOffsetField); err != nil {
		return machine.Copy{}, err
	}
	space := -512 * int64(int32(binary.LittleEndian.Uint32(field[:])))
	if space <= bitmapHeaderSize || space > min(maxBitmapSpace, end) {
		return machine.Copy{}, fmt.Errorf("%w: it has %d bytes for the bitmap", md.ErrDamaged, space)
	}
	bitmap := make([]byte, space)
	if _, err := r.ReadAt(bitmap, end-space); err != nil {
		return machine.Copy{}, err
	}
	chunk, isValid := chunkSize(bitmap)
	if !isValid {
		return machine.Copy{}, fmt.Errorf("%w: its bitmap has chunks of %d bytes", md.ErrDamaged, chunk)
	}
	// All that precedes the bitmap counts as data, because the array can grow while it runs.
	return machine.Copy{
		DataSize: end - space, ChunkSize: chunk, BitsOffset: end - space + bitmapHeaderSize,
		Bits: bitmap[bitmapHeaderSize:], BadBlocks: len(superblock.BadBlocks),
	}, nil
}

func chunkSize(header []byte) (size int64, isValid bool) {
	if len(header) < bitmapHeaderSize {
		return 0, false
	}
	field := binary.LittleEndian.Uint32(header[chunkSizeField:])
	return int64(field), field >= minChunkSize && bits.OnesCount32(field) == 1
}
