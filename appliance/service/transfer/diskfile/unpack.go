package diskfile

import (
	"bufio"
	"compress/bzip2"
	"context"
	"errors"
	"io"
	"math"
	"path/filepath"
	"strings"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"lunar/appliance/api"
)

// Bounds on what a compressed file may ask for.
const (
	maxWindow   = 256 << 20 // bytes of memory for the data that it refers back to
	maxUnpacked = 64 << 40  // bytes with its zeroes, which take time but no space
)

// What is wrong with a compressed file that is not damaged.
var (
	errWindow   = errors.New("it needs a window of more than " + api.FormatSize(maxWindow))
	errXZFilter = errors.New("it uses a filter for executables in addition to LZMA2")
)

// compression is a way to compress a whole file.
type compression struct {
	name       string
	signatures []string
	endings    map[string]string // of the file, and what each becomes when it is unpacked
	// open returns a reader that fails unless the file is complete and its checksums are right. If other
	// bytes follow the compressed data, the reader ends with a trailerError. It keeps at most window bytes.
	// Without largestWindow, open itself returns errWindow if the file needs more.
	open func(c *fileContent, window int64) (io.ReadCloser, error)
	// largestWindow, unless nil, returns the window that the file needs.
	largestWindow func(ctx context.Context, c *fileContent) uint64
}

var compressions = []compression{
	{"gzip", []string{"\x1f\x8b"}, map[string]string{".gz": "", ".tgz": ".tar"}, openGzip, nil},
	{"xz", []string{"\xfd7zXZ\x00"}, map[string]string{".xz": "", ".txz": ".tar"}, openXZ, nil},
	{"zstd", []string{"\x28\xb5\x2f\xfd", "\x50\x2a\x4d\x18"}, map[string]string{".zst": "", ".zstd": ""}, openZstd,
		largestZstdWindow},
	{"bzip2", []string{"BZh"}, map[string]string{".bz2": ""}, openBzip2, nil},
}

func buffered(c *fileContent) *bufio.Reader { return bufio.NewReaderSize(c.reader(), streamChunk) }

// gzipMembers reads the members of a gzip file. Left to itself, the decoder takes a file that ends within the
// name of a later member for complete.
type gzipMembers struct {
	member gzip.Reader
	in     *packedReader
}

func openGzip(c *fileContent, _ int64) (io.ReadCloser, error) {
	g := &gzipMembers{in: newPackedReader(c)}
	return io.NopCloser(g), g.next()
}

