package diskfile

import (
	"errors"
	"io"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// maxSpans bounds the memory of a fileContent.
const maxSpans = 4 << 20

// fileContent is the content of a file or a disk, put together from ranges of open files. What no span
// covers reads as zeroes.
type fileContent struct {
	name  string // for messages
	base  string // its name as the files beside it know it, without the endings of what was unwrapped
	size  int64
	spans []fileSpan // in the order of their start

	path       string // absolute; set only if this is all of a file on this machine
	device     bool   // that file is a block device
	sectorSize int    // of the device

	accounted int64 // end of the last table or data that a tableWalk has found

	reserve func(name string, n int64) error // for the spans of a disk that is decoded from this file; may be nil
}

// fileSpan places size bytes, which file holds from at on, at start.
type fileSpan struct {
	start, size int64
	file        io.ReaderAt
	at          int64
}

func (s fileSpan) end() int64 { return s.start + s.size }

func wholeFile(name, base string, f File) *fileContent {
	return &fileContent{name: name, base: base, size: f.Size, spans: []fileSpan{{size: f.Size, file: f.ReaderAt}}}
}

// from returns the spans that end after off.
func (c *fileContent) from(off int64) []fileSpan {
	i, _ := slices.BinarySearchFunc(c.spans, off, func(s fileSpan, off int64) int {
		if s.end() <= off {
			return -1
		}
		return 1
	})
	return c.spans[i:]
}

// place puts n bytes of source, from at on, at start, which must not lie before the end of c.
func (c *fileContent) place(start int64, source *fileContent, at, n int64) {
	for _, s := range source.from(at) {
		first, end := max(s.start, at), min(s.end(), at+n)
		if first >= end {
			break
		}
		next := fileSpan{start + first - at, end - first, s.file, s.at + first - s.start}
		if last := len(c.spans) - 1; last >= 0 && c.spans[last].leadsTo(next) {
			c.spans[last].size += next.size
		} else {
			c.spans = append(c.spans, next)
		}
	}
	c.size = start + n
}

func (s fileSpan) leadsTo(next fileSpan) bool {
	return s.end() == next.start && s.at+s.size == next.at && s.file == next.file
}

func (c *fileContent) spanMemory() int64 { return int64(len(c.spans)) * spanBytes }

// checkSpans reserves memory for the pieces of a disk, and refuses a disk that has too many.
func (c *fileContent) checkSpans() error {
	if len(c.spans) > maxSpans {
		return api.Errorf(api.Invalid, "%s has more than %d fragments", c.name, maxSpans).
			WithHint("defragment it on the source system")
	}
	if c.reserve == nil {
		return nil
	}
	return c.reserve(c.name, c.spanMemory())
}

// ReadAt implements io.ReaderAt.
func (c *fileContent) ReadAt(p []byte, off int64) (int, error) {
	if off < 0 || off >= c.size {
		return 0, io.EOF
	}
	n, filled := min(int64(len(p)), c.size-off), int64(0)
	for _, s := range c.from(off) {
		first, end := max(s.start-off, 0), min(s.end()-off, n)
		if first >= end {
			break
		}
		clear(p[filled:first])
		if got, err := s.file.ReadAt(p[first:end], s.at+off+first-s.start); int64(got) < end-first {
			if err == nil || errors.Is(err, io.EOF) {
				err = errors.New("it has become shorter")
			}
			return int(first) + got, err
		}
		filled = end
	}
	clear(p[filled:n])
	if n < int64(len(p)) {
		return int(n), io.EOF
	}
	return int(n), nil
}

func (c *fileContent) reader() *io.SectionReader { return io.NewSectionReader(c, 0, c.size) }

// read returns up to n bytes from off on.
func (c *fileContent) read(off, n int64) ([]byte, error) {
	p := make([]byte, max(0, min(n, c.size-off)))
	if got, err := c.ReadAt(p, off); got < len(p) {
		return nil, readError(c.name, err)
	}
	return p, nil
}

// runAt returns the length of a run that begins at off, which must lie within c, and whether it is known
// to be zeroes.
func (c *fileContent) runAt(off int64) (n int64, hole bool) {
	rest := c.from(off)
	switch {
	case len(rest) == 0:
		return c.size - off, true
	case rest[0].start > off:
		return rest[0].start - off, true
	}
	s := rest[0]
	n = s.end() - off
	file, ok := s.file.(*os.File)
	if !ok {
		return n, false
	}
	at := s.at + off - s.start
	if data, err := file.Seek(at, unix.SEEK_DATA); err == nil && data > at {
		return min(n, data-at), true
	} else if errors.Is(err, unix.ENXIO) { // also if it has become shorter, which localFolder.checkUnchanged finds
		return n, true
	}
	if end, err := file.Seek(at, unix.SEEK_HOLE); err == nil && end > at {
		n = min(n, end-at)
	}
	return n, false
}
