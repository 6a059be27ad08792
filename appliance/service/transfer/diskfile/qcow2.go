package diskfile

import (
	"bytes"
	"encoding/binary"
	"io"
	"math/bits"

	"github.com/klauspost/compress/flate"

	"lunar/appliance/api"
)

// The qcow2 header and tables (QEMU, docs/interop/qcow2.txt).
const (
	qcow2HeaderSize   = 72
	qcow2ExternalData = 1 << 2 // incompatible features: guest clusters lie in an external file,
	qcow2Zstd         = 1 << 3 // they are not compressed by deflate,
	qcow2Subclusters  = 1 << 4 // an L2 entry has a bitmap
	qcow2Offset       = 1<<56 - sector
	qcow2Compressed   = 1 << 62
	qcow2Zero         = 1
	qcow2MaxCluster   = 2 << 20
)

func qcow2Features(h fileHead) uint64 {
	if binary.BigEndian.Uint32(h[4:]) < 3 {
		return 0
	}
	return binary.BigEndian.Uint64(h[qcow2HeaderSize:])
}

// checkQCOW2Header refuses a qcow2 that cannot be read by itself.
func checkQCOW2Header(name string, h fileHead) error {
	if len(h) < qcow2HeaderSize+8 {
		return damagedError(name, string(QCOW2), "its header is truncated")
	}
	be := binary.BigEndian
	switch version := be.Uint32(h[4:]); {
	case version < 2 || version > 3:
		return api.Errorf(api.Invalid, "%s is a qcow image of version %d", name, version).WithHint(convertHint)
	case be.Uint64(h[8:]) != 0:
		return externalFileError(name, "has a backing file, which holds the rest of its data")
	case qcow2Features(h)&qcow2ExternalData != 0:
		return externalFileError(name, "keeps its data in another file")
	case be.Uint32(h[32:]) != 0:
		return api.Errorf(api.Invalid, "%s is encrypted", name).
			WithHint("decrypt it first: qemu-img convert with --object secret, into a new file")
	}
	return nil
}

// qcow2Walk follows the L1 and L2 tables. `qemu-img check` passes a file that ends within its last cluster.
type qcow2Walk struct {
	*tableWalk
	clusters blockGrid
	features uint64
}

func inspectQCOW2(s *sourceDisk, h fileHead) error {
	be := binary.BigEndian
	if be.Uint32(h[60:]) != 0 {
		s.warn("has internal snapshots, which are not imported; to extract a snapshot: qemu-img convert -l NAME " +
			"-O qcow2 FILE NEW.qcow2")
		s.content.accounted = s.content.size // the walk omits their clusters
	}
	w := qcow2Walk{tableWalk: newTableWalk(s.content, QCOW2), features: qcow2Features(h)}
	var ok bool
	if w.clusters, ok = w.grid(be.Uint64(h[24:]), 1<<be.Uint32(h[20:])); !ok {
		return w.err
	}
	if w.clusters.block > qcow2MaxCluster { // checkCompressed reads a cluster into memory
		w.fail("it has clusters of %d bytes", w.clusters.block)
		return w.err
	}
	width := uint64(8)
	if w.features&qcow2Subclusters != 0 {
		width = 16
	}
	perTable := w.clusters.block / width
	tables := min(uint64(be.Uint32(h[36:])), ceilDiv(w.clusters.count(), perTable))
	for i, l1 := range w.entries("L1 table", be.Uint64(h[40:]), tables, 8) {
		if at := be.Uint64(l1) & qcow2Offset; at != 0 {
			for k, l2 := range w.entries("L2 tables", at, perTable, width) {
				w.checkCluster(l2, w.clusters.used(i*perTable+k))
			}
		}
	}
	return w.err
}

// checkCluster checks the first used bytes of the cluster that an L2 entry names.
func (w *qcow2Walk) checkCluster(l2 []byte, used uint64) {
	entry := binary.BigEndian.Uint64(l2)
	switch {
	case used == 0:
	case entry&qcow2Compressed != 0:
		w.checkCompressed(entry)
	case entry&qcow2Offset == 0:
	case w.features&qcow2Subclusters != 0:
		if n := uint64(bits.Len32(binary.BigEndian.Uint32(l2[12:]))); n > 0 {
			w.need("data", entry&qcow2Offset, min(used, n*w.clusters.block/32))
		}
	case entry&qcow2Zero == 0:
		w.need("data", entry&qcow2Offset, used)
	}
}

// checkCompressed checks a compressed cluster. Its entry gives the length only in sectors, and the file need not
// fill the last one: then only unpacking tells.
func (w *qcow2Walk) checkCompressed(entry uint64) {
	shift := 62 - (bits.TrailingZeros64(w.clusters.block) - 8)
	at := entry & (1<<shift - 1)
	n := (entry&(qcow2Compressed-1)>>shift+1)*sector - at%sector
	if !w.need("data", at, 1) || w.holds(at, n) {
		return
	}
	rest := bytes.NewReader(w.read("data", at, w.end-at))
	var r io.Reader = flate.NewReader(rest)
	if w.features&qcow2Zstd != 0 {
		d := newZstdReader(rest, smallWindow)
		defer d.Close()
		r = d
	}
	// A cluster may declare a larger window than it needs. Then only qemu-img can unpack it.
	if _, err := io.CopyN(io.Discard, r, int64(w.clusters.block)); err != nil && !exceedsZstdWindow(err) {
		w.need("data", at, n)
	}
}
