package gate

import (
	"io"

	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

// describe reads what rules 2 and 4 need of a copy's metadata.
func describe(r io.ReaderAt, diskSize int64, current bool) (machine.Copy, error) {
	bitmap, err := md.ReadBits(r, diskSize)
	if err != nil {
		return machine.Copy{}, err
	}
	// All that precedes the bitmap counts as data, because the array can grow while it runs.
	return machine.Copy{
		DataSize: bitmap.HeaderOffset, ChunkSize: bitmap.ChunkSize, BitsOffset: bitmap.Offset, Bits: bitmap.Bytes,
		BadBlocks: bitmap.BadBlocks, Current: current,
	}, nil
}
