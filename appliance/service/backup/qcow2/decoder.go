package qcow2

import (
	"bytes"
	"errors"
	"fmt"
	"io"

	"github.com/cespare/xxhash/v2"

	"lunar/datapath/layout"
)

// ErrDamaged means that a file is not as it was written.
var ErrDamaged = errors.New("is damaged, or was changed by another program")

// maxRanges bounds the memory for a file's plan.
const maxRanges = 1 << 25

// maxSkip bounds one read of bytes that are only checksummed.
const maxSkip = 256 << 10

// Decoder reads a file from its start to its end. Nothing of it is verified until Finish succeeds.
type Decoder struct {
	Plan

	name   string
	in     io.Reader
	layout *fileLayout
	at     int64
	sum    *xxhash.Digest
	buf    []byte

	// Of a compressed file:
	starts          []int64 // the file offsets of the clusters, while the tables are read
	frameBuf, plain []byte
	inflated        int64 // the number of the cluster in plain
}

// NewDecoder reads the metadata of the file name.
func NewDecoder(name string, in io.Reader) (*Decoder, error) {
	d := &Decoder{name: name, in: in, sum: newSum(name)}
	compressedLength, err := d.readHeader()
	if err != nil {
		return nil, err
	}
	l := newFileLayout(d.Plan)
	tables, err := d.readL1(l)
	if err != nil {
		return nil, err
	}
	table := make([]byte, l.cluster)
	for _, index := range tables {
		if err := d.readL2(l, table, index*l.tableSpan); err != nil {
			return nil, err
		}
	}
	if d.Compressed() {
		if err := d.setFrames(d.starts, compressedLength); err != nil {
			return nil, err
		}
	}
	if d.layout = newFileLayout(d.Plan); d.layout.refTable != d.at {
		return nil, d.damaged("it has empty tables")
	}
	return d, nil
}

func (d *Decoder) damaged(why string) error { return fmt.Errorf("%s %w: %s", d.name, ErrDamaged, why) }

// read fills p from the file offset at, and checksums everything up to there.
func (d *Decoder) read(p []byte, at int64) error {
	if at < d.at {
		return fmt.Errorf("%s cannot be read a second time", d.name)
	}
	for d.at < at {
		n := min(maxSkip, at-d.at)
		if int64(len(d.buf)) < n {
			d.buf = make([]byte, n)
		}
		if err := d.read(d.buf[:n], d.at); err != nil {
			return err
		}
	}
	n, err := io.ReadFull(d.in, p)
	d.at += int64(n)
	_, _ = d.sum.Write(p[:n])
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return d.damaged(fmt.Sprintf("it ends after %d bytes", d.at))
	}
	return err
}

// readL1 returns the indexes that have an L2 table.
func (d *Decoder) readL1(l *fileLayout) (tables []int64, err error) {
	buf := make([]byte, min(l.l2-l.cluster, maxSkip)) // the table has 4 MiB for each TiB
	for at := l.cluster; at < l.l2; at += int64(len(buf)) {
		p := buf[:min(int64(len(buf)), l.l2-at)]
		if err := d.read(p, at); err != nil {
			return nil, err
		}
		first := (at - l.cluster) / entrySize
		for i := range min(int64(len(p))/entrySize, l.l1Entries()-first) {
			if bigEndian.Uint64(p[i*entrySize:]) != 0 {
				tables = append(tables, first+i)
			}
		}
	}
	return tables, nil
}

// readL2 adds the next table, which begins at the guest offset first, to the plan.
func (d *Decoder) readL2(l *fileLayout, table []byte, first int64) error {
	if err := d.read(table, d.at); err != nil {
		return err
	}
	cluster := int64(len(table))
	for i := range cluster / entrySize {
		r := layout.Range{Off: first + i*cluster, Len: cluster}
		switch entry := bigEndian.Uint64(table[i*entrySize:]); {
		case entry == 0:
		case r.Off >= d.Size:
			return d.damaged("it has clusters beyond its size")
		case entry == flagZero:
			d.Zero = d.Zero.Append(r)
		case d.Compressed():
			d.Data, d.starts = d.Data.Append(r), append(d.starts, int64(entry&(1<<l.offsetBits()-1)))
		default:
			d.Data = d.Data.Append(r)
		}
	}
	if len(d.starts) > maxClusters {
		return d.damaged("it has too many clusters")
	}
	if len(d.Data)+len(d.Zero) > maxRanges {
		return fmt.Errorf("%s has more than %d extents", d.name, maxRanges)
	}
	return nil
}

// ReadData fills p with the guest's bytes at off. They must be in Data, after those read so far.
func (d *Decoder) ReadData(p []byte, off int64) error {
	if d.Compressed() {
		return d.readCompressed(p, off)
	}
	return d.read(p, d.layout.fileOffset(off))
}

// Finish reads the rest of the file and verifies its checksum.
func (d *Decoder) Finish() error {
	if err := d.inflateRest(); err != nil {
		return err
	}
	if err := d.read(nil, d.layout.trailer); err != nil {
		return err
	}
	got, err := io.ReadAll(io.LimitReader(d.in, trailerSize+1))
	if err == nil && !bytes.Equal(got, trailerOf(d.sum.Sum64())) {
		return d.damaged("its checksum is wrong")
	}
	return err
}
