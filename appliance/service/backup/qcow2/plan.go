package qcow2

import (
	"cmp"
	"encoding/binary"
	"slices"
	"sort"

	"lunar/datapath/layout"
)

// Constants of the format.
const (
	flagCopied     = 1 << 63 // in both tables: the refcount is 1
	flagCompressed = 1 << 62 // in L2 tables
	flagZero       = 1       // likewise
	entrySize      = 8
	sectorSize     = 512
	trailerSize    = 512
	trailerMagic   = "LUNARSUM"
	minCluster     = 4096
	maxL1Entries   = 2 << 20 // half of QEMU's limit, so that the refcount table fits its limit too
)

var bigEndian = binary.BigEndian

// Plan says what a file holds. What is neither in Data nor in Zero comes from the backing file, and
// reads as zeroes beyond its end.
type Plan struct {
	Size       int64         // of the guest's disk, in whole sectors
	Backing    string        // a qcow2 file in the same folder, or ""
	Data, Zero layout.Ranges // disjoint, in whole clusters of ClusterSize
	LUKS       bool          // the backing file lies in a container

	// Compress sets these.
	Cluster int64   // the size of this file's clusters
	Ends    []int64 // where each cluster of Data ends in the compressed data
}

// Compressed reports whether the file's clusters are.
func (p Plan) Compressed() bool { return p.Cluster != 0 }

// storedBytes returns the length of the data in the file.
func (p Plan) storedBytes() int64 {
	if len(p.Ends) > 0 {
		return p.Ends[len(p.Ends)-1]
	}
	return p.Data.Bytes()
}

// frame returns where the cluster with that number lies in the compressed data.
func (p Plan) frame(number int64) (start, end int64) {
	if number > 0 {
		start = p.Ends[number-1]
	}
	return start, p.Ends[number]
}

// frameAfter returns the number of the first cluster that ends after an offset in the compressed data.
func (p Plan) frameAfter(at int64) int64 {
	return int64(sort.Search(len(p.Ends), func(i int) bool { return p.Ends[i] > at }))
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
	return p.Size == o.Size && p.backingName() == o.backingName() && p.Cluster == o.Cluster &&
		slices.Equal(p.Data, o.Data) && slices.Equal(p.Zero, o.Zero) && slices.Equal(p.Ends, o.Ends)
}

// FileSize returns the length of the file.
func (p Plan) FileSize() int64 { return newFileLayout(p).trailer + trailerSize }

// fileLayout says where the parts of a file lie. It follows from the Plan alone.
type fileLayout struct {
	Plan
	cluster   int64
	tableSpan int64         // bytes of the guest per L2 table
	tables    []int64       // the L1 index of each L2 table
	index     *clusterIndex // of Data

	l2, refTable, refBlocks, data, trailer int64 // file offsets
}

func ceilDiv(a, b int64) int64 { return (a + b - 1) / b }

func newFileLayout(p Plan) *fileLayout {
	c := cmp.Or(p.Cluster, ClusterSize(p.Size))
	p.Data, p.Zero = p.Data.Align(c), p.Zero.Align(c)
	l := &fileLayout{Plan: p, cluster: c, tableSpan: c / entrySize * c, index: newClusterIndex(p.Data, c)}
	for _, r := range p.Data.Union(p.Zero).Align(l.tableSpan) {
		for off := r.Off; off < r.End(); off += l.tableSpan {
			l.tables = append(l.tables, off/l.tableSpan)
		}
	}
	l.l2 = c + ceilDiv(l.l1Entries()*entrySize, c)*c
	l.refTable = l.l2 + int64(len(l.tables))*c
	// The refcount structures count their own clusters too.
	others := ceilDiv(l.refTable+p.storedBytes(), c)
	var table, blocks int64
	for blocks*(c/2) < others+table+blocks {
		blocks = ceilDiv(others+table+blocks, c/2)
		table = ceilDiv(blocks*entrySize, c)
	}
	l.refBlocks = l.refTable + table*c
	l.data = l.refBlocks + blocks*c
	l.trailer = l.data + ceilDiv(p.storedBytes(), sectorSize)*sectorSize
	return l
}

func (l *fileLayout) l1Entries() int64 { return max(1, ceilDiv(l.Size, l.tableSpan)) }

// fileOffset returns where the byte at off, which is in Data, lies in a file that is not compressed.
func (l *fileLayout) fileOffset(off int64) int64 {
	return l.data + l.index.numberAt(off)*l.cluster + off%l.cluster
}

// offsetBits returns how many bits of a compressed cluster's L2 entry are its file offset.
func (l *fileLayout) offsetBits() int { return 70 - l.clusterBits() }

// dataEntry returns the L2 entry of the cluster with that number.
func (l *fileLayout) dataEntry(number int64) uint64 {
	if !l.Compressed() {
		return uint64(l.data+number*l.cluster) | flagCopied
	}
	start, end := l.frame(number)
	moreSectors := (end-1)/sectorSize - start/sectorSize
	return uint64(l.data+start) | uint64(moreSectors)<<l.offsetBits() | flagCompressed
}

// refcount returns how many users the cluster at a file offset has. Compressed clusters share one.
func (l *fileLayout) refcount(at int64) uint16 {
	if at < l.data || !l.Compressed() {
		return 1
	}
	last := min(l.frameAfter(at-l.data+l.cluster-1), int64(len(l.Ends)-1))
	return uint16(last - l.frameAfter(at-l.data) + 1)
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
		first := (at - l.refBlocks) / 2
		for i := range min(c/2, ceilDiv(l.trailer, c)-first) {
			bigEndian.PutUint16(p[2*i:], l.refcount((first+i)*c))
		}
	}
}

// putL2 fills p with the L2 table that begins at the guest offset first.
func (l *fileLayout) putL2(p []byte, first int64) {
	put := func(r layout.Range, entry func(i int64) uint64) {
		for i := range r.Len / l.cluster {
			bigEndian.PutUint64(p[((r.Off-first)/l.cluster+i)*entrySize:], entry(i))
		}
	}
	window := layout.Span(first, first+l.tableSpan)
	for _, r := range window.Intersect(l.Data) {
		number := l.index.numberAt(r.Off)
		put(r, func(i int64) uint64 { return l.dataEntry(number + i) })
	}
	for _, r := range window.Intersect(l.Zero) {
		put(r, func(int64) uint64 { return flagZero })
	}
}

func trailerOf(sum uint64) []byte {
	p := make([]byte, trailerSize)
	bigEndian.PutUint64(p[copy(p, trailerMagic):], sum)
	return p
}
