package diskfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"

	"lunar/appliance/api"
)

// A trailer follows the compressed data of a file: a signature as in OpenWrt's images, or padding to a block size.
// To a decoder, a later stream with a damaged header looks the same, and skipping that stream would lose the end
// of the disk. So a trailer must be small, must not resemble a stream, and must follow content whose own structure
// is checked afterwards. TestDamagedStreamIsNoTrailer covers these cases.

const maxTrailer = 1 << 20

// trailerError ends a decoder's output if the streams so far are intact, and other bytes follow at an offset.
type trailerError struct{ at int64 }

func (trailerError) Error() string { return "other bytes follow the compressed data" }

// packedReader is a decoder's buffered input.
type packedReader struct {
	*bufio.Reader
	file *io.SectionReader
}

func newPackedReader(c *fileContent) *packedReader {
	file := c.reader()
	return &packedReader{bufio.NewReaderSize(file, streamChunk), file}
}

// offset returns how many bytes the decoder has consumed.
func (r *packedReader) offset() int64 {
	at, _ := r.file.Seek(0, io.SeekCurrent) // cannot fail
	return at - int64(r.Buffered())
}

// trailerReader turns the error with which a decoder meets a trailer into a trailerError.
type trailerReader struct {
	io.ReadCloser
	symptom error
	end     func() int64
}

// Read implements io.Reader.
func (r *trailerReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	if errors.Is(err, r.symptom) {
		err = trailerError{r.end()}
	}
	return n, err
}

// trailerSkipper ends a decoder's output without an error at a plausible trailer.
type trailerSkipper struct {
	in          io.Reader
	file        *fileContent
	compression *compression
	skipped     int
}

// Read implements io.Reader.
func (s *trailerSkipper) Read(p []byte) (int, error) {
	if s.skipped > 0 {
		return 0, io.EOF
	}
	n, err := s.in.Read(p)
	found, ok := errors.AsType[trailerError](err)
	if !ok || s.file.size-found.at > maxTrailer {
		return n, err
	}
	trailer, readErr := s.file.read(found.at, maxTrailer)
	if readErr != nil {
		return n, readErr
	}
	if s.compression.resemblesStream(trailer) {
		return n, err
	}
	s.skipped = len(trailer)
	return n, io.EOF
}

// resemblesStream reports whether p contains a signature, or begins with a signature that is cut off or has one
// wrong byte.
func (z *compression) resemblesStream(p []byte) bool {
	for _, signature := range z.signatures {
		if z.name == "gzip" {
			signature += "\x08" // the only method; two bytes would occur by chance
		}
		compared := min(len(p), len(signature))
		equal := 0
		for i := range compared {
			if p[i] == signature[i] {
				equal++
			}
		}
		if equal >= max(1, compared-1) || bytes.Contains(p, []byte(signature)) {
			return true
		}
	}
	return false
}

func (z *compression) doubtfulTrailerError(name string) error {
	return api.Errorf(api.Failed, "%s may be damaged or truncated: unreadable bytes follow its %s data", name, z.name).
		WithHint("only a signature or padding of up to %s is ignored; if the file's checksum matches the "+
			"original's, unpack it with %s and import the result", api.FormatSize(maxTrailer), z.name)
}

// acceptTrailer warns of a skipped trailer, or refuses content that has no structure to check.
func (j *importJob) acceptTrailer(unpacked *fileContent, z *compression, size int) error {
	head, err := unpacked.read(0, headSize)
	if err != nil {
		return err
	}
	h := fileHead(head)
	wholeRaw := h.describeShortfall(0) != "" && h.describeShortfall(unpacked.size) == "" // its layout has a size
	if !wholeRaw && !h.isTar() {
		if signature, err := h.signature(unpacked.name); err != nil {
			return err
		} else if signature == nil {
			return z.doubtfulTrailerError(unpacked.name)
		}
	}
	j.warnings = append(j.warnings, fmt.Sprintf(
		"%s has %d bytes after its %s data, such as a signature or padding; they were ignored",
		unpacked.name, size, z.name))
	return nil
}
