package drbdmeta

import (
	"encoding/binary"
	"errors"
	"io"

	"lunar/datapath/device"
)

// Offsets of the fields in the superblock, which are big-endian. The size is in sectors.
const (
	SizeField       = 0
	GenerationField = 8
	baseField       = 16
	historyField    = 24
	DiskIDField     = 40
	FlagsField      = 56
	magicField      = 60
)

// The magic numbers of DRBD 8.4's superblock, with an applied and an unapplied activity log. The kernel always writes
// the second, even at an orderly stop.
const (
	cleanMagic   = 0x8374026b
	uncleanMagic = 0x8374026c
)

// RoleBit is the bit of a generation that stands for the role, and does not count in comparisons.
const RoleBit = 1

// Flags is the state of a copy when its superblock was last written.
type Flags uint32

// The flags that tell whether a copy can be trusted.
const (
	Consistent     Flags = 1 << 0 // no resync has left it unfinished
	Primary        Flags = 1 << 1 // it was the primary, or the peer of a primary without a disk
	Connected      Flags = 1 << 2
	FullSync       Flags = 1 << 3 // the whole bitmap counts as set
	WasUpToDate    Flags = 1 << 4 // it has not been outdated
	CrashedPrimary Flags = 1 << 6 // it was attached with Primary set, and has not been resynced since
)

// Has reports whether all of the given flags are set.
func (f Flags) Has(all Flags) bool { return f&all == all }

// ErrNoMetadata means that a disk has no superblock of DRBD 8.4 at the expected place.
var ErrNoMetadata = errors.New("it has no mirror metadata")

// Superblock is the identity of a copy and of its data. Nodes of release 0.8 exchange exactly these fields.
type Superblock struct {
	DiskID     uint64 `json:"diskId,string"`     // random, and new whenever the metadata is created
	Size       int64  `json:"size"`              // of the data; 0 before the first attachment
	Generation uint64 `json:"generation,string"` // of the data
	Base       uint64 `json:"base,string"`       // the generation that the peer was left with; 0: it lacks nothing
}

// IsAheadOf reports whether this copy has gone on alone from the data that other still has.
func (s Superblock) IsAheadOf(other Superblock) bool {
	return s.Base != 0 && s.Base == other.Generation
}

// Metadata is what a detached disk says about its copy.
type Metadata struct {
	Superblock
	History [2]uint64 `json:"history"` // earlier generations, the latest first; 0: none
	Flags   Flags     `json:"flags"`
	// Retired means that DRBD no longer recognizes the superblock (see Retire).
	Retired bool `json:"retired,omitempty"`
}

// LogIsClean reports whether no write can have been in flight. DRBD leaves its activity log filled at an orderly stop,
// and ignores it unless the flags show that the primary has crashed.
func (m Metadata) LogIsClean() bool { return m.Flags&(Primary|CrashedPrimary) == 0 }

// Parse decodes a superblock. It reports false if block is none.
func Parse(block []byte) (Metadata, bool) {
	if len(block) < BlockSize {
		return Metadata{}, false
	}
	magic := binary.BigEndian.Uint32(block[magicField:])
	retired := block[magicField] == retiredByte
	if retired {
		magic = magic&0xffffff | cleanMagic&^0xffffff
	}
	if magic != cleanMagic && magic != uncleanMagic {
		return Metadata{}, false
	}
	generation := func(at int) uint64 { return binary.BigEndian.Uint64(block[at:]) &^ RoleBit }
	return Metadata{
		DiskID:     binary.BigEndian.Uint64(block[DiskIDField:]),
		Size:       int64(binary.BigEndian.Uint64(block[SizeField:])) * sectorSize,
		Generation: generation(GenerationField),
		Base:       generation(baseField),
		History:    [2]uint64{generation(historyField), generation(historyField + 8)},
		Flags:      Flags(binary.BigEndian.Uint32(block[FlagsField:])),
		Retired:    retired,
	}, true
}

// Read reads the superblock where DRBD puts it on a disk of diskSize bytes.
func Read(r io.ReaderAt, diskSize int64) (Metadata, error) {
	block, err := ReadBlock(r, diskSize)
	if err != nil {
		return Metadata{}, err
	}
	m, ok := Parse(block)
	if !ok {
		return m, ErrNoMetadata
	}
	return m, nil
}

// ReadBlock returns whatever a disk has in the place of the superblock.
func ReadBlock(r io.ReaderAt, diskSize int64) ([]byte, error) {
	if DataSize(diskSize) == 0 {
		return nil, ErrNoMetadata
	}
	block := device.AlignedBuffer(BlockSize)
	return block, readFull(r, block, SuperblockOffset(diskSize))
}

// readFull allows for a reader that reports io.EOF along with its last bytes.
func readFull(r io.ReaderAt, p []byte, offset int64) error {
	if n, err := r.ReadAt(p, offset); n < len(p) {
		return err
	}
	return nil
}
