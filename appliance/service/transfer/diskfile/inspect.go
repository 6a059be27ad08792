package diskfile

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
)

// Source is a file that can be imported.
type Source struct {
	Path   string // absolute
	Format Format
	Device bool // a block device
	// Warning, if set, says what the image will lack. It is worded to follow the file's name.
	Warning string
}

const sector = 512

// fileProbe holds the parts of a file that identify its format.
type fileProbe struct {
	head []byte // the first headSize bytes, or less
	tail []byte // the last sector, or less
	size int64
	file io.ReaderAt
}

const headSize = 64 << 10

// Inspect identifies the file at path. It refuses files that are not images, are incomplete, or
// refer to other files. as is the format that the user gave, or "" to detect it.
func Inspect(path string, as Format) (Source, error) {
	s := Source{Path: path}
	var err error
	if s.Path, err = filepath.Abs(path); err != nil {
		return s, err
	}
	f, err := os.OpenFile(s.Path, os.O_RDONLY|unix.O_NONBLOCK, 0) // do not block on a named pipe
	if err != nil {
		return s, readError(path, err)
	}
	defer func() { _ = f.Close() }()
	c, mode, err := probeFile(s.Path, f)
	if err != nil {
		return s, err
	}
	s.Device = mode&fs.ModeDevice != 0
	found, err := c.detectFormat(s.Path)
	if as != Raw && err != nil {
		return s, err
	}
	switch {
	case as == Raw:
		s.Format = Raw
		return s, nil
	case as != "" && as != found:
		return s, api.Errorf(api.Invalid, "%s is not in the format %s: its content is %s", path, as, found.description()).
			WithHint("leave --format away, so that the content tells the format")
	case found != "":
		s.Format, s.Warning = found, c.internalSnapshots()
		return s, nil
	}
	s.Format, s.Warning = Raw, c.shorterThanPartitions()
	if err := c.checkFragment(path); err != nil {
		return s, err
	}
	if s.Device || c.looksRaw() {
		return s, nil
	}
	return s, c.checkUnrecognized(path)
}

// description names a format for messages. The empty Format means that no signature matched.
func (f Format) description() string {
	if f == "" {
		return "of no format that is known"
	}
	return string(f)
}

// probeFile reads a file's size, head and tail.
func probeFile(path string, f *os.File) (c fileProbe, mode fs.FileMode, err error) {
	c.file = f
	info, err := f.Stat()
	if err != nil {
		return c, 0, readError(path, err)
	}
	if mode = info.Mode(); !mode.IsRegular() && mode.Type() != fs.ModeDevice {
		return c, mode, api.Errorf(api.Invalid, "%s is neither a file nor a disk", path).
			WithHint("for an image that comes through a pipe give - as the file, and --size")
	}
	if c.size, err = f.Seek(0, io.SeekEnd); err != nil {
		return c, mode, readError(path, err)
	}
	if c.size == 0 {
		return c, mode, api.Errorf(api.Invalid, "%s is empty: it is no image", path)
	}
	if c.head, err = readRange(f, 0, min(headSize, c.size)); err == nil {
		c.tail, err = readRange(f, max(0, c.size-sector), min(sector, c.size))
	}
	if err != nil {
		return c, mode, readError(path, err)
	}
	return c, mode, nil
}

func readRange(f *os.File, off, n int64) ([]byte, error) {
	p := make([]byte, n)
	_, err := f.ReadAt(p, off)
	return p, err
}

func readError(path string, err error) error {
	var e *fs.PathError
	if errors.As(err, &e) {
		err = e.Err
	}
	code := api.Failed
	if errors.Is(err, fs.ErrNotExist) {
		code = api.NotFound
	}
	return api.Errorf(code, "%s cannot be read: %v", path, err)
}

// formatSignatures identify the importable formats, each with a check of its header.
var formatSignatures = []struct {
	at     int
	text   string
	format Format
	check  func(c *fileProbe, path string) error
}{
	{0, "QFI\xfb", QCOW2, (*fileProbe).checkQCOW2},
	{0, "conectix", VHD, (*fileProbe).checkVHD},
	{0, "vhdxfile", VHDX, (*fileProbe).checkVHDX},
	{0, "KDMV", VMDK, (*fileProbe).checkVMDK},
}

const mergeVMDKHint = "make it one file first: qemu-img convert -O qcow2 DISK.vmdk NEW.qcow2, with the small text file that goes with it"

