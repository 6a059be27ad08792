package stream

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"

	"lunar/appliance/api"
	"lunar/datapath/layout"
	"lunar/internal/memory"
)

func TestWireFormat(t *testing.T) {
	row := &imageRow{digest: [digestSize]byte([]byte("12345678"))}
	b := &spanBatch{span: layout.Range{Off: 1, Len: 1}, waiting: 3, contents: []byte("x"),
		frames: []wireFrame{{sumFrame, 4, layout.Range{Off: 5, Len: 6}}}}
	const seven = "\x00\x00\x00\x00\x00\x00\x00"
	want := "\x01\x00\x00\x0112345678" + seven + "\x01" + seven + "\x02" + seven + "\x03" +
		"\x02\x00\x00\x00\x04" + seven + "\x05" + seven + "\x06x"
	if got := encoded(b, row, true); string(got) != want {
		t.Errorf("got %q", got)
	}
}

func TestBadBatchesChangeNothing(t *testing.T) {
	const size = 4 * mib
	second := func(kind frameKind, image uint32, off, n int64) func(*spanBatch) {
		return func(b *spanBatch) {
			b.frames = append(b.frames, wireFrame{kind, image, layout.Range{Off: off, Len: n}})
		}
	}
	compressed := func(contents []byte) func([]byte) []byte {
		return func(p []byte) []byte {
			p[1] = zstdContents
			return append(p[:headerSize+frameSize], contents...)
		}
	}
	var unsized bytes.Buffer // a stream does not state its size
	w, _ := zstd.NewWriter(&unsized, zstd.WithWindowSize(mib))
	w.Write(make([]byte, 16*mib))
	w.Close()
	for _, c := range []struct {
		want  string
		batch func(*spanBatch)
		wire  func([]byte) []byte
	}{
		{want: "beyond an image", batch: second(zeroFrame, 0, size-unit, 2*unit)},
		{want: "beyond an image", batch: second(dataFrame, 0, size, unit)},
		{want: "beyond an image", batch: second(zeroFrame, 1, -unit, unit)},
		{want: "beyond an image", batch: second(zeroFrame, 0, unit, -unit)},
		{want: "beyond an image", batch: second(zeroFrame, 0, unit, math.MaxInt64-511)},
		{want: "not sector-aligned", batch: second(zeroFrame, 0, unit+1, unit)},
		{want: "image 3 of 2", batch: second(zeroFrame, 2, 0, unit)},
		{want: "unknown kind", batch: second(holeFrame+1, 0, unit, unit)},
		{want: "out of order", batch: second(zeroFrame, 0, 0, unit)},
		{want: "bytes of data", batch: second(sumFrame, 0, unit, maxData)},
		{want: "outside its span", batch: func(b *spanBatch) { b.span.Len = layout.Sector }},
		{want: "its span", batch: func(b *spanBatch) { b.span.Len += unit }},
		{want: "announces", batch: func(b *spanBatch) { b.waiting = -1 }},
		{want: "frames need", batch: func(b *spanBatch) { b.contents = b.contents[1:] }},
		{want: "frames need", batch: func(b *spanBatch) { b.contents = append(b.contents, 0) }},
		{want: "more than 1024", batch: func(b *spanBatch) { b.frames = slices.Repeat(b.frames, maxFrames+1) }},
		{want: "header is truncated", wire: func(p []byte) []byte { return p[:headerSize-1] }},
		{want: "frames are truncated", wire: func(p []byte) []byte { return p[:headerSize+1] }},
		{want: "unknown version", wire: func(p []byte) []byte { p[0]++; return p }},
		{want: "unknown encoding", wire: func(p []byte) []byte { p[1] = 9; return p }},
		{want: "other images", wire: func(p []byte) []byte { p[4]++; return p }},
		{want: "do not decompress", wire: compressed([]byte("no zstd"))},
		{want: "do not decompress", wire: compressed(compressor().EncodeAll(make([]byte, 16*mib), nil))},
		{want: "do not decompress", wire: compressed(unsized.Bytes())},
	} {
		untouched := new(memFile) // panics at any I/O
		r, _ := NewReceiver([]SinkImage{{"a", size, untouched}, {"b", size, untouched}},
			ReceiveOptions{Memory: memory.Jobs()})
		b := dataBatch(0, unit)
		b.span.Len = 2 * size
		if c.batch != nil {
			c.batch(b)
		}
		body := encoded(b, r.row, false)
		if c.wire != nil {
			body = c.wire(body)
		}
		_, err := r.receive(t.Context(), body)
		if wantCode(t, err, api.Invalid); !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want %s", err, c.want)
		}
	}
}

// No batch reaches beyond an image, or changes anything outside its span. A refused one changes nothing.
func FuzzReceive(f *testing.F) {
	const size = 2 * unit
	before := bytes.Repeat([]byte{1}, 2*size)
	open := func() (*Receiver, *memFile, *memFile) {
		a, b := newMemFile(before[:size]), newMemFile(before[size:])
		r, _ := NewReceiver([]SinkImage{{"a", size, a}, {"b", size - 1, b}},
			ReceiveOptions{Memory: memory.Jobs()})
		return r, a, b
	}
	r, _, _ := open()
	b := dataBatch(0, layout.Sector)
	f.Add(encoded(b, r.row, false))
	b.span.Len, b.contents = 2*size, append(b.contents, make([]byte, 32)...)
	b.add(wireFrame{sumFrame, 0, layout.Range{Off: unit, Len: unit}})
	b.add(wireFrame{zeroFrame, 1, layout.Range{Len: size}})
	f.Add(encoded(b, r.row, true))
	f.Fuzz(func(t *testing.T, body []byte) {
		r, a, b := open()
		var h batchHeader
		if _, err := r.receive(t.Context(), body); err == nil {
			binary.Decode(body, binary.BigEndian, &h)
		}
		after := slices.Concat(a.data, b.data)
		if !bytes.Equal(after[:h.From], before[:h.From]) || !bytes.Equal(after[h.To:], before[h.To:]) {
			t.Fatalf("bytes outside %d to %d have changed", h.From, h.To)
		}
	})
}

// The watermark is the first position that no span has covered.
func FuzzSpanSet(f *testing.F) {
	f.Add([]byte{4, 1, 8, 3, 0, 3, 6, 1, 2, 15})
	f.Fuzz(func(t *testing.T, numbers []byte) {
		set, covered := spanSet{{}}, make([]bool, 300)
		for ; len(numbers) >= 2; numbers = numbers[2:] {
			span := layout.Range{Off: int64(numbers[0]), Len: 1 + int64(numbers[1]%16)}
			part := covered[span.Off:span.End()]
			if set.contains(span) == slices.Contains(part, false) {
				t.Fatalf("%v is wrong about %v", set, span)
			}
			for i := range part {
				part[i] = true
			}
			if !set.add(span) || set.watermark() != int64(slices.Index(covered, false)) {
				t.Fatalf("%v after %v", set, span)
			}
		}
	})
}

func TestSampleTellsWhatCompresses(t *testing.T) {
	p := randomBytes(1, mib)
	if mayCompress(p) {
		t.Error("random bytes are compressed")
	}
	for block := range slices.Chunk(p, blockSize) {
		clear(block[blockSize*3/4:])
	}
	if !mayCompress(p) {
		t.Error("blocks that end in zeroes are not compressed")
	}
}

func TestWithdrawnBodyEnds(t *testing.T) {
	b := &lentBody{rest: []byte("data")}
	b.withdraw()
	if n, err := b.Read(make([]byte, 4)); n > 0 || err == nil {
		t.Errorf("it gives %d bytes and %v", n, err)
	}
}
