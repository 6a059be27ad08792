package drbd

import (
	"encoding/binary"
	"errors"
	"fmt"

	"lunar/datapath/device"
	meta "lunar/datapath/drbdmeta"
)

// Offsets of the superblock's fields for the size of the metadata, and for the bitmap's position relative to the
// superblock. Both are in sectors.
const (
	metadataSizeField = 64
	bitmapOffsetField = 76
)

// MoveMetadata moves the metadata of a detached disk, which had oldSize bytes, to the disk's present end. DRBD looks
// nowhere else, and follows a growing disk only while the disk is attached.
//
// An interruption leaves the metadata complete in one of the two places. Only if those overlap can it be lost.
func MoveMetadata(dev *device.Device, oldSize int64) (err error) {
	size, err := dev.Size()
	if err != nil {
		return err
	}
	oldSuper, newSuper := meta.SuperblockOffset(oldSize), meta.SuperblockOffset(size)
	oldStart := meta.BitmapOffset(oldSize)
	newStart := meta.BitmapOffset(size)
	if oldStart <= 0 || newSuper <= oldSuper || newStart < oldStart {
		return fmt.Errorf("%s has not grown from %d bytes", dev.Path, oldSize)
	}
	old := device.AlignedBuffer(int(oldSuper + metadataBlock - oldStart))
	if _, err := dev.ReadAt(old, oldStart); err != nil {
		return fmt.Errorf("read DRBD's metadata: %w", err)
	}
	moved, ok := relocate(old, int(newSuper+metadataBlock-newStart))
	if !ok {
		return fmt.Errorf("%s has no mirror metadata at its former end", dev.Path)
	}
	defer func() { err = errors.Join(err, dev.StopWriting()) }()
	type write struct {
		data []byte
		at   int64
	}
	body := len(moved) - metadataBlock
	eraseOld := write{device.AlignedBuffer(metadataBlock), oldSuper}
	writes := []write{{moved[:body], newStart}, {moved[body:], newSuper}, eraseOld}
	if newStart <= oldSuper { // the old superblock must not outlast its bitmap
		writes = []write{eraseOld, writes[0], writes[1]}
	}
	for _, w := range writes {
		if _, err := dev.WriteAt(w.data, w.at); err != nil {
			return fmt.Errorf("move DRBD's metadata: %w", err)
		}
		if err := dev.Sync(); err != nil {
			return fmt.Errorf("move DRBD's metadata: %w", err)
		}
	}
	return nil
}

// relocate returns the metadata old with a bitmap that is extended to a total of size bytes. It reports false if old is
// not metadata of that length.
func relocate(old []byte, size int) (moved []byte, ok bool) {
	super := old[len(old)-metadataBlock:]
	if _, ok := parseSuperblock(super); !ok || int(binary.BigEndian.Uint32(super[metadataSizeField:]))*sectorSize != len(old) {
		return nil, false
	}
	const tail = meta.LogSize + metadataBlock
	moved = device.AlignedBuffer(size)
	copy(moved, old[:len(old)-tail])
	copy(moved[size-tail:], old[len(old)-tail:])
	super = moved[size-metadataBlock:]
	binary.BigEndian.PutUint32(super[metadataSizeField:], uint32(size/sectorSize))
	binary.BigEndian.PutUint32(super[bitmapOffsetField:], uint32((metadataBlock-size)/sectorSize))
	return moved, true
}
