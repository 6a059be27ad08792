package qcow2

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"sort"
	"sync"

	"github.com/klauspost/compress/zstd"

	"lunar/datapath/layout"
)

// Sizes of compressed clusters, and bounds of their number in a file. Each takes 8 bytes of memory.
const (
	goodCluster    = 64 << 10 // smaller ones compress much worse
	maxCluster     = 2 << 20  // QEMU's limit
	smallData      = 2 << 20  // up to here, the tables of larger clusters would cost more than they save
	wantedClusters = 1 << 22
	maxClusters    = 1 << 25
)

// compressors bounds the clusters that a node compresses at once.
const compressors = 4

// Neither constructor fails with these options, and neither starts a goroutine.
var (
	compressor = sync.OnceValue(func() *zstd.Encoder {
		e, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(compressors), zstd.WithWindowSize(maxCluster),
			zstd.WithAllLitEntropyCompression(true))
		return e
	})
	decompressor = sync.OnceValue(func() *zstd.Decoder {
		d, _ := zstd.NewReader(nil, zstd.WithDecodeAllCapLimit(true), zstd.WithDecoderMaxWindow(maxCluster))
		return d
	})
)

// BestCluster returns the cluster size in which that much data of a disk is best compressed.
func BestCluster(size, data int64) int64 {
	cluster := ClusterSize(size)
	for data > smallData && (cluster < goodCluster || cluster < maxCluster && data/cluster > wantedClusters) {
		cluster *= 2
	}
	return cluster
}

// TableMemory estimates the bytes that writing and verifying a file with that much data of a disk keeps: its
// checksums, and two lists of its compressed clusters.
func TableMemory(size, data int64, compress bool) int64 {
	n := data / blockSize(data) * crc32.Size
	if compress {
		n += 2 * entrySize * min(data/BestCluster(size, data), maxClusters)
	}
	return n
}

// Compress returns the plan of a compressed file in which a guest sees the same. The tables come first in a
// file, so it has to compress all data once to learn the lengths. It calls fill as an Encoder does, also for
// zeroes next to Data. It returns a plain plan if there is no data, or too much for clusters that fit it.
func (p Plan) Compress(backingSize int64, fill func([]Piece) error) (Plan, error) {
	inherited := layout.Span(0, min(p.Size, backingSize)).Align(ClusterSize(p.Size))
	out := p
	out.Cluster = p.largestCluster(inherited)
	data := p.Data.Align(out.Cluster)
	if len(data) == 0 || data.Bytes()/out.Cluster > maxClusters {
		return p, nil
	}
	batch, end := newClusterBatch(p.Size, out.Cluster, data, fill), int64(0)
	out.Data = nil
	for next := int64(0); next < data.Bytes()/out.Cluster; next += int64(len(batch.offsets)) {
		if err := batch.load(next); err != nil {
			return p, err
		}
		for i, off := range batch.offsets {
			if length := int64(len(batch.frames[i])); length > 0 {
				end += length
				out.Data, out.Ends = out.Data.Append(layout.Range{Off: off, Len: out.Cluster}), append(out.Ends, end)
			}
		}
	}
	if len(out.Data) == 0 {
		return Plan{Size: p.Size, Backing: p.Backing, LUKS: p.LUKS, Zero: p.Zero.Union(p.Data).Intersect(inherited)}, nil
	}
	out.Zero = p.Zero.Union(p.Data).Intersect(inherited).Align(out.Cluster).Subtract(out.Data)
	out.clip()
	return out, nil
}

// largestCluster returns the best cluster size with which the file hides no more of its backing file.
func (p Plan) largestCluster(inherited layout.Ranges) int64 {
	own := p.Data.Union(p.Zero)
	cluster, visible := BestCluster(p.Size, p.Data.Bytes()), inherited.Subtract(own)
	for cluster > ClusterSize(p.Size) && len(own.Align(cluster).Intersect(visible)) > 0 {
		cluster /= 2
	}
	return cluster
}

// clip cuts off what only a large last cluster has, so that files with different clusters fit together.
func (p *Plan) clip() {
	disk := layout.Span(0, p.Size).Align(ClusterSize(p.Size))
	p.Data, p.Zero = p.Data.Intersect(disk), p.Zero.Intersect(disk)
}

// clusterIndex numbers the clusters of a set of ranges.
type clusterIndex struct {
	cluster int64
	ranges  layout.Ranges
	first   []int64 // the number of each range's first cluster
	count   int64
}

func newClusterIndex(ranges layout.Ranges, cluster int64) *clusterIndex {
	x := &clusterIndex{cluster: cluster, ranges: ranges}
	for _, r := range ranges {
		x.first, x.count = append(x.first, x.count), x.count+r.Len/cluster
	}
	return x
}