// unsupportedSignatures identify files that cannot be imported, each with advice.
var unsupportedSignatures = []struct {
	at         int
	text, what string
	hint       string
}{
	{0, "# Disk DescriptorFile", "the description of a VMDK, whose data lie in other files",
		"make it one file first: qemu-img convert -O qcow2 FILE NEW.qcow2; its -flat.vmdk alone lacks what snapshots hold"},
	{0, "COWD", "a part of a VMDK of VMware ESX: another file describes the disk, and which part lies where", mergeVMDKHint},
	{0, "\xef\xbb\xbf# Disk DescriptorFile", "the description of a VMDK, with an editor's byte order mark",
		"save it without the mark, then: qemu-img convert -O qcow2 FILE NEW.qcow2"},
	{0, "\xbe\xba\xfe\xca\x00\x00\x00\x00", "a snapshot of a VMDK of VMware ESXi (SEsparse): the rest lies in its parent", mergeVMDKHint},
	{0, "WithoutFreeSpace", "a Parallels image", "convert it first: qemu-img convert -O qcow2 FILE NEW.qcow2"},
	{0, "WithouFreSpacExt", "a Parallels image", "convert it first: qemu-img convert -O qcow2 FILE NEW.qcow2"},
	{0, "VMA\x00", "a backup of Proxmox VE", "unpack it there first: vma extract FILE FOLDER"},
	{0, "partclone-image", "a backup of Clonezilla", "restore it to a raw file with partclone first"},
	{0, "7z\xbc\xaf\x27\x1c", "a 7-Zip archive", "unpack it first: 7z x FILE"},
	{0, "Rar!\x1a\x07", "a RAR archive", "unpack it first: unrar x FILE"},
	{0, "\x04\x22\x4d\x18", "compressed (lz4)", "unpack it first: unlz4 FILE"},
	{0, "\x89LZO\x00", "compressed (lzop)", "unpack it first: lzop -d FILE"},
	{0, "QED\x00", "a QED image", "convert it first: qemu-img convert -O qcow2 FILE NEW.qcow2"},
	{0x40, "\x7f\x10\xda\xbe", "a VirtualBox VDI", "convert it first: qemu-img convert -O qcow2 FILE NEW.qcow2"},
	{0, "LUKS\xba\xbe", "encrypted (LUKS)", "--format raw imports it as it is"},
	{0, "\x1f\x8b", "compressed (gzip)", "unpack it first: gunzip FILE"},
	{0, "\xfd7zXZ\x00", "compressed (xz)", "unpack it first: unxz FILE"},
	{0, "\x28\xb5\x2f\xfd", "compressed (zstd)", "unpack it first: unzstd FILE"},
	{0, "BZh", "compressed (bzip2)", "unpack it first: bunzip2 FILE"},
	{0, "PK\x03\x04", "a ZIP archive", "unpack it first: unzip FILE"},
	{257, "ustar", "an archive (tar, OVA)", "unpack it first: tar xf FILE"},
}

func (c *fileProbe) has(at int, text string) bool {
	return len(c.head) >= at+len(text) && string(c.head[at:at+len(text)]) == text
}

// detectFormat returns the format whose signature the file has, or "", and checks its header.
func (c *fileProbe) detectFormat(path string) (Format, error) {
	for _, s := range unsupportedSignatures {
		if c.has(s.at, s.text) {
			return "", api.Errorf(api.Invalid, "%s cannot be imported: it is %s", path, s.what).WithHint("%s", s.hint)
		}
	}
	for _, m := range formatSignatures {
		if !c.has(m.at, m.text) {
			continue
		}
		return m.format, m.check(c, path)
	}
	if c.isFixedVHD() {
		return VHD, nil
	}
	return "", nil
}

// The qcow2 header (QEMU, docs/interop/qcow2.txt).
const (
	qcow2HeaderSize   = 72
	qcow2ExternalData = 1 << 2 // incompatible feature: guest clusters lie in an external file
)

func (c *fileProbe) checkQCOW2(path string) error {
	if len(c.head) < qcow2HeaderSize+8 {
		return damagedError(path, QCOW2, "its header is cut off")
	}
	be := binary.BigEndian
	version, features := be.Uint32(c.head[4:]), uint64(0)
	if version >= 3 {
		features = be.Uint64(c.head[72:])
	}
	switch {
	case version < 2 || version > 3:
		return api.Errorf(api.Invalid, "%s is a qcow image of version %d", path, version).
			WithHint("convert it first: qemu-img convert -O qcow2 FILE NEW.qcow2")
	case be.Uint64(c.head[8:]) != 0:
		return externalFileError(path, "has a backing file: what it does not hold lies there")
	case features&qcow2ExternalData != 0:
		return externalFileError(path, "keeps its data in another file")
	case be.Uint32(c.head[32:]) != 0:
		return api.Errorf(api.Invalid, "%s is encrypted", path).
			WithHint("decrypt it first: qemu-img convert with --object secret, into a new file")
	}
	return nil
}

func externalFileError(path, how string) error {
	return api.Errorf(api.Refused, "%s %s", path, how).
		WithHint("where you trust both files make one of them first: qemu-img convert -O qcow2 FILE NEW.qcow2")
}

