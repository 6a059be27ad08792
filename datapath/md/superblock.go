package md

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"

	"lunar/datapath/device"
)

var (
	// ErrNoMetadata means that a disk has no superblock of Lunar's at the expected place.
	ErrNoMetadata = errors.New("it has no mirror metadata")
	// ErrDamaged means that a superblock is there, but cannot be trusted.
	ErrDamaged = errors.New("its mirror metadata is damaged")
)

// Spare is the slot of a copy that has no place in the array yet.
const Spare = -1

// Range is a part of an array, in bytes.
type Range struct{ Offset, Length int64 }

func (r Range) end() int64 { return r.Offset + r.Length }

// Superblock is what a copy says about itself. A copy that has left the array says what was true until then, so only
// the record can tell whether a copy is current.
type Superblock struct {
	Array  Array  // ArrayOf the volume
	DiskID uint64 // as given to Format
	Size   int64  // of the array
	Events uint64 // counts the changes of the array's state
	// Clean means that no write or resync was under way, as after an orderly stop.
	Clean bool
	Slot  int // or Spare
	// InSync means that the copy has a slot and is not being recovered. Only such a copy can be assembled.
	InSync bool
	// Recovered is how far the recovery of a copy that has a slot has come; Size if the copy is InSync.
	Recovered int64
	// Number is the copy's index in Roles, which has the slot or Spare for each member that the array had.
	Number int
	Roles  []int
	// BadBlocks lists what md does not read from this copy. A write of such a range takes it off the list.
	BadBlocks []Range
}

// SameStop reports whether two different copies were both in sync when their array stopped in order. They then have the
// same data. Events alone cannot tell, because two copies that each went on alone may have counted equally far.
func (s Superblock) SameStop(other Superblock) bool {
	return s.Array == other.Array && s.Events == other.Events && s.Size == other.Size && s.Slot != other.Slot &&
		s.stoppedWith(other) && other.stoppedWith(s)
}

func (s Superblock) stoppedWith(other Superblock) bool {
	return s.Clean && s.InSync && other.Number < len(s.Roles) && s.Roles[other.Number] == other.Slot
}

// Covers reports whether the copy's log lists all of the given bad blocks. A copy must not become current before that
// holds for Member.BadBlocks: where the source of its recovery was unreadable, only the log hides its wrong data.
func (s Superblock) Covers(bad []Range) bool {
	var logged []Range
	for _, r := range s.BadBlocks {
		logged = appendRange(logged, r)
	}
	for _, r := range bad {
		if !slices.ContainsFunc(logged, func(l Range) bool { return l.Offset <= r.Offset && r.end() <= l.end() }) {
			return false
		}
	}
	return true
}

// ReadSuperblock reads a copy's superblock from its disk or its leg. The reads suit O_DIRECT, which a member of a
// running array needs: md writes past the page cache.
func ReadSuperblock(r io.ReaderAt, diskSize int64) (Superblock, error) {
	raw, err := readRaw(r, diskSize)
	if err != nil {
		return Superblock{}, err
	}
	s := raw.summary()
	if raw.Features&featureBadBlocks == 0 {
		return s, nil
	}
	s.BadBlocks, err = readLog(r, diskSize)
	return s, err
}

const (
	superblockMagic = device.MDMagic

	featureBitmap         = 1
	featureRecovering     = 2
	featureBadBlocks      = 8
	featureBitmapRecovery = 128
	knownFeatures         = featureBitmap | featureRecovering | featureBadBlocks | featureBitmapRecovery

	roleSpare = 0xffff
	// maxNumbers makes the superblock fill one sector, so that a power cut cannot tear it.
	maxNumbers = 128

	noResync = math.MaxUint64

	copyMark = device.MDCopyMark // follows the disk ID in the device UUID
)

// rawSuperblock is md's superblock of version 1, which is little-endian. Sizes and offsets are in sectors.
type rawSuperblock struct {
	Magic, Version, Features, _ uint32
	ArrayUUID                   [16]byte
	Name                        [32]byte
	Created                     uint64
	Level, _                    uint32
	Size                        uint64
	_, Slots                    uint32
	BitmapOffset                int32 // from the superblock
	_                           [28]byte

	DataOffset, Room, Offset uint64
	Recovered                uint64
	Number, CorrectedReads   uint32
	DeviceUUID               [16]byte
	Flags, LogShift          uint8
	LogSize                  uint16
	LogOffset                int32 // from the superblock

	Updated, Events, ResyncOffset uint64
	Checksum, Numbers             uint32
	_                             [32]byte

	Roles [maxNumbers]uint16
}

