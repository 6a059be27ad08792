package md

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"slices"

	"lunar/datapath/device"
)

// MaxBadBlocks is the capacity of a bad-block log, in ranges. If it overflows, md fails the member or ends a recovery.
// If the member is the last, md fails all writes from then on.
const MaxBadBlocks = LogSize / 8

// LogSize is the size of a bad-block log. Its entries have a length in their low 10 bits, and the first sector above
// them. One with all bits set ends the log.
const LogSize = blockSize

// maxEntry is the longest range that the kernel puts into one entry.
const maxEntry = 512 * sectorSize

// LogOffset returns the place of a copy's bad-block log, with which its leg ends.
func LogOffset(diskSize int64) int64 { return superblockOffset(diskSize) + blockSize }

// PrepareLog returns the bad-block log of a copy that is not a member of an array. It erases a log that the superblock
// has given up. md writes the superblock and the log at once when it needs a log again, so a crash could revive that.
func PrepareLog(d Disk, diskSize int64) ([]Range, error) {
	raw, err := readRaw(d, diskSize)
	if err != nil {
		return nil, err
	}
	bad, err := readLog(d, diskSize)
	if raw.Features&featureBadBlocks != 0 || err == nil && len(bad) == 0 {
		return bad, err
	}
	return nil, eraseLog(d, diskSize)
}

// ParseLogWrite returns the bad-block log that a write to a leg would leave, if it concerns the log. A superblock that
// gives the log up leaves an empty one.
func ParseLogWrite(diskSize, offset int64, data []byte) (bad []Range, concernsLog bool, err error) {
	if at := LogOffset(diskSize) - offset; at < int64(len(data)) {
		if at < 0 || at+LogSize != int64(len(data)) {
			return nil, false, fmt.Errorf("%d bytes at %d are only a part of the bad-block log", len(data), offset)
		}
		bad, err = parseBadBlockLog(data[at:], Room(diskSize))
		return bad, true, err
	}
	at := superblockOffset(diskSize) - offset
	if at < 0 || at >= int64(len(data)) {
		return nil, false, nil
	}
	var raw rawSuperblock
	_, err = binary.Decode(data[at:], binary.LittleEndian, &raw)
	return nil, raw.Features&featureBadBlocks == 0, err
}

// EncodeLog fills LogSize bytes with a bad-block log. The ranges must be in order, and must fit.
func EncodeLog(log []byte, bad []Range) {
	log = log[:0:LogSize]
	for _, r := range bad {
		for at := r.Offset; at < r.end(); at += maxEntry {
			log = binary.LittleEndian.AppendUint64(log, uint64(at/sectorSize<<10|min(r.end()-at, maxEntry)/sectorSize))
		}
	}
	for len(log) < LogSize {
		log = append(log, 0xff)
	}
}

func eraseLog(w io.WriterAt, diskSize int64) error {
	return writeDurably(w, filledBuffer(LogSize, 0xff), LogOffset(diskSize))
}

func readLog(r io.ReaderAt, diskSize int64) ([]Range, error) {
	log := device.AlignedBuffer(LogSize)
	if _, err := r.ReadAt(log, LogOffset(diskSize)); err != nil {
		return nil, fmt.Errorf("read the bad-block log: %w", err)
	}
	return parseBadBlockLog(log, Room(diskSize))
}

func parseBadBlockLog(log []byte, room int64) (bad []Range, err error) {
	for entry := range slices.Chunk(log, 8) {
		value := binary.LittleEndian.Uint64(entry)
		if value == math.MaxUint64 {
			break
		}
		first, count := int64(value>>10), int64(value&0x3ff)
		if count == 0 || first+count > room/sectorSize {
			return nil, fmt.Errorf("%w: the bad-block log lists %d sectors at %d", ErrDamaged, count, first)
		}
		bad = append(bad, Range{first * sectorSize, count * sectorSize})
	}
	return bad, nil
}
