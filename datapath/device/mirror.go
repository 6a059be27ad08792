package device

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// MirrorFrontPrefix begins the identity of the device through which a mirrored volume is used. The
// rest is the volume's ID.
const MirrorFrontPrefix = "lunar-mirror-"

// MirrorLegPrefix begins the backend identifier of an nbd device that leads to one copy of a mirrored volume.
const MirrorLegPrefix = "lunar-leg:"

// DRBD keeps its superblock in the last whole 4 KiB of a disk, with a magic number at byte 60.
const (
	mirrorBlock = 4096
	drbdMagicAt = 60
)

// The signatures of a copy, which packages md and drbdmeta write.
const (
	// DRBDRetiredByte replaces the first byte of DRBD's magic number while a copy is converted.
	DRBDRetiredByte = 'L'
	// MDFromEnd is the distance from md's superblock to the end of a disk's last whole 4 KiB.
	MDFromEnd = 136 << 10
	// MDMagic begins md's superblock.
	MDMagic = 0xa92b4efc
	// MDCopyMark ends the device UUID in md's superblock, and tells Lunar's copies from members of other arrays.
	MDCopyMark = "lunar-md"

	mdCopyMarkAt = 176
)

// IsMirrorLayer reports whether the device is a DRBD device, a mirrored volume's front, a leg, or an array of legs.
// None of them is a disk to offer. It reads only sysfs.
func IsMirrorLayer(path string) bool { return isMirrorLayerAt(sysOf(path)) }

// IsMirrorFront reports whether the block device with a major and minor number is the front of a mirrored volume.
func IsMirrorFront(number uint64) bool {
	return isMirrorFrontAt(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(number), unix.Minor(number)))
}

func isMirrorFrontAt(sys string) bool {
	return strings.HasPrefix(readAttr(sys, "dm/uuid"), MirrorFrontPrefix)
}

func isMirrorLayerAt(sys string) bool {
	return strings.HasPrefix(filepath.Base(sys), "drbd") || isMirrorFrontAt(sys) || restsOnLeg(sys)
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

// mirrorFormat describes the superblock of one kind of mirror.
type mirrorFormat struct {
	content Content
	fromEnd int64
	matches func(block []byte) bool
}

// mirrorFormats has DRBD first, because its superblock outranks md's until a conversion has ended.
var mirrorFormats = []mirrorFormat{
	{Content{Type: "drbd", What: "one copy of a DRBD mirror"}, mirrorBlock, isDRBDSuperblock},
	{Content{Type: "mirror", What: "one copy of a mirrored volume"}, MDFromEnd, isMDSuperblock},
}

// isDRBDSuperblock accepts the magic numbers of DRBD 8 (clean), 8.4 (unclean) and 9, and their retired forms.
func isDRBDSuperblock(block []byte) bool {
	first, rest := block[drbdMagicAt], binary.BigEndian.Uint32(block[drbdMagicAt:])&0xffffff
	return (first == 0x83 || first == DRBDRetiredByte) && rest >= 0x74026b && rest <= 0x74026d
}

func isMDSuperblock(block []byte) bool {
	return binary.LittleEndian.Uint32(block) == MDMagic && bytes.HasPrefix(block[mdCopyMarkAt:], []byte(MDCopyMark))
}

// isOn reports whether a device has the superblock behind its first used bytes.
func (f mirrorFormat) isOn(r io.ReaderAt, size int64, used uint64) (bool, error) {
	at := size&^(mirrorBlock-1) - f.fromEnd
	if at < 0 || used > uint64(at) {
		return false, nil
	}
	block := aligned(mirrorBlock)
	if err := readFull(r, block, at); err != nil {
		return false, err
	}
	return f.matches(block), nil
}

// mirrorContent returns the kind of mirror whose metadata ends a device that begins with head. A block within
// the device's file system does not count: it may belong to an image, whose guest chooses the content.
func mirrorContent(r io.ReaderAt, head []byte, size int64) (kind Content, isCopy bool, err error) {
	for _, f := range mirrorFormats {
		if found, err := f.isOn(r, size, fileSystemSize(head)); found || err != nil {
			return f.content, found, err
		}
	}
	return Content{}, false, nil
}

// tailReader serves reads of a device's end from memory.
type tailReader struct {
	tail  []byte
	start int64 // of tail on the device
}

func (t tailReader) ReadAt(p []byte, off int64) (int, error) {
	return bytes.NewReader(t.tail).ReadAt(p, off-t.start)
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

// HasMirrorMetadata reports whether the device ends with a superblock of md or DRBD, even a retired one. It is then
// one copy of a mirror, and its file system must not be used directly: the mirror would not know of the writes.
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
