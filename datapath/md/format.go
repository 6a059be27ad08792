package md

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"lunar/datapath/device"
)

// Copy describes a copy to Format.
type Copy struct {
	VolumeID string
	// DiskID tells the copy from the others, and from an earlier copy on the same disk. It becomes the first half of
	// md's device UUID, big-endian.
	DiskID   uint64
	DiskSize int64
	Size     int64 // of the array: whole MiB, and at most Room(DiskSize)
	// Slot is Spare for a copy that is to be filled from another. Otherwise it is 0 or 1, and the copy is in sync. If
	// two copies are formatted with slots, md takes their data to be equal, and SameStop holds.
	Slot int
	// Changed has the ranges in which this copy is ahead of one that is formatted with the other slot. SameStop then
	// does not hold, and that copy can be added ByBitmap.
	Changed []Range
}

// minSlots is the number of slots in a new array.
const minSlots = 2

// Format writes new metadata to a disk or leg that is not a member of an array. It touches nothing below
// Room(c.DiskSize), nor DRBD's bitmap and superblock. An interruption leaves the old metadata, none, or the new.
//
// All functions that write metadata call w's method Sync between their steps. A writer without one must make each
// write durable. The writes suit O_DIRECT.
func Format(w io.WriterAt, c Copy) error {
	if err := checkSize(c.Size, min(Room(c.DiskSize), maxSize)); err != nil {
		return err
	}
	if c.Slot < Spare || c.Slot >= minSlots {
		return fmt.Errorf("a new copy cannot have slot %d", c.Slot)
	}
	// The time of creation stays 0, because mdadm wants it equal on copies that different nodes have formatted.
	raw := rawSuperblock{
		Magic: superblockMagic, Version: 1, Features: featureBitmap, Level: 1,
		ArrayUUID: arrayUUID(c.VolumeID), Size: uint64(c.Size / sectorSize), Slots: minSlots,
		ResyncOffset: noResync, Numbers: maxNumbers,
	}
	copy(raw.Name[:], "lunar:"+c.VolumeID)
	binary.BigEndian.PutUint64(raw.DeviceUUID[:], c.DiskID)
	copy(raw.DeviceUUID[8:], copyMark)
	raw.place(c.DiskSize)
	raw.makeSpare()
	// After a restore, only the numbers in a copy's roles tell which other copies it has run with. So a new copy avoids
	// the number of an absent one.
	raw.Number = uint32(minSlots + c.DiskID%(maxNumbers-minSlots))
	if c.Slot != Spare {
		raw.Events = 1
		raw.Number = uint32(c.Slot)
		raw.Roles[0], raw.Roles[1] = 0, 1
	}
	cleared := raw.Events
	if len(c.Changed) > 0 { // the kernel keeps the bits for an absent copy only if they date from an earlier event
		raw.Events++
	}
	if err := Erase(w, c.DiskSize); err != nil {
		return err
	}
	if err := raw.writeBitmap(w, 0, cleared, c.Changed...); err != nil {
		return err
	}
	if err := eraseLog(w, c.DiskSize); err != nil {
		return err
	}
	return raw.write(w)
}

func checkSize(size, room int64) error {
	if size <= 0 || size%sizeUnit != 0 || size > room {
		return fmt.Errorf("a mirror cannot have %d bytes: it needs whole MiB, and there is room for %d", size, room)
	}
	return nil
}

// Erase overwrites the place of the superblock, so that the disk is no longer a copy.
func Erase(w io.WriterAt, diskSize int64) error {
	if Room(diskSize) == 0 {
		return fmt.Errorf("a disk of %d bytes is too small for a mirror", diskSize)
	}
	return writeDurably(w, device.AlignedBuffer(blockSize), superblockOffset(diskSize))
}

// Disk is a copy's disk.
type Disk interface {
	io.ReaderAt
	io.WriterAt
}

// ErrNotGrown means that a disk has grown too little for CopyMetadata. It keeps its old size.
var ErrNotGrown = errors.New("the disk has not grown enough to move the mirror's metadata")

// CopyMetadata repeats the metadata at the end of a disk that has grown. The copy must not be a member of an array
// meanwhile, because the kernel cannot move a superblock that has a bitmap. The copy keeps its state, so it can be
// assembled or added by the bitmap afterwards.
//
// The old metadata stays valid, so the call can be repeated after an interruption. Record newSize, then Erase at
// oldSize, and only then use the copy. Otherwise a restored database could find the old metadata amid the data.
func CopyMetadata(d Disk, oldSize, newSize int64) error {
	raw, err := readRaw(d, oldSize)
	if err != nil {
		return err
	}
	if metadataOffset(newSize) < LegSize(oldSize) {
		return ErrNotGrown
	}
	metadata := device.AlignedBuffer(metadataSize)
	if _, err := d.ReadAt(metadata, metadataOffset(oldSize)); err != nil {
		return fmt.Errorf("read the mirror's metadata: %w", err)
	}
	clear(metadata[bitmapSpace:][:blockSize])
	if err := Erase(d, newSize); err != nil {
		return err
	}
	if err := writeDurably(d, metadata, metadataOffset(newSize)); err != nil {
		return err
	}
	raw.place(newSize)
	return raw.write(d)
}

// makeSpare forgets the copy's history, so that the kernel recovers all of it.
func (r *rawSuperblock) makeSpare() {
	r.Features = featureBitmap
	r.Events = 0
	r.Recovered = 0
	for number := range r.Roles {
		r.Roles[number] = roleSpare
	}
}

// writeForRecovery prepares the metadata of a copy that is about to join a running array under the given number.
func (r *rawSuperblock) writeForRecovery(w io.WriterAt, number uint32, how Recovery) error {
	if how == InFull {
		r.makeSpare()
	}
	// The kernel rewrites the superblock only some time after the copy has joined. Until then a stale copy would still
	// claim to be in sync, and could be made current.
	if r.summary().InSync {
		r.Features |= featureRecovering | featureBitmapRecovery
		r.Recovered = 0
	}
	r.Roles[number] = r.Roles[r.Number]
	r.Number = number
	if err := r.write(w); err != nil {
		return err
	}
	// The kernel may finish a short recovery before it has rewritten the copy's bitmap. After a crash at that moment,
	// the old bits would not cover what a third copy lacks.
	return r.writeBitmap(w, 0xff, r.Events)
}

func (r *rawSuperblock) write(w io.WriterAt) error {
	block := device.AlignedBuffer(blockSize)
	if _, err := binary.Encode(block, binary.LittleEndian, r); err != nil {
		return err
	}
	binary.LittleEndian.PutUint32(block[checksumOffset:], checksum(block))
	return writeDurably(w, block, r.offset())
}

func filledBuffer(size int, fill byte) []byte {
	p := device.AlignedBuffer(size)
	for i := range p {
		p[i] = fill
	}
	return p
}

func writeDurably(w io.WriterAt, p []byte, offset int64) error {
	_, err := w.WriteAt(p, offset)
	if cached, hasSync := w.(interface{ Sync() error }); err == nil && hasSync {
		err = cached.Sync()
	}
	if err != nil {
		return fmt.Errorf("write the mirror's metadata: %w", err)
	}
	return nil
}
