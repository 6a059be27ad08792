package stream

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/klauspost/compress/zstd"

	"lunar/datapath/layout"
)

// Limits of a batch. They are part of the protocol.
const (
	maxData   = 1 << 20 // bytes that its frames write or compare
	maxFrames = 1024

	// MaxBatchBytes bounds the body of a request.
	MaxBatchBytes = headerSize + maxFrames*(frameSize+sha256.Size) + maxData
)

// On the wire a batch is a batchHeader, its frames, and their contents in one piece. Numbers are big-endian.
const (
	batchVersion = 1
	digestSize   = 8
	headerSize   = 36
	frameSize    = 21
)

// The encodings of a batch's contents.
const (
	plainContents = iota
	zstdContents
)

type batchHeader struct {
	Version  uint8
	Encoding uint8
	Frames   uint16
	Digest   [digestSize]byte // of the imageRow
	From, To int64            // the span
	Waiting  int64
}

type frameKind uint8

const (
	dataFrame frameKind = iota + 1 // its content is the data
	sumFrame                       // its content is the SHA-256 sum that the range should have
	zeroFrame                      // the range has become zeroes
	holeFrame                      // the range is zeroes, and may have been so before
)

// wireFrame says what a range of an image holds.
type wireFrame struct {
	Kind  frameKind
	Image uint32
	layout.Range
}

func (f wireFrame) contentSize() int64 {
	switch f.Kind {
	case dataFrame:
		return f.Len
	case sumFrame:
		return sha256.Size
	default:
		return 0
	}
}

// spanBatch is what has to change within a span.
type spanBatch struct {
	span     layout.Range // of positions
	waiting  int64
	frames   []wireFrame // ascending and disjoint
	contents []byte
}

// add appends a frame, or extends the last one. The caller appends its content.
func (b *spanBatch) add(f wireFrame) {
	if n := len(b.frames); n > 0 && f.Kind != sumFrame {
		if last := &b.frames[n-1]; last.Kind == f.Kind && last.Image == f.Image && last.End() == f.Off {
			last.Len += f.Len
			return
		}
	}
	b.frames = append(b.frames, f)
}

func (b *spanBatch) countInto(c *Counts) {
	for _, f := range b.frames {
		if f.Kind == dataFrame {
			c.Sent += f.Len
		}
		if f.Kind == dataFrame || f.Kind == zeroFrame {
			c.Changed += f.Len
		}
	}
}

// coders bounds the batches that a node compresses at once, and those that it decompresses.
const coders = 4

// Contents travel compressed if that saves more than one part in minSavingShare. A sample tells beforehand
// where it will not, as with an encrypted disk.
const (
	minSavingShare = 32
	sampleSize     = 4 << 10
	sampleStride   = 15 * sampleSize // no power of two, so that samples meet all parts of a guest's blocks
)

// Neither constructor fails with these options, and neither starts a goroutine.
var (
	compressor = sync.OnceValue(func() *zstd.Encoder {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(coders), zstd.WithWindowSize(maxData),
			zstd.WithEncoderLevel(zstd.SpeedFastest))
		return e
	})
	decompressor = sync.OnceValue(func() *zstd.Decoder {
		d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(coders), zstd.WithDecodeAllCapLimit(true),
			zstd.WithDecoderMaxWindow(maxData))
		return d
	})
)

// buffers holds byte slices by their pointers. A new one for each batch would cost more than its encryption.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

const (
	bufferStep = 256 << 10 // so that buffers fit batches of about the same size
	// batchMemory is what a batch takes at either end: one buffer for its data, and one for its encoded form.
	batchMemory = 2 * (maxData + bufferStep)
)

// borrowBuffer returns n bytes of any content.
func borrowBuffer(n int) (p []byte, giveBack func()) {
	held, _ := buffers.Get().(*[]byte)
	if len(*held) < n {
		*held = make([]byte, (n+bufferStep-1)/bufferStep*bufferStep)
	}
	return (*held)[:n:n], func() { buffers.Put(held) }
}

func savesEnough(before, after int) bool { return after < before-before/minSavingShare }

// mayCompress judges p by a sample.
func mayCompress(p []byte) bool {
	if len(p) < sampleStride {
		return true
	}
	most := (len(p)/sampleStride + 1) * sampleSize
	room, giveBack := borrowBuffer(most + compressor().MaxEncodedSize(most))
	defer giveBack()
	sample := room[:0]
	for stride := range slices.Chunk(p, sampleStride) {
		sample = append(sample, stride[:min(len(stride), sampleSize)]...)
	}
	return savesEnough(len(sample), len(compressor().EncodeAll(sample, room[most:most])))
}

