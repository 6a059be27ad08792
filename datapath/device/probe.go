package device

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"unsafe"
)

// Content is a file system, partition table or other data found on a device.
type Content struct {
	Type  string // "xfs", "ext4", "gpt", …; "data" for what has no known signature
	What  string // human-readable
	UUID  string // of an XFS or ext file system
	Label string
}

// String describes the content, with label and UUID if they are known.
func (c Content) String() string {
	s := c.What
	if c.Label != "" {
		s += fmt.Sprintf(" %q", c.Label)
	}
	if c.UUID != "" {
		s += " " + c.UUID
	}
	return s
}

// Sizes of what Probe reads from the device's ends.
const (
	headSize = 2 << 20
	tailSize = 256 << 10
)

// Probe returns the content of the device, file systems first. Only a mirror precedes them, so that one
// of its copies is not taken for its file system. The result is empty if both ends of the device
// are all zeroes.
func (d *Device) Probe() ([]Content, error) {
	size, err := d.Size()
	if err != nil {
		return nil, err
	}
	head, tail := aligned(min(headSize, size)), aligned(min(tailSize, size))
	if err := readFull(d, head, 0); err != nil {
		return nil, fmt.Errorf("probe %s: %w", d.Path, err)
	}
	if err := readFull(d, tail, size-int64(len(tail))); err != nil {
		return nil, fmt.Errorf("probe %s: %w", d.Path, err)
	}
	found := identifyContent(head, tail)
	mirror, mirrored, err := mirrorContent(tailReader{tail, size - int64(len(tail))}, head, size)
	if err != nil {
		return nil, fmt.Errorf("probe %s: %w", d.Path, err)
	}
	if mirrored {
		found = slices.DeleteFunc(found, func(c Content) bool { return c.Type == "data" })
		found = slices.Insert(found, 0, mirror)
	}
	return found, nil
}

// ProbeFirstBlock is Probe for the first 4 KiB, which hold the superblocks of XFS and ext4.
func (d *Device) ProbeFirstBlock() ([]Content, error) {
	head := aligned(4096)
	if err := readFull(d, head, 0); err != nil {
		return nil, fmt.Errorf("probe %s: %w", d.Path, err)
	}
	return identifyContent(head, nil), nil
}