// numberAt returns the number of the cluster that has the guest's byte at off.
func (x *clusterIndex) numberAt(off int64) int64 {
	i := x.ranges.IndexAfter(off)
	return x.first[i] + (off-x.ranges[i].Off)/x.cluster
}

// offsetOf returns where a cluster begins in the guest.
func (x *clusterIndex) offsetOf(number int64) int64 {
	i := sort.Search(len(x.first), func(i int) bool { return x.first[i] > number }) - 1
	return x.ranges[i].Off + (number-x.first[i])*x.cluster
}

// clusterBatch reads and compresses up to chunkSize bytes at a time.
type clusterBatch struct {
	*clusterIndex
	fill    func([]Piece) error
	diskEnd int64
	plain   []byte
	zeroes  []byte

	offsets []int64  // in the guest
	frames  [][]byte // for each offset; empty for zeroes
}

func newClusterBatch(size, cluster int64, data layout.Ranges, fill func([]Piece) error) *clusterBatch {
	length, unit := min(chunkSize, data.Bytes()), ClusterSize(size)
	return &clusterBatch{clusterIndex: newClusterIndex(data, cluster), fill: fill, diskEnd: ceilDiv(size, unit) * unit,
		plain: make([]byte, length), zeroes: make([]byte, cluster), frames: make([][]byte, length/cluster)}
}

// load compresses the clusters from that number on.
func (b *clusterBatch) load(first int64) error {
	var pieces []Piece
	b.offsets = b.offsets[:0]
	for i := range min(int64(len(b.frames)), b.count-first) {
		off := b.offsetOf(first + i)
		b.offsets = append(b.offsets, off)
		p := b.plain[i*b.cluster:][:min(b.cluster, b.diskEnd-off)]
		clear(p[len(p):b.cluster])
		if n := len(pieces) - 1; n >= 0 && len(pieces[n].Buf) < pieceSize && b.offsets[i-1]+b.cluster == off {
			pieces[n].Buf = pieces[n].Buf[:len(pieces[n].Buf)+len(p)]
			continue
		}
		for ; len(p) > pieceSize; p, off = p[pieceSize:], off+pieceSize {
			pieces = append(pieces, Piece{off, p[:pieceSize]})
		}
		pieces = append(pieces, Piece{off, p})
	}
	if err := b.fill(pieces); err != nil {
		return err
	}
	var workers sync.WaitGroup
	for worker := range compressors {
		workers.Go(func() {
			for i := worker; i < len(b.offsets); i += compressors {
				b.frames[i] = b.frames[i][:0]
				if p := b.plain[int64(i)*b.cluster:][:b.cluster]; !bytes.Equal(p, b.zeroes) {
					b.frames[i] = compressor().EncodeAll(p, b.frames[i])
				}
			}
		})
	}
	workers.Wait()
	return nil
}

// frameStream produces the data of a compressed file.
type frameStream struct {
	layout *fileLayout
	batch  *clusterBatch
	buf    []byte
	last   []byte // the buffer of the chunk before
	sent   int    // of buf; the rest is less than a sector
	next   int64  // the file offset of that rest
}

// chunkAt returns whole sectors from a file offset on.
func (s *frameStream) chunkAt(at int64) ([]byte, error) {
	l := s.layout
	if at != s.next {
		s.sent = len(s.buf)
	}
	s.buf, s.last = append(s.last[:0], s.buf[s.sent:]...), s.buf
	s.next, s.sent = at, 0
	for len(s.buf) < sectorSize {
		from := at - l.data + int64(len(s.buf))
		if from >= l.storedBytes() {
			s.buf = append(s.buf, make([]byte, sectorSize-len(s.buf))...)
		} else if err := s.appendFrames(from); err != nil {
			return nil, err
		}
	}
	s.sent = len(s.buf) / sectorSize * sectorSize
	s.next += int64(s.sent)
	return s.buf[:s.sent], nil
}

// appendFrames adds a batch to the buffer, from an offset in the compressed data on.
func (s *frameStream) appendFrames(from int64) error {
	first := s.layout.frameAfter(from)
	if err := s.batch.load(first); err != nil {
		return err
	}
	for i, off := range s.batch.offsets {
		start, end := s.layout.frame(first + int64(i))
		if int64(len(s.batch.frames[i])) != end-start {
			return fmt.Errorf("the data at offset %d has changed between two reads", off)
		}
		s.buf = append(s.buf, s.batch.frames[i][max(0, from-start):]...)
	}
	return nil
}
