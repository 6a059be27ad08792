package drbdmeta

import (
	"bytes"
	"fmt"
	"io"

	"lunar/datapath/device"
)

const (
	// bitmapStep is read at once. It covers 32 GiB of data.
	bitmapStep = 1 << 20
	// ExtentSize is the amount of data for which ScanBitmap reports a difference.
	ExtentSize = 4 << 20

	bytesPerByte = 8 * bytesPerBit
)

// BitmapIsClean reports whether the bitmap marks no block of the copy's data as different from the peer's.
func (m Metadata) BitmapIsClean(r io.ReaderAt, diskSize int64) (bool, error) {
	clean := true
	err := m.ScanBitmap(r, diskSize, func(int64) { clean = false })
	return clean && err == nil, err
}

// ScanBitmap calls differs, in ascending order, with the offset of each extent in which the bitmap marks a block.
func (m Metadata) ScanBitmap(r io.ReaderAt, diskSize int64, differs func(offset int64)) error {
	if m.Size < 0 || m.Size > DataSize(diskSize) {
		return fmt.Errorf("%d bytes of data do not fit a disk of %d bytes", m.Size, diskSize)
	}
	length := (m.Size + bytesPerByte - 1) / bytesPerByte
	buffer := device.AlignedBuffer(int(min(wholeBlocks(length), bitmapStep)))
	for at := int64(0); at < length; at += bitmapStep {
		part := min(length-at, bitmapStep)
		if err := readFull(r, buffer[:wholeBlocks(part)], BitmapOffset(diskSize)+at); err != nil {
			return fmt.Errorf("read DRBD's bitmap: %w", err)
		}
		for i := int64(0); i < part; i += ExtentSize / bytesPerByte {
			bits := buffer[i:min(i+ExtentSize/bytesPerByte, part)]
			if m.Flags.Has(FullSync) || bytes.Count(bits, []byte{0}) != len(bits) {
				differs((at + i) * bytesPerByte)
			}
		}
	}
	return nil
}

func wholeBlocks(n int64) int64 { return (n + BlockSize - 1) &^ (BlockSize - 1) }
