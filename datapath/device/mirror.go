package device

import "fmt"

// MirrorFrontPrefix begins the identity of the device through which a mirrored volume is used. The
// rest is the volume's ID.
const MirrorFrontPrefix = "lunar-mirror-"

// DRBD keeps its superblock in the last whole 4 KiB of a disk, with a magic number at byte 60.
const (
	mirrorBlock   = 4096
	mirrorMagicAt = 60
)

// isMirrorSuperblock reports whether block has the magic of DRBD 8 (clean), 8.4 (unclean) or 9.
func isMirrorSuperblock(block []byte) bool {
	if len(block) < mirrorBlock {
		return false
	}
	magic := string(block[mirrorMagicAt:][:4])
	return magic == "\x83\x74\x02\x6b" || magic == "\x83\x74\x02\x6c" || magic == "\x83\x74\x02\x6d"
}

// mirrorOffset returns the offset of DRBD's superblock. It is negative if the device is too small.
func mirrorOffset(size int64) int64 { return size&^(mirrorBlock-1) - mirrorBlock }

// HasMirrorMetadata reports whether the device ends with DRBD's metadata. It is then one copy of a
// mirror, and its file system must not be used directly: DRBD would not know of the writes.
func (d *Device) HasMirrorMetadata() (bool, error) {
	size, err := d.Size()
	if err != nil || size < mirrorBlock {
		return false, err
	}
	block := aligned(mirrorBlock)
	if err := readFull(d, block, mirrorOffset(size)); err != nil {
		return false, fmt.Errorf("probe %s: %w", d.Path, err)
	}
	return isMirrorSuperblock(block), nil
}

// WipeMirrorMetadata erases DRBD's superblock, if there is one. The device must not be in use.
func (d *Device) WipeMirrorMetadata() error {
	if found, err := d.HasMirrorMetadata(); !found {
		return err
	}
	size, err := d.Size()
	if err != nil {
		return err
	}
	if _, err := d.WriteAt(aligned(mirrorBlock), mirrorOffset(size)); err != nil {
		return fmt.Errorf("erase DRBD's metadata on %s: %w", d.Path, err)
	}
	return d.Sync()
}