func (g *gzipMembers) next() error {
	err := g.member.Reset(g.in.Reader)
	if g.member.Multistream(false); errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// Read implements io.Reader.
func (g *gzipMembers) Read(p []byte) (int, error) {
	n, err := g.member.Read(p)
	if errors.Is(err, io.EOF) {
		var next []byte
		switch next, err = g.in.Peek(2); {
		case string(next) == "\x1f\x8b":
			err = g.next()
		case len(next) > 0:
			err = trailerError{g.in.offset()}
		}
	}
	return n, err
}

func openBzip2(c *fileContent, _ int64) (io.ReadCloser, error) {
	in := newPackedReader(c)
	mismatch := bzip2.StructuralError("bad magic value in continuation file")
	return &trailerReader{io.NopCloser(bzip2.NewReader(in)), mismatch, func() int64 { return in.offset() - 2 }}, nil
}

func openZstd(c *fileContent, window int64) (io.ReadCloser, error) {
	in := newPackedReader(c)
	end := func() int64 { return in.offset() - 4 } // the decoder has read a signature
	return &trailerReader{newZstdReader(in, window).IOReadCloser(), zstd.ErrMagicMismatch, end}, nil
}

// largestZstdWindow follows the headers of all frames and blocks (RFC 8878, 3.1), since any frame may raise the
// window. It stops at what it cannot read, and leaves that to the decoder.
func largestZstdWindow(ctx context.Context, c *fileContent) (window uint64) {
	const (
		maxHeader    = 18 // bytes of a frame's header, with its signature
		blockHeader  = 3
		checksum     = 4
		repeatedByte = 1 // a type of block
	)
	in := buffered(c)
	for ctx.Err() == nil {
		var h zstd.Header
		head, _ := in.Peek(maxHeader) // a frame can be shorter
		if err := h.Decode(head); err != nil {
			return window
		}
		window = max(window, h.WindowSize)
		if h.SingleSegment {
			window = max(window, h.FrameContentSize)
		}
		_, _ = in.Discard(h.HeaderSize + int(h.SkippableSize)) // the next Peek fails too
		for last := h.Skippable; !last; {
			p, err := in.Peek(blockHeader)
			if err != nil || ctx.Err() != nil {
				return window
			}
			size := int(p[0])>>3 | int(p[1])<<5 | int(p[2])<<13
			if p[0]>>1&3 == repeatedByte {
				size = 1
			}
			if last = p[0]&1 != 0; last && h.HasCheckSum {
				size += checksum
			}
			_, _ = in.Discard(blockHeader + size)
		}
	}
	return window
}

func exceedsZstdWindow(err error) bool {
	return errors.Is(err, zstd.ErrWindowSizeExceeded) || errors.Is(err, zstd.ErrDecoderSizeExceeded)
}

func newZstdReader(r io.Reader, window int64) *zstd.Decoder {
	// The options are valid.
	d, _ := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(uint64(window)))
	return d
}

// compressionOf returns the compression whose signature a file has, or nil.
func compressionOf(head fileHead) *compression {
	for i, z := range compressions {
		for _, signature := range z.signatures {
			if head.has(0, signature) {
				return &compressions[i]
			}
		}
	}
	return nil
}

// unpackedName returns the name of a file without the ending of z, and whether it had one.
func (z *compression) unpackedName(base string) (string, bool) {
	ending := filepath.Ext(base)
	inner, ok := z.endings[strings.ToLower(ending)]
	if !ok {
		return base, false
	}
	return strings.TrimSuffix(base, ending) + inner, true
}

// unpack returns what a compressed file holds, and any other file as it is. A guest can write a signature
// to its raw disk but cannot name the file, so with the format raw the name must agree.
func (j *importJob) unpack(ctx context.Context, c *fileContent) (*fileContent, error) {
	head, err := c.read(0, sector)
	z := compressionOf(head)
	if z == nil {
		return c, err
	}
	base, named := z.unpackedName(c.base)
	if j.Format == Raw && !named {
		return c, nil
	}
	if hasEnding(base, ".xva") {
		return nil, xva.refuse(c.name)
	}
	if err := j.beginLongStep(ctx, "unpacking %s (%s)", c.name, z.name); err != nil {
		return nil, err
	}
	window, err := j.firstWindow(ctx, c, z)
	if err != nil {
		return nil, err
	}
	for {
		unpacked, err := j.unpackWithin(ctx, c, z, &fileContent{name: c.name, base: base}, window)
		if !errors.Is(err, errWindow) {
			return unpacked, err
		}
		if window, err = j.growWindow(c.name, window); err != nil {
			return nil, err
		}
	}
}

