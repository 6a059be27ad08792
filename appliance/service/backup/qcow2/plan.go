package qcow2

import (
	"encoding/binary"
	"math/bits"
	"slices"

	"lunar/datapath/layout"
)

// Constants of the format.
const (
	magic          = 0x514649fb
	version        = 3
	headerLength   = 104
	backingFormat  = 0xe2792aca // the type of a header extension
	backingOffset  = 128        // after that extension and the end mark
	refcountOrder  = 4          // 16 bits
	flagCopied     = 1 << 63    // in both tables: the refcount is 1
	flagZero       = 1          // in L2 tables
	entrySize      = 8
	trailerSize    = 512
	trailerMagic   = "LUNARSUM"
	minCluster     = 4096
	maxL1Entries   = 2 << 20 // half of QEMU's limit, so that the refcount table fits its limit too
	maxBackingName = 1023
)

var bigEndian = binary.BigEndian

// fileHeader is the start of a file.
type fileHeader struct {
	Magic, Version              uint32
	BackingOffset               uint64
	BackingLength, ClusterBits  uint32
	Size                        uint64
	_, L1Entries                uint32
	L1Offset, RefcountOffset    uint64
	RefcountClusters, _         uint32
	_                           [4]uint64 // snapshots and features
	RefcountOrder, HeaderLength uint32
}

// Plan says what a file holds. What is neither in Data nor in Zero comes from the backing file, and
// reads as zeroes beyond its end.
type Plan struct {
	Size       int64  // of the guest's disk, in whole sectors
	Backing    string // a qcow2 file in the same folder, or ""
	Data, Zero Ranges // disjoint, in whole clusters
}

// ClusterSize returns the cluster size for a disk: 4 KiB up to 4 TiB, then as QEMU's limits demand.
func ClusterSize(size int64) int64 {
	cluster := int64(minCluster)
	for size > cluster*(cluster/entrySize)*maxL1Entries {
		cluster *= 2
	}
	return cluster
}

// Equal reports whether two plans are the same.
func (p Plan) Equal(o Plan) bool {
	return p.Size == o.Size && p.Backing == o.Backing && slices.Equal(p.Data, o.Data) && slices.Equal(p.Zero, o.Zero)
}

// FileSize returns the length of the file.
func (p Plan) FileSize() int64 { return newFileLayout(p).trailer + trailerSize }

// fileLayout says where the parts of a file lie. It follows from the Plan alone.
type fileLayout struct {
	Plan
	cluster   int64
	tableSpan int64   // bytes of the guest per L2 table
	tables    []int64 // the L1 index of each L2 table
	dataAt    []int64 // the file offset of each range of Data

	l2, refTable, refBlocks, data, trailer int64 // file offsets
}

func ceilDiv(a, b int64) int64 { return (a + b - 1) / b }

func newFileLayout(p Plan) *fileLayout {
	c := ClusterSize(p.Size)
	l := &fileLayout{Plan: p, cluster: c, tableSpan: c / entrySize * c}
	for _, r := range p.Data.Union(p.Zero).Align(l.tableSpan) {
		for off := r.Off; off < r.End(); off += l.tableSpan {
			l.tables = append(l.tables, off/l.tableSpan)
		}
	}
	l.l2 = c + ceilDiv(l.l1Entries()*entrySize, c)*c
	l.refTable = l.l2 + int64(len(l.tables))*c
	// The refcount structures count their own clusters too.
	others := (l.refTable + p.Data.Bytes()) / c
	var table, blocks int64
	for blocks*(c/2) < others+table+blocks {
		blocks = ceilDiv(others+table+blocks, c/2)
		table = ceilDiv(blocks*entrySize, c)
	}
	l.refBlocks = l.refTable + table*c
	l.data = l.refBlocks + blocks*c
	l.trailer = l.data
	for _, r := range p.Data {
		l.dataAt = append(l.dataAt, l.trailer)
		l.trailer += r.Len
	}
	return l
}

func (l *fileLayout) l1Entries() int64 { return max(1, ceilDiv(l.Size, l.tableSpan)) }

// fileOffset returns where the byte at off, which is in Data, lies in the file.
func (l *fileLayout) fileOffset(off int64) int64 {
	i := l.Data.indexAfter(off)
	return l.dataAt[i] + off - l.Data[i].Off
}

// putMetadata fills p with the cluster at a file offset below l.data.
func (l *fileLayout) putMetadata(p []byte, at int64) {
	clear(p)
	c := l.cluster
	switch {
	case at == 0:
		l.putHeader(p)
	case at < l.l2:
		first := (at - c) / entrySize
		for i, _ := slices.BinarySearch(l.tables, first); i < len(l.tables) && l.tables[i] < first+c/entrySize; i++ {
			bigEndian.PutUint64(p[(l.tables[i]-first)*entrySize:], uint64(l.l2+int64(i)*c)|flagCopied)
		}
	case at < l.refTable:
		l.putL2(p, l.tables[(at-l.l2)/c]*l.tableSpan)
	case at < l.refBlocks:
		first := l.refBlocks + (at-l.refTable)/entrySize*c
		for i := range min(c/entrySize, (l.data-first)/c) {
			bigEndian.PutUint64(p[i*entrySize:], uint64(first+i*c))
		}
	default:
		for i := range min(c/2, l.trailer/c-(at-l.refBlocks)/2) {
			bigEndian.PutUint16(p[2*i:], 1)
		}
	}
}

func (l *fileLayout) putHeader(p []byte) {
	h := fileHeader{
		Magic: magic, Version: version, ClusterBits: uint32(bits.TrailingZeros64(uint64(l.cluster))), Size: uint64(l.Size),
		L1Entries: uint32(l.l1Entries()), L1Offset: uint64(l.cluster),
		RefcountOffset: uint64(l.refTable), RefcountClusters: uint32((l.refBlocks - l.refTable) / l.cluster),
		RefcountOrder: refcountOrder, HeaderLength: headerLength,
	}
	if l.Backing != "" {
		h.BackingOffset, h.BackingLength = backingOffset, uint32(copy(p[backingOffset:], l.Backing))
		bigEndian.PutUint32(p[headerLength:], backingFormat)
		bigEndian.PutUint32(p[headerLength+4:], uint32(copy(p[headerLength+8:], "qcow2")))
	}
	_, _ = binary.Encode(p, bigEndian, h) // a cluster has room for it
}

// putL2 fills p with the L2 table that begins at the guest offset first.
func (l *fileLayout) putL2(p []byte, first int64) {
	put := func(r layout.Range, entry, step uint64) {
		for off := r.Off; off < r.End(); off, entry = off+l.cluster, entry+step {
			bigEndian.PutUint64(p[(off-first)/l.cluster*entrySize:], entry)
		}
	}
	window := Span(first, first+l.tableSpan)
	for _, r := range window.Intersect(l.Data) {
		put(r, uint64(l.fileOffset(r.Off))|flagCopied, uint64(l.cluster))
	}
	for _, r := range window.Intersect(l.Zero) {
		put(r, flagZero, 0)
	}
}

func trailerOf(sum uint64) []byte {
	p := make([]byte, trailerSize)
	bigEndian.PutUint64(p[copy(p, trailerMagic):], sum)
	return p
}
