package diskfile

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"

	"github.com/ulikunitz/xz"
)

// The frame of an xz stream (The .xz File Format, 2.1 "Stream").
const (
	xzHeader     = 12 // bytes, also of the footer
	xzMaxPadding = 64 << 10
	xzLZMA2      = 0x21 // the filter's ID
)

var errXZIndex = errors.New("its index does not match its blocks")

// openXZ first follows the indexes from the end of the file to its start. The decoder takes a file that
// ends between two blocks for complete, and would refuse a late block's dictionary only after all the work.
func openXZ(c *fileContent, window int64) (io.ReadCloser, error) {
	size, err := findXZEnd(c)
	if err != nil {
		return nil, err
	}
	for end := size; end > 0; {
		if end, err = checkXZStream(c, end, window); err != nil {
			return nil, err
		}
	}
	in := bufio.NewReaderSize(io.NewSectionReader(c, 0, size), streamChunk)
	r, err := xz.ReaderConfig{DictCap: int(window)}.NewReader(in)
	if size == c.size {
		return io.NopCloser(r), err
	}
	return &trailerReader{io.NopCloser(r), io.EOF, func() int64 { return size }}, err
}

// findXZEnd returns the end of the last stream, with the padding that the format allows.
func findXZEnd(c *fileContent) (int64, error) {
	tail, err := c.read(max(0, c.size-maxTrailer-xzHeader), maxTrailer+xzHeader)
	if err != nil {
		return 0, err
	}
	for end := len(tail); end >= xzHeader; end-- {
		switch rest := tail[end:]; {
		case !isXZFooter(tail[end-xzHeader : end]):
		case len(rest) <= xzMaxPadding-xzHeader && len(rest)%4 == 0 && isZero(rest):
			return c.size, nil
		default:
			return c.size - int64(len(rest)), nil
		}
	}
	return 0, io.ErrUnexpectedEOF
}

func isXZFooter(p []byte) bool {
	return len(p) == xzHeader && string(p[10:]) == "YZ" && crc32.ChecksumIEEE(p[4:10]) == binary.LittleEndian.Uint32(p)
}

// checkXZStream checks the stream that ends at end, and returns where it begins.
func checkXZStream(c *fileContent, end, window int64) (int64, error) {
	tail, err := c.read(max(0, end-xzMaxPadding), min(end, xzMaxPadding))
	if err != nil {
		return 0, err
	}
	unpadded := bytes.TrimRight(tail, "\x00")
	footer := unpadded[max(0, len(unpadded)-xzHeader):]
	le := binary.LittleEndian
	if !isXZFooter(footer) {
		return 0, io.ErrUnexpectedEOF
	}
	indexSize := (int64(le.Uint32(footer[4:])) + 1) * 4
	indexAt := end - int64(len(tail)-len(unpadded)) - xzHeader - indexSize
	start := indexAt
	err = eachXZBlock(c, indexAt, indexSize, func(size int64) error { start -= size; return nil })
	if err != nil || start < xzHeader {
		return 0, errXZIndex
	}
	at := start
	return start - xzHeader, eachXZBlock(c, indexAt, indexSize, func(size int64) error {
		at += size
		return checkXZBlock(c, at-size, window)
	})
}

// eachXZBlock calls visit with the size in the file of each block that an index lists.
func eachXZBlock(c *fileContent, at, size int64, visit func(size int64) error) error {
	if at < xzHeader {
		return errXZIndex
	}
	index := bufio.NewReader(io.NewSectionReader(c, at+1, size-1))
	count, err := binary.ReadUvarint(index)
	for left := uint64(at); err == nil && count > 0; count-- {
		unpadded, sizeErr := binary.ReadUvarint(index)
		if _, err = binary.ReadUvarint(index); sizeErr != nil || err != nil || unpadded == 0 || unpadded > left {
			return errXZIndex
		}
		left -= unpadded
		err = visit(int64(unpadded+3) &^ 3)
	}
	return err
}

// checkXZBlock refuses a block whose dictionary exceeds window.
func checkXZBlock(c *fileContent, at, window int64) error {
	const longest = 2 + 2*binary.MaxVarintLen64 + 3 // up to the dictionary's size
	header, err := c.read(at, longest)
	if err != nil || len(header) < 2 {
		return errXZIndex
	}
	rest := header[2:]
	for _, hasSize := range []bool{header[1]&0x40 != 0, header[1]&0x80 != 0} {
		if _, n := binary.Uvarint(rest); hasSize && n > 0 {
			rest = rest[n:]
		}
	}
	if len(rest) < 3 || rest[0] != xzLZMA2 {
		return errXZFilter
	}
	if bits := min(rest[2], 40); int64(2|bits&1)<<(bits/2+11) > window {
		return errWindow
	}
	return nil
}
