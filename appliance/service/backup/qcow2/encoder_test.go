package qcow2

import (
	"bytes"
	"encoding/binary"
	"testing"

	"lunar/datapath/layout"
)

// A folder writes a chunk while the next one is made.
func TestChunkOutlastsTheNextCall(t *testing.T) {
	fill := func(pieces []Piece) error {
		for _, p := range pieces {
			clear(p.Buf)
			for at := 0; at < len(p.Buf); at += sectorSize {
				binary.BigEndian.PutUint64(p.Buf[at:], uint64(p.Off)+uint64(at)+1)
			}
		}
		return nil
	}
	plain := Plan{Size: 4 * chunkSize, Data: layout.Span(0, 4*chunkSize)}
	packed, err := plain.Compress(0, fill)
	if err != nil {
		t.Fatal(err)
	}
	for _, p := range []Plan{plain, packed} {
		var last, want []byte
		e := NewEncoder("f", p, fill)
		for chunk, err := e.Next(); err == nil; chunk, err = e.Next() {
			if !bytes.Equal(last, want) {
				t.Fatalf("compressed: %v; the chunk before offset %d was overwritten", p.Compressed(), e.at)
			}
			last, want = chunk, bytes.Clone(chunk)
		}
	}
}