const checksumOffset = 216

// checksum adds up the words of an encoded superblock, apart from the checksum itself.
func checksum(block []byte) uint32 {
	var sum uint64
	for at := 0; at < sectorSize; at += 4 {
		if at != checksumOffset {
			sum += uint64(binary.LittleEndian.Uint32(block[at:]))
		}
	}
	return uint32(sum) + uint32(sum>>32)
}

func readRaw(r io.ReaderAt, diskSize int64) (raw rawSuperblock, err error) {
	if Room(diskSize) == 0 {
		return raw, ErrNoMetadata
	}
	block := device.AlignedBuffer(blockSize)
	if _, err := r.ReadAt(block, superblockOffset(diskSize)); err != nil {
		return raw, fmt.Errorf("read the mirror's superblock: %w", err)
	}
	if _, err := binary.Decode(block, binary.LittleEndian, &raw); err != nil {
		return raw, err
	}
	if raw.Magic != superblockMagic || raw.Version != 1 || string(raw.DeviceUUID[8:]) != copyMark {
		return raw, ErrNoMetadata
	}
	if raw.Numbers != maxNumbers || raw.Checksum != checksum(block) {
		return raw, fmt.Errorf("%w: the superblock's checksum is wrong", ErrDamaged)
	}
	err = raw.check(diskSize)
	return raw, err
}

// check refuses whatever neither Format nor the kernel writes.
func (r *rawSuperblock) check(diskSize int64) error {
	placed := *r
	placed.place(diskSize)
	switch {
	case r.Level != 1 || r.Features&^knownFeatures != 0 || r.Features&featureBitmap == 0:
		return fmt.Errorf("%w: it has RAID level %d and the features %#x", ErrDamaged, r.Level, r.Features)
	case placed != *r:
		return fmt.Errorf("%w: its layout is not that of a disk of %d bytes", ErrDamaged, diskSize)
	case r.Size == 0 || r.Size > min(r.Room, maxSize/sectorSize):
		return fmt.Errorf("%w: %d sectors of data do not fit the disk", ErrDamaged, r.Size)
	case r.Number >= maxNumbers:
		return fmt.Errorf("%w: the copy has the number %d", ErrDamaged, r.Number)
	}
	return nil
}

// place sets the fields that follow from the disk's size.
func (r *rawSuperblock) place(diskSize int64) {
	r.DataOffset = 0
	r.Room = uint64(Room(diskSize) / sectorSize)
	r.Offset = uint64(superblockOffset(diskSize) / sectorSize)
	r.BitmapOffset = -bitmapSpace / sectorSize
	r.LogOffset = blockSize / sectorSize
	r.LogSize = blockSize / sectorSize
	r.LogShift = 0
}

func (r *rawSuperblock) size() int64 { return int64(r.Size) * sectorSize }

func (r *rawSuperblock) offset() int64 { return int64(r.Offset) * sectorSize }

func (r *rawSuperblock) summary() Superblock {
	s := Superblock{
		Array:  arrayWithUUID(r.ArrayUUID),
		DiskID: binary.BigEndian.Uint64(r.DeviceUUID[:]),
		Size:   r.size(),
		Events: r.Events,
		Clean:  r.ResyncOffset == noResync,
		Number: int(r.Number),
		Roles:  slices.Repeat([]int{Spare}, maxNumbers),
	}
	used := s.Number + 1
	for number, role := range r.Roles {
		if uint32(role) < min(r.Slots, maxNumbers) {
			s.Roles[number] = int(role)
			used = max(used, number+1)
		}
	}
	s.Roles = s.Roles[:used]
	s.Slot = s.Roles[s.Number]
	switch {
	case s.Slot == Spare:
	case r.Features&featureRecovering != 0:
		s.Recovered = int64(min(r.Recovered, r.Size)) * sectorSize
	default:
		s.InSync = true
		s.Recovered = s.Size
	}
	return s
}