func readFull(r io.ReaderAt, p []byte, off int64) error {
	if _, err := r.ReadAt(p, off); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// AlignedBuffer returns a zeroed buffer on the heap that is aligned for direct I/O.
func AlignedBuffer(n int) []byte { return aligned(int64(n)) }

// aligned returns a zeroed buffer that is aligned for direct I/O.
func aligned(n int64) []byte {
	const unit = 4096
	b := make([]byte, n+unit)
	shift := -uintptr(unsafe.Pointer(unsafe.SliceData(b))) & (unit - 1)
	return b[shift : int64(shift)+n]
}

// signature identifies a kind of content by magic at offset. A negative offset counts from the end.
type signature struct {
	typ, what string
	offset    int
	magic     string
	also      func(head []byte) bool // an additional condition, or nil
}

// signatures lists the known kinds of content. File systems that can become volumes come first.
var signatures = []signature{
	{typ: "xfs", what: "an XFS file system", offset: 0, magic: "XFSB"},
	{typ: "ext4", what: "an ext4 file system", offset: 1080, magic: "\x53\xef", also: isExt4},
	{typ: "ext2", what: "an ext2 or ext3 file system", offset: 1080, magic: "\x53\xef", also: func(h []byte) bool { return !isExt4(h) }},
	{typ: "btrfs", what: "a btrfs file system", offset: 65600, magic: "_BHRfS_M"},
	{typ: "f2fs", what: "an F2FS file system", offset: 1024, magic: "\x10\x20\xf5\xf2"},
	{typ: "gfs2", what: "a GFS2 file system", offset: 65536, magic: "\x01\x16\x19\x70"},
	{typ: "ocfs2", what: "an OCFS2 file system", offset: 8192, magic: "OCFSV2"},
	{typ: "vmfs", what: "a VMware VMFS datastore", offset: 1 << 20, magic: "\x0d\xd0\x01\xc0"},
	{typ: "ntfs", what: "an NTFS file system", offset: 3, magic: "NTFS    "},
	{typ: "refs", what: "a ReFS file system", offset: 3, magic: "ReFS\x00\x00\x00\x00"},
	{typ: "exfat", what: "an exFAT file system", offset: 3, magic: "EXFAT   "},
	{typ: "vfat", what: "a FAT file system", offset: 82, magic: "FAT32   "},
	{typ: "vfat", what: "a FAT file system", offset: 54, magic: "FAT1"},
	{typ: "iso9660", what: "an ISO 9660 file system", offset: 32769, magic: "CD001"},
	{typ: "squashfs", what: "a squashfs file system", offset: 0, magic: "hsqs"},
	{typ: "erofs", what: "an EROFS file system", offset: 1024, magic: "\xe2\xe1\xf5\xe0"},
	{typ: "luks", what: "a LUKS encrypted volume", offset: 0, magic: "LUKS\xba\xbe"},
	{typ: "lvm2", what: "an LVM physical volume", offset: 0, magic: "LABELONE"},
	{typ: "lvm2", what: "an LVM physical volume", offset: 512, magic: "LABELONE"},
	{typ: "lvm2", what: "an LVM physical volume", offset: 1024, magic: "LABELONE"},
	{typ: "lvm2", what: "an LVM physical volume", offset: 1536, magic: "LABELONE"},
	{typ: "raid", what: "a member of a Linux RAID", offset: 0, magic: "\xfc\x4e\x2b\xa9"},
	{typ: "raid", what: "a member of a Linux RAID", offset: 4096, magic: "\xfc\x4e\x2b\xa9"},
	{typ: "raid", what: "a member of a Linux RAID", offset: -8192, magic: "\xfc\x4e\x2b\xa9"},
	{typ: "raid", what: "a member of a Linux RAID", offset: -65536, magic: "\xfc\x4e\x2b\xa9"},
	{typ: "swap", what: "swap space", offset: 4086, magic: "SWAPSPACE2"},
	{typ: "swap", what: "swap space", offset: 65526, magic: "SWAPSPACE2"},
	{typ: "bcache", what: "a bcache device", offset: 4120, magic: "\xc6\x85\x73\xf6\x4e\x1a\x45\xca"},
	{typ: "zfs", what: "a member of a ZFS pool", offset: 128 << 10, magic: "\x0c\xb1\xba\x00\x00\x00\x00\x00"},
	{typ: "ceph", what: "a Ceph BlueStore device", offset: 0, magic: "bluestore block device"},
	{typ: "gpt", what: "a GPT partition table", offset: 512, magic: "EFI PART"},
	{typ: "gpt", what: "a GPT partition table", offset: 4096, magic: "EFI PART"},
	{typ: "gpt", what: "a GPT partition table (its backup)", offset: -512, magic: "EFI PART"},
	{typ: "gpt", what: "a GPT partition table (its backup)", offset: -4096, magic: "EFI PART"},
	{typ: "mbr", what: "an MBR partition table or boot sector", offset: 510, magic: "\x55\xaa"},
}

// matches looks for the signature in the device's ends.
func (s signature) matches(head, tail []byte) bool {
	part, at := head, s.offset
	if at < 0 {
		part, at = tail, len(tail)+at
	}
	if at < 0 || at > len(part) || !bytes.HasPrefix(part[at:], []byte(s.magic)) {
		return false
	}
	return s.also == nil || s.also(head)
}

// isExt4 distinguishes ext4 from ext2 and ext3 by its features: extents, 64bit, flex_bg, metadata
// checksums.
func isExt4(head []byte) bool {
	const incompat, roCompat = 1024 + 0x60, 1024 + 0x64
	if len(head) < roCompat+4 {
		return false
	}
	return binary.LittleEndian.Uint32(head[incompat:])&(0x40|0x80|0x200) != 0 ||
		binary.LittleEndian.Uint32(head[roCompat:])&0x400 != 0
}

// identifyContent finds every signature, each type once.
func identifyContent(head, tail []byte) (found []Content) {
	seen := map[string]bool{}
	for _, s := range signatures {
		if !seen[s.typ] && s.matches(head, tail) {
			seen[s.typ] = true
			found = append(found, describeContent(s, head))
		}
	}
	if len(found) == 0 && (!allZero(head) || !allZero(tail)) {
		found = append(found, Content{Type: "data", What: "data of an unknown kind"})
	}
	return found
}

// labelOffsets locates the UUID and label in each file system's superblock.
var labelOffsets = map[string]struct{ uuid, label, labelLen int }{
	"xfs":  {32, 108, 12},
	"ext4": {1024 + 0x68, 1024 + 0x78, 16},
	"ext2": {1024 + 0x68, 1024 + 0x78, 16},
}

func describeContent(s signature, head []byte) Content {
	c := Content{Type: s.typ, What: s.what}
	at, ok := labelOffsets[s.typ]
	if !ok || len(head) < at.uuid+16 || len(head) < at.label+at.labelLen {
		return c
	}
	u := head[at.uuid : at.uuid+16]
	c.UUID = fmt.Sprintf("%x-%x-%x-%x-%x", u[:4], u[4:6], u[6:8], u[8:10], u[10:])
	label, _, _ := bytes.Cut(head[at.label:at.label+at.labelLen], []byte{0})
	c.Label = string(bytes.ToValidUTF8(label, []byte("?")))
	return c
}

func allZero(p []byte) bool {
	for len(p) >= 8 {
		if binary.NativeEndian.Uint64(p) != 0 {
			return false
		}
		p = p[8:]
	}
	for _, b := range p {
		if b != 0 {
			return false
		}
	}
	return true
}
