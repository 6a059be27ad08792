package device

import (
	"encoding/binary"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
)

// MirrorFrontPrefix begins the identity of the device through which a mirrored volume is used. The
// rest is the volume's ID.
const MirrorFrontPrefix = "lunar-mirror-"

// MirrorLegPrefix begins the backend identifier of an nbd device that leads to one copy of a mirrored volume.
const MirrorLegPrefix = "lunar-leg:"

// DRBD keeps its superblock in the last whole 4 KiB of a disk, with a magic number at byte 60.
const (
	mirrorBlock   = 4096
	mirrorMagicAt = 60
)

// Package md keeps its superblock 136 KiB before the end of a disk's last whole 4 KiB. The mark in its device UUID
// tells Lunar's copies from members of other arrays.
const (
	mdFromEnd = 136 << 10
	mdMagic   = 0xa92b4efc
	mdMarkAt  = 176
	mdMark    = "lunar-md"
)

// What Probe reports for one copy of a mirror.
var (
	drbdContent = Content{Type: "drbd", What: "one copy of a DRBD mirror"}
	mdContent   = Content{Type: "mirror", What: "one copy of a mirrored volume"}
)

// IsMirrorLayer reports whether the device is a DRBD device, a mirrored volume's front, a leg, or an array of legs.
// None of them is a disk to offer. It reads only sysfs.
func IsMirrorLayer(path string) bool { return isMirrorLayerAt(sysOf(path)) }

func isMirrorLayerAt(sys string) bool {
	return strings.HasPrefix(filepath.Base(sys), "drbd") ||
		strings.HasPrefix(readAttr(sys, "dm/uuid"), MirrorFrontPrefix) || restsOnLeg(sys)
}

// restsOnLeg reports whether a device is a leg, a partition of one, or stacked on one.
func restsOnLeg(sys string) bool {
	name := filepath.Base(sys)
	if strings.HasPrefix(name, "nbd") {
		disk, _, _ := strings.Cut(name, "p")
		return strings.HasPrefix(readAttr(blockDevices+"/"+disk, "backend"), MirrorLegPrefix)
	}
	if !strings.HasPrefix(name, "md") && !strings.HasPrefix(name, "dm-") {
		return false
	}
	return slices.ContainsFunc(listFolder(sys+"/slaves"), restsOnLeg)
}

// CachesWrites reports whether the kernel sends flushes to the disk at path, or whether that is unknown.
func CachesWrites(path string) bool {
	sys := resolve(sysOf(path))
	if readAttr(sys, "partition") != "" {
		sys = filepath.Dir(sys)
	}
	return readAttr(sys, "queue/write_cache") != "write through\n"
}

// mirrorOffset returns the offset of DRBD's superblock. It is negative if the device is too small.
func mirrorOffset(size int64) int64 { return size&^(mirrorBlock-1) - mirrorBlock }

// hasMirrorMagic reports whether a device ends with the magic of DRBD 8 (clean), 8.4 (unclean) or 9.
func hasMirrorMagic(r io.ReaderAt, size int64) (bool, error) {
	if size < mirrorBlock {
		return false, nil
	}
	block := aligned(mirrorBlock)
	if err := readFull(r, block, mirrorOffset(size)); err != nil {
		return false, err
	}
	magic := binary.BigEndian.Uint32(block[mirrorMagicAt:])
	return magic == 0x8374026b || magic == 0x8374026c || magic == 0x8374026d, nil
}

// mirrorContent returns the kind of mirror whose metadata ends a device that begins with head. A block within
// the device's file system does not count: it may belong to an image, whose guest chooses the content.
func mirrorContent(r io.ReaderAt, head []byte, size int64) (kind Content, isCopy bool, err error) {
	used := fileSystemSize(head)
	if size < mirrorBlock || used > uint64(mirrorOffset(size)) {
		return Content{}, false, nil
	}
	if found, err := hasMirrorMagic(r, size); found || err != nil {
		return drbdContent, found, err
	}
	at := size&^(mirrorBlock-1) - mdFromEnd
	if at < 0 || used > uint64(at) {
		return Content{}, false, nil
	}
	block := aligned(mirrorBlock)
	if err := readFull(r, block, at); err != nil {
		return Content{}, false, err
	}
	marked := string(block[mdMarkAt:][:len(mdMark)]) == mdMark
	return mdContent, marked && binary.LittleEndian.Uint32(block) == mdMagic, nil
}

// fileSystemSize returns the bytes of the XFS or ext file system that begins with head; 0 for any other
// content.
func fileSystemSize(head []byte) uint64 {
	if len(head) < mirrorBlock || FileSystemID(head) == "" {
		return 0
	}
	if string(head[:4]) == "XFSB" {
		const blockSize, blocks = 4, 8
		return uint64(binary.BigEndian.Uint32(head[blockSize:])) * binary.BigEndian.Uint64(head[blocks:])
	}
	const blocksLow, blockShift, incompat, blocksHigh, has64Bit = 0x4, 0x18, 0x60, 0x150, 0x80
	field := func(at int) uint64 { return uint64(binary.LittleEndian.Uint32(head[1024+at:])) }
	blocks := field(blocksLow)
	if field(incompat)&has64Bit != 0 {
		blocks |= field(blocksHigh) << 32
	}
	return blocks << (10 + field(blockShift))
}

// HasMirrorMetadata reports whether the device ends with the metadata of DRBD or of package md. It is then one copy
// of a mirror, and its file system must not be used directly: the mirror would not know of the writes.
func (d *Device) HasMirrorMetadata() (bool, error) {
	size, err := d.Size()
	if err != nil || size < mirrorBlock {
		return false, err
	}
	head := aligned(mirrorBlock)
	if err := readFull(d, head, 0); err != nil {
		return false, fmt.Errorf("probe %s: %w", d.Path, err)
	}
	_, found, err := mirrorContent(d, head, size)
	if err != nil {
		return false, fmt.Errorf("probe %s: %w", d.Path, err)
	}
	return found, nil
}

// WipeMirrorMetadata erases DRBD's superblock, if there is one, even within a file system. The device
// must not be in use.
func (d *Device) WipeMirrorMetadata() error {
	size, err := d.Size()
	if err != nil {
		return err
	}
	found, err := hasMirrorMagic(d, size)
	if found {
		_, err = d.WriteAt(aligned(mirrorBlock), mirrorOffset(size))
	}
	if err != nil {
		return fmt.Errorf("erase DRBD's metadata on %s: %w", d.Path, err)
	}
	return d.Sync()
}
