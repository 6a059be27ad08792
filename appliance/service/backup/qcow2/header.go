package qcow2

import (
	"encoding/binary"
	"math/bits"
	"strings"

	"lunar/datapath/layout"
)

// Constants of the header.
const (
	magic          = 0x514649fb
	version        = 3
	headerLength   = 104
	refcountOrder  = 4 // 16 bits
	maxBackingName = 1023

	featureCompression = 1 << 3 // an incompatible feature: the header goes on with the method
	methodZstd         = 1

	// Types of header extensions. QEMU ignores the second.
	backingFormat = 0xe2792aca
	dataLength    = 0x4c554e41 // of all compressed clusters; the tables have only whole sectors
)

// LUKSSuffix follows the name of a file that lies in a LUKS container.
const LUKSSuffix = ".luks"

// Around the name of such a backing file, these tell QEMU to open it with the secret whose ID is "key".
const (
	luksOpening = `json:{"driver":"qcow2","file":{"driver":"luks","key-secret":"key",` +
		`"file":{"driver":"file","filename":"`
	luksClosing = LUKSSuffix + `"}}}`
)

// fileHeader is the start of a file.
type fileHeader struct {
	Magic, Version              uint32
	BackingOffset               uint64
	BackingLength, ClusterBits  uint32
	Size                        uint64
	_, L1Entries                uint32
	L1Offset, RefcountOffset    uint64
	RefcountClusters, _         uint32
	_, Incompatible             uint64
	_                           [2]uint64 // other features
	RefcountOrder, HeaderLength uint32
}

// compressionHeader follows it in a compressed file.
type compressionHeader struct {
	Method                   uint8
	_                        [7]byte
	Extension, ExtensionSize uint32
	DataLength               uint64
}

// backingName returns what the header says.
func (p Plan) backingName() string {
	if p.LUKS && p.Backing != "" {
		return luksOpening + p.Backing + luksClosing
	}
	return p.Backing
}

func (l *fileLayout) putHeader(p []byte) {
	h := fileHeader{
		Magic: magic, Version: version, ClusterBits: uint32(l.clusterBits()), Size: uint64(l.Size),
		L1Entries: uint32(l.l1Entries()), L1Offset: uint64(l.cluster),
		RefcountOffset: uint64(l.refTable), RefcountClusters: uint32((l.refBlocks - l.refTable) / l.cluster),
		RefcountOrder: refcountOrder, HeaderLength: headerLength,
	}
	at := headerLength
	if l.Compressed() {
		h.Incompatible, h.HeaderLength = featureCompression, headerLength+8
		n, _ := binary.Encode(p[at:], bigEndian, compressionHeader{Method: methodZstd, Extension: dataLength,
			ExtensionSize: 8, DataLength: uint64(l.storedBytes())})
		at += n
	}
	if l.Backing != "" {
		bigEndian.PutUint32(p[at:], backingFormat)
		bigEndian.PutUint32(p[at+4:], uint32(copy(p[at+8:], "qcow2")))
		at += 24 // with the end mark
		h.BackingOffset, h.BackingLength = uint64(at), uint32(copy(p[at:], l.backingName()))
	}
	_, _ = binary.Encode(p, bigEndian, h) // a cluster has room for it
}

func (l *fileLayout) clusterBits() int { return bits.TrailingZeros64(uint64(l.cluster)) }

// readHeader begins the plan, and returns the length of the compressed data.
func (d *Decoder) readHeader() (length int64, err error) {
	p := make([]byte, minCluster)
	if err := d.read(p, 0); err != nil {
		return 0, err
	}
	var h struct {
		Start       fileHeader
		Compression compressionHeader
	}
	_, _ = binary.Decode(p, bigEndian, &h) // p is long enough
	if h.Start.Magic != magic || h.Start.Size > layout.MaxSize || h.Start.BackingLength > maxBackingName ||
		h.Start.BackingOffset > minCluster-maxBackingName {
		return 0, d.damaged("its header is wrong")
	}
	d.Size, d.Backing = int64(h.Start.Size), string(p[h.Start.BackingOffset:][:h.Start.BackingLength])
	if name, ok := strings.CutPrefix(d.Backing, luksOpening); ok {
		d.Backing, d.LUKS = strings.TrimSuffix(name, luksClosing), true
	}
	if h.Start.Incompatible&featureCompression == 0 {
		return 0, nil
	}
	if d.Cluster = 1 << h.Start.ClusterBits; d.Cluster < ClusterSize(d.Size) || d.Cluster > maxCluster {
		return 0, d.damaged("its cluster size is wrong")
	}
	return int64(h.Compression.DataLength), nil
}
