package qcow2

import (
	"encoding/json"
	"fmt"
	"io"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// Sizes of what Next reads at most, a multiple of every cluster size, and of a Piece.
const (
	chunkSize = 4 << 20
	pieceSize = 1 << 20
)

// Piece is a buffer for the guest's bytes at Off. The last cluster may reach beyond the disk.
type Piece struct {
	Off int64
	Buf []byte
}

// Encoder produces a file, chunk by chunk.
type Encoder struct {
	layout    *fileLayout
	fill      func([]Piece) error
	identity  uint64 // of name and plan
	at        int64
	sum       *xxhash.Digest
	buf, last []byte       // the chunks take turns
	frames    *frameStream // nil unless the file is compressed
}

// NewEncoder returns the encoder of the file name. It calls fill with the pieces of p.Data in
// ascending order. Files with the same name and plan must have the same data.
func NewEncoder(name string, p Plan, fill func([]Piece) error) *Encoder {
	identity := newSum(name)
	fmt.Fprintf(identity, "{%d %s %v %v}", p.Size, p.backingName(), p.Data, p.Zero)
	for _, end := range p.Ends {
		fmt.Fprint(identity, " ", end)
	}
	l := newFileLayout(p)
	e := &Encoder{layout: l, fill: fill, identity: identity.Sum64(), sum: newSum(name)}
	if p.Compressed() {
		e.frames = &frameStream{layout: l, batch: newClusterBatch(p.Size, p.Cluster, l.Data, fill)}
	}
	return e
}

func newSum(name string) *xxhash.Digest {
	sum := xxhash.New()
	_, _ = sum.WriteString(name) // never fails
	return sum
}

// Size returns the length of the file.
func (e *Encoder) Size() int64 { return e.layout.trailer + trailerSize }

// Next returns the next chunk, which has whole sectors and stays valid during one more call, or io.EOF.
func (e *Encoder) Next() (p []byte, err error) {
	l := e.layout
	switch {
	case e.at < l.data:
		p = e.buffer(l.data - e.at)
		for off := int64(0); off < int64(len(p)); off += l.cluster {
			l.putMetadata(p[off:off+l.cluster], e.at+off)
		}
	case e.at < l.trailer && l.Compressed():
		if p, err = e.frames.chunkAt(e.at); err != nil {
			return nil, err
		}
	case e.at < l.trailer:
		p = e.buffer(l.trailer - e.at)
		if err := e.fill(e.pieces(p)); err != nil {
			return nil, err
		}
	case e.at == l.trailer:
		p = trailerOf(e.sum.Sum64())
	default:
		return nil, io.EOF
	}
	e.at += int64(len(p))
	_, _ = e.sum.Write(p)
	return p, nil
}

// buffer returns room for the next chunk of left bytes, apart from the last chunk.
func (e *Encoder) buffer(left int64) []byte {
	n := int(min(chunkSize, left))
	e.buf, e.last = slices.Grow(e.last[:0], n)[:n], e.buf
	return e.buf
}

// pieces divides p, the data at the present file offset, by its places in the guest.
func (e *Encoder) pieces(p []byte) (out []Piece) {
	l := e.layout
	for at := e.at; len(p) > 0; {
		off := l.index.offsetOf((at-l.data)/l.cluster) + (at-l.data)%l.cluster
		n := min(pieceSize, int64(len(p)), l.Data[l.Data.IndexAfter(off)].End()-off)
		out = append(out, Piece{off, p[:n]})
		at, p = at+n, p[n:]
	}
	return out
}

// encoderState holds the checksum so far, so that a continued file is still verified against what
// was read from the source.
type encoderState struct {
	Identity uint64
	At       int64
	Sum      []byte
}

// Checkpoint returns the state after the last chunk.
func (e *Encoder) Checkpoint() []byte {
	sum, _ := e.sum.MarshalBinary() // neither call can fail
	state, _ := json.Marshal(encoderState{e.identity, e.at, sum})
	return state
}

// Resume moves to a checkpoint, unless that is damaged or of another file. It returns the offset of
// the next chunk.
func (e *Encoder) Resume(checkpoint []byte) int64 {
	var s encoderState
	sum := xxhash.New()
	if json.Unmarshal(checkpoint, &s) == nil && s.Identity == e.identity && sum.UnmarshalBinary(s.Sum) == nil &&
		s.At >= 0 && s.At <= e.layout.trailer && e.isBoundary(s.At) {
		e.at, e.sum = s.At, sum
	}
	return e.at
}

// isBoundary reports whether a chunk can begin at a file offset.
func (e *Encoder) isBoundary(at int64) bool {
	l := e.layout
	return at%l.cluster == 0 || l.Compressed() && at > l.data && at%sectorSize == 0
}