// encode returns the batch in a borrowed buffer.
func (b *spanBatch) encode(row *imageRow, compress bool) (out []byte, giveBack func()) {
	start := headerSize + len(b.frames)*frameSize
	out, giveBack = borrowBuffer(start + compressor().MaxEncodedSize(len(b.contents)))
	out, compress = out[:start], compress && mayCompress(b.contents)
	h := batchHeader{Version: batchVersion, Frames: uint16(len(b.frames)), Digest: row.digest,
		From: b.span.Off, To: b.span.End(), Waiting: b.waiting}
	if compress {
		out = compressor().EncodeAll(b.contents, out)
	}
	if compress && savesEnough(len(b.contents), len(out)-start) {
		h.Encoding = zstdContents
	} else {
		out = append(out[:start], b.contents...)
	}
	// These fail only for lack of room.
	_, _ = binary.Encode(out, binary.BigEndian, h)
	_, _ = binary.Encode(out[headerSize:], binary.BigEndian, b.frames)
	return out, giveBack
}

// decodeBatch returns a batch only if all of it is valid for these images. It refers to p, or to
// room, which must have maxData bytes.
func decodeBatch(p, room []byte, row *imageRow) (*spanBatch, error) {
	var h batchHeader
	_, err := binary.Decode(p, binary.BigEndian, &h)
	switch {
	case err != nil:
		return nil, errors.New("its header is truncated")
	case h.Version != batchVersion:
		return nil, fmt.Errorf("it has the unknown version %d", h.Version)
	case h.Digest != row.digest:
		return nil, errors.New("it belongs to other images")
	case !isSectorRange(h.From, h.To-h.From, row.end()):
		return nil, fmt.Errorf("its span from %d to %d is not within the images' %d bytes", h.From, h.To, row.end())
	case h.Waiting < 0 || h.Waiting > row.end():
		return nil, fmt.Errorf("it announces %d bytes for images that have %d", h.Waiting, row.end())
	case h.Frames > maxFrames:
		return nil, fmt.Errorf("it has %d frames, more than %d", h.Frames, maxFrames)
	}
	b := &spanBatch{span: layout.Range{Off: h.From, Len: h.To - h.From}, waiting: h.Waiting,
		frames: make([]wireFrame, h.Frames)}
	n, err := binary.Decode(p[headerSize:], binary.BigEndian, b.frames)
	if err != nil {
		return nil, errors.New("its frames are truncated")
	}
	size, err := b.checkFrames(row)
	if err != nil {
		return nil, err
	}
	b.contents, err = decodeContents(p[headerSize+n:], room, h.Encoding, size)
	return b, err
}

// isSectorRange reports whether n bytes at off are one or more whole sectors below size. No sum can overflow.
func isSectorRange(off, n, size int64) bool {
	return off >= 0 && n > 0 && off <= size && n <= size-off && off%layout.Sector == 0 && n%layout.Sector == 0
}

// checkFrames returns the size of the frames' contents.
func (b *spanBatch) checkFrames(row *imageRow) (contents int64, err error) {
	next, data := b.span.Off, int64(0)
	for _, f := range b.frames {
		if f.Kind < dataFrame || f.Kind > holeFrame {
			return 0, fmt.Errorf("it has a frame of the unknown kind %d", f.Kind)
		}
		if int64(f.Image) >= int64(len(row.ends)) {
			return 0, fmt.Errorf("it refers to image %d of %d", int64(f.Image)+1, len(row.ends))
		}
		if size := row.size(int(f.Image)); !isSectorRange(f.Off, f.Len, size) {
			return 0, fmt.Errorf("%d bytes at offset %d are beyond an image of %d bytes, or not sector-aligned",
				f.Len, f.Off, size)
		}
		at := row.start(int(f.Image)) + f.Off
		if at < next || at+f.Len > b.span.End() {
			return 0, fmt.Errorf("its frame at offset %d is out of order, or outside its span", f.Off)
		}
		if f.contentSize() > 0 {
			if data += f.Len; data > maxData {
				return 0, fmt.Errorf("it has more than %d bytes of data", maxData)
			}
		}
		next, contents = at+f.Len, contents+f.contentSize()
	}
	return contents, nil
}

// decodeContents never produces more than size bytes, whatever p claims.
func decodeContents(p, room []byte, encoding uint8, size int64) (_ []byte, err error) {
	switch encoding {
	case plainContents:
	case zstdContents:
		if p, err = decompressor().DecodeAll(p, room[:0:size]); err != nil {
			return nil, fmt.Errorf("its contents do not decompress to %d bytes: %w", size, err)
		}
	default:
		return nil, fmt.Errorf("it has the unknown encoding %d", encoding)
	}
	if int64(len(p)) != size {
		return nil, fmt.Errorf("it has %d bytes of contents where its frames need %d", len(p), size)
	}
	return p, nil
}

// The answer to a batch has one of these for each frame.
const (
	frameDone    = '='
	frameDiffers = '!' // only for a sumFrame
)
