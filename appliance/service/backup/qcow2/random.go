package qcow2

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/klauspost/compress/zstd"

	"lunar/datapath/layout"
)

// RandomReader reads any part of a file by its tables. It verifies every byte that it uses, so a damaged block costs
// only the data that it holds or leads to. One goroutine uses it.
type RandomReader struct {
	Size    int64
	Backing string
	name    string
	in      io.ReaderAt
	layout  *fileLayout // of an empty file: only its sizes count
}

// NewRandomReader reads the header of the file name. A merge changes the header, so checksums from before the merge
// give ErrDamaged.
func NewRandomReader(name string, file io.ReaderAt, sums *Checksums, cache *BlockCache) (*RandomReader, error) {
	in := &verifiedFile{Checksums: sums, name: name, in: file, cache: cache}
	d := &Decoder{name: name, in: io.NewSectionReader(in, 0, minCluster), sum: newSum(name)}
	if _, err := d.readHeader(); err != nil {
		return nil, err
	}
	return &RandomReader{Size: d.Size, Backing: d.Backing, name: name, in: in, layout: newFileLayout(d.Plan)}, nil
}

func (r *RandomReader) damaged(why string) error {
	return fmt.Errorf("%s %w: %s", r.name, ErrDamaged, why)
}

func (r *RandomReader) read(p []byte, at int64) error {
	_, err := r.in.ReadAt(p, at)
	if errors.Is(err, io.EOF) {
		return r.damaged("its tables point beyond its end")
	}
	return err
}

// Read fills the wanted ranges of a piece where the file has data, and leaves alone what reads as zeroes. It returns
// the ranges that come from the backing file.
func (r *RandomReader) Read(p Piece, wanted layout.Ranges) (inherited layout.Ranges, _ error) {
	span := r.layout.tableSpan
	for _, want := range wanted.Intersect(layout.Span(0, r.Size)) {
		for first := want.Off / span * span; first < want.End(); first += span {
			part := want.Intersect(layout.Range{Off: first, Len: span})
			entries, err := r.entries(part.Align(r.layout.cluster))
			if err == nil {
				inherited, err = r.readClusters(p, part, entries, inherited)
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return inherited, nil
}

// target returns the file offset in an entry that is not compressed.
func (r *RandomReader) target(entry uint64) (int64, error) {
	at := int64(entry &^ flagCopied)
	if entry&flagCopied == 0 || at < r.layout.l2 || at >= flagCompressed || at%r.layout.cluster != 0 {
		return 0, r.damaged("a table has an invalid entry")
	}
	return at, nil
}

// entries returns the L2 entries of whole clusters within one table.
func (r *RandomReader) entries(clusters layout.Range) ([]uint64, error) {
	l := r.layout
	entries := make([]uint64, clusters.Len/l.cluster)
	raw := make([]byte, len(entries)*entrySize)
	err := r.read(raw[:entrySize], l.cluster+clusters.Off/l.tableSpan*entrySize)
	if err != nil || bigEndian.Uint64(raw) == 0 {
		return entries, err
	}
	table, err := r.target(bigEndian.Uint64(raw))
	if err == nil {
		err = r.read(raw, table+clusters.Off%l.tableSpan/l.cluster*entrySize)
	}
	for i := range entries {
		entries[i] = bigEndian.Uint64(raw[i*entrySize:])
	}
	return entries, err
}

func (r *RandomReader) readClusters(
	p Piece, part layout.Range, entries []uint64, inherited layout.Ranges,
) (_ layout.Ranges, err error) {
	cluster := r.layout.cluster
	for off := part.Off; len(entries) > 0 && err == nil; {
		entry, n := entries[0], int64(1)
		for entry&flagCopied != 0 && n < int64(len(entries)) && entries[n] == entry+uint64(n*cluster) {
			n++
		}
		run := part.Intersect(layout.Range{Off: off, Len: n*cluster - off%cluster})
		buf := p.Buf[run.Off-p.Off:][:run.Len]
		switch {
		case entry == 0:
			inherited = inherited.Append(run)
		case entry == flagZero:
		case r.layout.Compressed():
			err = r.readCompressed(buf, entry, off%cluster)
		default:
			var at int64
			if at, err = r.target(entry); err == nil {
				err = r.read(buf, at+off%cluster)
			}
		}
		off = run.End()
		entries = entries[n:]
	}
	return inherited, err
}

// frameReaders decompress a frame that other bytes follow: the tables give its length only in sectors.
var frameReaders = sync.Pool{New: func() any {
	d, _ := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxCluster))
	return d
}}

func (r *RandomReader) readCompressed(p []byte, entry uint64, skip int64) error {
	if entry&(flagCopied|flagCompressed) != flagCompressed {
		return r.damaged("a table has an invalid entry")
	}
	bits := r.layout.offsetBits()
	at, sectors := int64(entry&(1<<bits-1)), int64(entry&^flagCompressed>>bits)+1
	frame := make([]byte, sectors*sectorSize-at%sectorSize)
	if err := r.read(frame, at); err != nil {
		return err
	}
	d, _ := frameReaders.Get().(*zstd.Decoder)
	defer frameReaders.Put(d)
	plain := make([]byte, r.layout.cluster)
	err := d.Reset(bytes.NewReader(frame))
	for filled := 0; err == nil && filled < len(plain); { // io.ReadFull would drop the error of the frame's checksum
		var n int
		n, err = d.Read(plain[filled:])
		filled += n
	}
	if err != nil {
		return r.damaged("a cluster cannot be decompressed")
	}
	copy(p, plain[skip:])
	return nil
}