// differencingError refuses a Hyper-V disk that has a parent. The hint does not suggest qemu-img,
// which silently reads zeroes in place of the parent's data.
func differencingError(path string) error {
	return api.Errorf(api.Refused, "%s is a differencing disk, as a checkpoint of Hyper-V makes one: what it does not hold lies in its parent", path).
		WithHint("merge both where they are from, into a new file: Convert-VHD -Path FILE -DestinationPath NEW.vhdx -VHDType Dynamic (PowerShell)")
}

func damagedError(path string, f Format, reason string) error {
	return api.Errorf(api.Failed, "%s is a damaged %s: %s", path, f, reason).
		WithHint("copy it again from where it came from; nothing was imported")
}

// The VHD footer (Virtual Hard Disk Image Format Specification 1.0, "Hard Disk Footer Format").
const (
	vhdCurrentSize  = 48
	vhdDiskType     = 60
	vhdChecksum     = 64
	vhdFixed        = 2
	vhdDynamic      = 3
	vhdDifferencing = 4
)

var vhdCookie = []byte("conectix")

func (c *fileProbe) isFixedVHD() bool {
	return isVHDFooter(c.tail) && binary.BigEndian.Uint32(c.tail[vhdDiskType:]) == vhdFixed &&
		binary.BigEndian.Uint64(c.tail[vhdCurrentSize:]) == uint64(c.size-sector)
}

// isVHDFooter reports whether p has the cookie and the checksum of a VHD footer.
func isVHDFooter(p []byte) bool {
	if len(p) != sector || !bytes.HasPrefix(p, vhdCookie) {
		return false
	}
	var sum uint32
	for i, b := range p {
		if i < vhdChecksum || i >= vhdChecksum+4 {
			sum += uint32(b)
		}
	}
	return binary.BigEndian.Uint32(p[vhdChecksum:]) == ^sum
}

// checkVHD checks a VHD that begins with a copy of its footer, as all except fixed ones do.
// qemu-img notices neither a missing final footer, which means truncation, nor a differencing disk.
func (c *fileProbe) checkVHD(path string) error {
	if !isVHDFooter(c.tail) {
		return damagedError(path, VHD, "its footer is missing at the end")
	}
	switch kind := binary.BigEndian.Uint32(c.tail[vhdDiskType:]); kind {
	case vhdDynamic:
		return nil
	case vhdDifferencing:
		return differencingError(path)
	default:
		return damagedError(path, VHD, fmt.Sprintf("it has the type %d", kind))
	}
}

// The VMDK's sparse header (Virtual Disk Format 5.0, "Hosted Sparse Extent Header"); qemu-img reads
// the description from the second sector on.
const (
	vmdkCapacity        = 12
	vmdkDescription     = 0x200
	vmdkDescriptionSize = 20 * 512
)

// checkVMDK refuses a VMDK whose descriptor could name other files.
func (c *fileProbe) checkVMDK(path string) error {
	if len(c.head) < vmdkDescription+sector {
		return damagedError(path, VMDK, "its header is cut off")
	}
	if binary.LittleEndian.Uint64(c.head[vmdkCapacity:]) == 0 {
		return externalFileError(path, "keeps its data in other files")
	}
	descriptor := bytes.ToLower(c.head[vmdkDescription:min(len(c.head), vmdkDescription+vmdkDescriptionSize)])
	if bytes.Contains(descriptor, []byte("parentfilenamehint")) {
		return externalFileError(path, "is a snapshot: what it does not hold lies in its parent")
	}
	if !c.hasVMDKDescription() {
		return splitVMDKError(path)
	}
	return nil
}

// rawSignatures identify raw disks: a boot sector, a GPT, or a file system.
var rawSignatures = []struct {
	at   int
	text string
}{{510, "\x55\xaa"}, {512, "EFI PART"}, {0, "XFSB"}, {1080, "\x53\xef"}, {0x8001, "CD001"}, {0x10040, "_BHRfS_M"}}

// looksRaw reports whether the file has whole sectors and one of the rawSignatures.
func (c *fileProbe) looksRaw() bool {
	if c.size%sector != 0 {
		return false
	}
	for _, m := range rawSignatures {
		if c.has(m.at, m.text) {
			return true
		}
	}
	return false
}

// checkUnrecognized refuses a file without a known signature, unless its extension says raw.
func (c *fileProbe) checkUnrecognized(path string) error {
	said := ByName(path)
	switch {
	case said == Raw && c.size%sector == 0:
		return nil
	case said != "" && said != Raw:
		return api.Errorf(api.Invalid, "%s is no image: its name says %s, its content does not", path, said).
			WithHint("copy it again; --format raw imports what it holds, as a disk's content")
	}
	return api.Errorf(api.Invalid, "%s is no image: it begins neither as a qcow2, VHD, VHDX or VMDK does, nor as a disk", path).
		WithHint("--format raw imports what it holds, as a disk's content, filled up to whole sectors of %d bytes", sector)
}