// unpackWithin returns errWindow if the file needs a larger window, and a larger window is allowed. It has then stored
// nothing.
func (j *importJob) unpackWithin(
	ctx context.Context, c *fileContent, z *compression, to *fileContent, window int64,
) (*fileContent, error) {
	explain := func(err error) error {
		if exceedsZstdWindow(err) {
			err = errWindow
		}
		if _, ok := errors.AsType[trailerError](err); ok {
			return z.doubtfulTrailerError(c.name)
		}
		if errors.Is(err, errWindow) || errors.Is(err, errXZFilter) {
			return api.Errorf(api.Invalid, "%s cannot be unpacked: %v", c.name, err).
				WithHint("unpack it with %s first", z.name)
		}
		return damagedError(c.name, z.name+" file", describeCut(err))
	}
	r, err := z.open(c, window)
	if errors.Is(err, errWindow) && window < maxWindow {
		return nil, errWindow
	}
	if err != nil {
		return nil, explain(err)
	}
	defer func() { _ = r.Close() }()
	data := &trailerSkipper{in: r, file: c, compression: z}
	unpacked, err := j.store(ctx, to, data, explain)
	if err == nil && data.skipped > 0 {
		err = j.acceptTrailer(unpacked, z, data.skipped)
	}
	return unpacked, err
}

// describeCut words the error of a decoder.
func describeCut(err error) string {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return "it is truncated"
	}
	return err.Error()
}

// store fills the empty content to with what r gives. explain words the errors of r.
func (j *importJob) store(
	ctx context.Context, to *fileContent, r io.Reader, explain func(error) error,
) (*fileContent, error) {
	m := &meteredReader{in: r, to: to, free: math.MaxInt64, stop: ctx.Err, explain: explain}
	f, err := j.storeOnce(ctx, m)
	switch {
	case m.failed != nil:
		return nil, m.failed
	case err != nil:
		return nil, err
	case f.Size != to.size || !m.ended:
		return nil, api.Errorf(api.Failed, "%s was not unpacked completely", to.name)
	}
	for i := range to.spans {
		to.spans[i].file = f.ReaderAt
	}
	return to, nil
}

// storeOnce reads m to its end, and returns a file with its bytes. A Folder cannot free a file, so an attempt that
// follows a wait for memory uses the files of the earlier attempts.
func (j *importJob) storeOnce(ctx context.Context, m *meteredReader) (f File, err error) {
	if j.stores++; j.stores <= len(j.stored) {
		_, err = io.Copy(io.Discard, m)
		return j.stored[j.stores-1], err
	}
	if m.free, err = j.freeSpace(ctx); err != nil {
		return File{}, err
	}
	if f, err = j.Folder.Store(ctx, m.to.name, m); err == nil {
		j.stored = append(j.stored, f)
	}
	return f, err
}

// meteredReader bounds an unpacked stream, and notes where it has data.
type meteredReader struct {
	in      io.Reader
	to      *fileContent // gets the size, and spans without their file
	free    int64        // bytes of data that may still come
	stop    func() error
	explain func(error) error
	ended   bool
	failed  error
}

// Read implements io.Reader. It never returns io.ErrUnexpectedEOF, which a caller of io.ReadFull takes for the end.
func (m *meteredReader) Read(p []byte) (int, error) {
	n, err := m.in.Read(p[:min(len(p), streamHole)])
	if !isZero(p[:n]) {
		m.noteData(int64(n))
	}
	m.to.size += int64(n)
	m.ended = errors.Is(err, io.EOF)
	switch {
	case m.stop() != nil:
		m.failed = m.stop()
	case err != nil && !m.ended:
		m.failed = m.explain(err)
	case m.free < 0:
		m.failed = api.Errorf(api.Full, "%s unpacks to more data than the volume has free space for", m.to.name).
			WithHint("delete images, or choose a larger volume; nothing was imported")
	case m.to.size > maxUnpacked:
		m.failed = api.Errorf(api.Invalid, "%s unpacks to more than %s", m.to.name, api.FormatSize(maxUnpacked))
	default:
		return n, err
	}
	return 0, m.failed
}

func (m *meteredReader) noteData(n int64) {
	m.free -= n
	at, last := m.to.size, len(m.to.spans)-1
	if last >= 0 && (at-m.to.spans[last].end() < streamHole || last >= maxSpans/2) {
		m.to.spans[last].size = at + n - m.to.spans[last].start
		return
	}
	m.to.spans = append(m.to.spans, fileSpan{start: at, size: n, at: at})
}
