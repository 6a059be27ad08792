package drbdmeta

import (
	"bytes"
	"fmt"
	"io"

	"lunar/datapath/device"
)

// bitmapStep is read at once. It covers 32 GiB of data.
const bitmapStep = 1 << 20

// BitmapIsClean reports whether the bitmap marks no block of the copy's data as different from the peer's.
func (m Metadata) BitmapIsClean(r io.ReaderAt, diskSize int64) (bool, error) {
	if m.Size < 0 || m.Size > DataSize(diskSize) {
		return false, fmt.Errorf("%d bytes of data do not fit a disk of %d bytes", m.Size, diskSize)
	}
	if m.Flags.Has(FullSync) {
		return false, nil
	}
	const bytesPerByte = 8 * bytesPerBit
	length := (m.Size + bytesPerByte - 1) / bytesPerByte
	buffer := device.AlignedBuffer(int(min(wholeBlocks(length), bitmapStep)))
	for at := int64(0); at < length; at += bitmapStep {
		part := min(length-at, bitmapStep)
		if err := readFull(r, buffer[:wholeBlocks(part)], BitmapOffset(diskSize)+at); err != nil {
			return false, fmt.Errorf("read DRBD's bitmap: %w", err)
		}
		if bytes.Count(buffer[:part], []byte{0}) != int(part) {
			return false, nil
		}
	}
	return true, nil
}

func wholeBlocks(n int64) int64 { return (n + BlockSize - 1) &^ (BlockSize - 1) }
