package qcow2

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"io"
)

// The stored form of Checksums is checksumsMagic, the file's length, the CRC-32C of each block, and the XXH64 of the
// file's name and of everything before it.
const (
	checksumsMagic = "LUNARCRC"
	checksumsHead  = len(checksumsMagic) + 8
	checksumsTail  = 8

	fewBlocks = 1 << 18
	maxBlocks = 1 << 23
	maxLength = 1 << 50 // of a file

	// MaxChecksumsSize bounds the stored form.
	MaxChecksumsSize = int64(checksumsHead + maxBlocks*crc32.Size + checksumsTail)
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Checksums has a checksum for each block of a file, whether the block holds tables, plain data or compressed data.
type Checksums struct {
	length, block int64
	sums          []uint32
}

// blockSize keeps the checksums small enough to be read at once and held in memory. It is part of the format: 4 KiB up
// to a length of 1 GiB, at most 64 KiB up to 512 GiB, and then in proportion to the length.
func blockSize(length int64) int64 {
	block := int64(minCluster)
	for length > block*fewBlocks && block < goodCluster || length > block*maxBlocks {
		block *= 2
	}
	return block
}

// NewChecksums prepares the checksums of a file of that length. Tee computes them.
func NewChecksums(length int64) *Checksums {
	block := blockSize(length)
	return &Checksums{length: length, block: block, sums: make([]uint32, ceilDiv(length, block))}
}

// Tee computes the checksums from what is read of a file. They are valid once a Decoder has finished that reader.
func (c *Checksums) Tee(file io.Reader) io.Reader {
	clear(c.sums)
	return io.TeeReader(file, &checksumWriter{Checksums: c})
}

type checksumWriter struct {
	*Checksums
	at int64
}

// Write implements io.Writer.
func (w *checksumWriter) Write(p []byte) (int, error) {
	for rest := p[:min(int64(len(p)), w.length-w.at)]; len(rest) > 0; {
		i, n := w.at/w.block, min(int64(len(rest)), w.block-w.at%w.block)
		w.sums[i] = crc32.Update(w.sums[i], castagnoli, rest[:n])
		rest = rest[n:]
		w.at += n
	}
	return len(p), nil
}

// Encode returns the stored form of the checksums of the file name.
func (c *Checksums) Encode(name string) []byte {
	data := make([]byte, 0, checksumsHead+len(c.sums)*crc32.Size+checksumsTail)
	data = bigEndian.AppendUint64(append(data, checksumsMagic...), uint64(c.length))
	for _, sum := range c.sums {
		data = bigEndian.AppendUint32(data, sum)
	}
	return bigEndian.AppendUint64(data, namedSum(name, data))
}

func namedSum(name string, data []byte) uint64 {
	sum := newSum(name)
	_, _ = sum.Write(data) // never fails
	return sum.Sum64()
}

// DecodeChecksums parses what Encode has returned for the file name.
func DecodeChecksums(name string, data []byte) (*Checksums, error) {
	invalid := fmt.Errorf("the checksums of %s are invalid", name)
	end := len(data) - checksumsTail
	if end < checksumsHead || !bytes.HasPrefix(data, []byte(checksumsMagic)) ||
		bigEndian.Uint64(data[end:]) != namedSum(name, data[:end]) {
		return nil, invalid
	}
	length, sums := int64(bigEndian.Uint64(data[len(checksumsMagic):])), data[checksumsHead:end]
	if length < 0 || length > maxLength || int64(len(sums)) != ceilDiv(length, blockSize(length))*crc32.Size {
		return nil, invalid
	}
	c := NewChecksums(length)
	for i := range c.sums {
		c.sums[i] = bigEndian.Uint32(sums[i*crc32.Size:])
	}
	return c, nil
}
