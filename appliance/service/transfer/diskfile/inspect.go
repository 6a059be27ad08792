package diskfile

import (
	"errors"
	"fmt"
	"io/fs"
	"strings"

	"lunar/appliance/api"
)

// sourceDisk is a disk that can be imported.
type sourceDisk struct {
	content    *fileContent
	format     Format // of the file
	decoded    bool   // content is the raw disk that the file holds
	sectorSize int    // bytes; 0 if the file does not say
	number     int    // among the disks of an OVF, from 1
	capacity   int64  // bytes that its OVF gives; 0 if unknown
	read       bool   // its data has been counted, or its copy has begun
	warnings   []string
}

// warn notes what the image will lack, in words that follow the file's name.
func (s *sourceDisk) warn(format string, args ...any) {
	s.warnings = append(s.warnings, s.content.name+" "+fmt.Sprintf(format, args...))
}

// formatSignature identifies a format that can be imported.
type formatSignature struct {
	at     int
	text   string
	format Format
	// checkHeader, if set, refuses what the first bytes show to be of no use.
	checkHeader func(name string, h fileHead) error
	// inspect refuses a file that is incomplete, or refers to other files.
	inspect func(s *sourceDisk, h fileHead) error
}

var formatSignatures = []formatSignature{
	{0, "QFI\xfb", QCOW2, checkQCOW2Header, inspectQCOW2},
	{0, "conectix", VHD, nil, inspectVHD},
	{0, "vhdxfile", VHDX, nil, inspectVHDX},
	{0, "KDMV", VMDK, checkVMDKHeader, inspectVMDK},
	{0x40, "\x7f\x10\xda\xbe", VDI, nil, inspectVDI},
}

// Advice that several refusals give.
const (
	copyAgainHint   = "copy it again from its source; nothing was imported"
	importAloneHint = "if you trust that file, import it directly"
	convertHint     = "convert it first: qemu-img convert -O qcow2 FILE NEW.qcow2"
	rbdHint         = "export a raw file instead: rbd export POOL/IMAGE FILE.raw"
	mergeVMDKHint   = "convert it to a single file first: qemu-img convert -O qcow2 DISK.vmdk NEW.qcow2, using " +
		"its descriptor (the small text file)"
)

// unsupportedSignatures identify files that cannot be imported, each with advice.
var unsupportedSignatures = []struct {
	at         int
	text, what string
	hint       string
}{
	{0, "COWD", "a part of a VMware ESX VMDK: a separate descriptor file lists the disk's parts", mergeVMDKHint},
	{0, "\xbe\xba\xfe\xca\x00\x00\x00\x00",
		"a snapshot of a VMware ESXi VMDK (SEsparse): the remaining data is in its parent", mergeVMDKHint},
	{0, "WithoutFreeSpace", "a Parallels image", convertHint},
	{0, "WithouFreSpacExt", "a Parallels image", convertHint},
	{0, "VMA\x00", "a Proxmox VE backup", "unpack it there first: vma extract FILE FOLDER"},
	{0, "ova.xml\x00", xva.what, xva.hint},
	{0, "MSWIM\x00\x00\x00", "a Windows file archive (WIM)", "apply it to a VHDX with DISM, and import the VHDX"},
	{0, "EVF\x09\x0d\x0a\xff\x00", "a forensic image (EWF)", "convert it to a raw file with ewfexport first"},
	{0, "rbd diff v", "a Ceph RBD diff", rbdHint},
	{0, "rbd image v2\n", "a Ceph RBD export in format 2", rbdHint},
	{8, "\xac\xcb\xba\xf5\x02\x00\x00\x00", "a zfs send stream", "run zfs receive, and import the zvol's device"},
	{0, "btrfs-stream\x00", "a btrfs send stream", "run btrfs receive, and import the disk's file"},
	{0, "partclone-image", "a Clonezilla backup", "restore it to a raw file with partclone first"},
	{0, "7z\xbc\xaf\x27\x1c", "a 7-Zip archive", "unpack it first: 7z x FILE"},
	{0, "Rar!\x1a\x07", "a RAR archive", "unpack it first: unrar x FILE"},
	{0, "\x04\x22\x4d\x18", "compressed (lz4)", "unpack it first: unlz4 FILE"},
	{0, "\x89LZO\x00", "compressed (lzop)", "unpack it first: lzop -d FILE"},
	{0, "QED\x00", "a QED image", convertHint},
	{0, "LUKS\xba\xbe", "encrypted (LUKS)", "--format raw imports it as it is"},
	{0, "PK\x03\x04", "a ZIP archive", "unpack it first: unzip FILE"},
}

// signature returns the signature of the file's format, or nil. It refuses files that cannot be imported.
func (h fileHead) signature(name string) (*formatSignature, error) {
	for _, s := range unsupportedSignatures {
		if h.has(s.at, s.text) {
			return nil, (&wrongFileType{what: s.what, hint: s.hint}).refuse(name)
		}
	}
	for i, s := range formatSignatures {
		if !h.has(s.at, s.text) {
			continue
		}
		if s.checkHeader != nil {
			return &formatSignatures[i], s.checkHeader(name, h)
		}
		return &formatSignatures[i], nil
	}
	return nil, nil
}

// describeWrapping names what a file is that holds or lists disks, or returns "".
func (h fileHead) describeWrapping() string {
	text, _ := decodeText(h)
	switch z := compressionOf(h); {
	case z != nil:
		return "compressed (" + z.name + ")"
	case h.isTar():
		return "an archive (tar, OVA)"
	case isDescriptor(text):
		return "the descriptor of a VMDK"
	case isOVF(text):
		return "an OVF"
	}
	return ""
}

// Sniff judges a file by its name, its size and its first bytes, at least 64 KiB or all. It refuses what can never be
// imported. A plain raw disk may go through a Stream; any other file needs Import.
func Sniff(name string, size int64, head []byte) (plainRaw bool, err error) {
	h := fileHead(head)
	if isLaterChunk(name) {
		return false, nil
	}
	if content := h.describeContainer(); content != "" && isRawName(name) {
		return false, ambiguousError(name, content)
	}
	signature, err := h.signature(name)
	if signature != nil || err != nil || chunkPattern.MatchString(name) || h.describeWrapping() != "" {
		return false, err
	}
	said := ByName(name) // a fixed VHD has its signature only at the end
	plainRaw = said == Raw || said == "" && h.looksRaw()
	if plainRaw && size%sector != 0 {
		if mistaken := recognizeMistake(name, h); mistaken != nil {
			return false, mistaken.refuse(name)
		}
		return false, cutRawError(name, partialSector)
	}
	return plainRaw, nil
}

// inspect identifies a file that holds one disk. It refuses files that are not images, are incomplete, or
// refer to other files. as is the format that the user gave, or "" to detect it.
func inspect(c *fileContent, as Format) (*sourceDisk, error) {
	head, err := c.read(0, headSize)
	if err != nil {
		return nil, err
	}
	s, h := &sourceDisk{content: c, format: Raw, sectorSize: c.sectorSize}, fileHead(head)
	if as == Raw {
		err = s.checkRawSize(h, true)
		return s, err
	}
	signature, err := h.signature(c.name)
	if err != nil {
		return nil, err
	}
	footer, err := vhdFooter(c)
	switch {
	case err != nil:
	case signature != nil:
		s.format, s.sectorSize = signature.format, 0
		err = signature.inspect(s, h)
	case isFixedVHD(c, footer):
		s.format, s.sectorSize = VHD, 0
	case as == "":
		err = s.checkRaw(h, footer != nil)
	}
	if err == nil {
		err = s.checkFormat(as)
	}
	return s, err
}

// checkFormat refuses a disk that is not in the format that the user gave.
func (s *sourceDisk) checkFormat(as Format) error {
	if as == "" || as == s.format {
		return nil
	}
	found := string(s.format)
	if s.format == Raw {
		found = "in no known format"
	}
	return api.Errorf(api.Invalid, "%s is not in the format %s: its content is %s", s.content.name, as, found).
		WithHint("omit --format to detect the format from the content")
}

// checkRaw refuses a file without a format's signature, unless its content or its name says that it is a whole disk.
func (s *sourceDisk) checkRaw(h fileHead, hasVHDFooter bool) error {
	c, said := s.content, ByName(s.content.base)
	extent := extentPattern.FindStringSubmatch(c.base)
	if len(extent) > 0 && strings.EqualFold(extent[2], "-flat.vmdk") {
		said, extent = Raw, nil
	}
	mistaken := recognizeMistake(c.base, h)
	switch wrapping := h.describeWrapping(); {
	case wrapping != "":
		return api.Errorf(api.Invalid, "%s is %s within another file", c.name, wrapping).WithHint("unpack it first")
	case extent != nil:
		return splitVMDKError(c.name)
	case said == VHD && h.looksRaw() && !hasVHDFooter:
		return api.Errorf(api.Invalid,
			"%s has no VHD footer: it is truncated, or it is a raw disk with a VHD file name", c.name).
			WithHint("copy it again; --format raw imports it as it is")
	case c.device, c.size%sector == 0 && (said == Raw || h.looksRaw()):
		return s.checkRawSize(h, c.device)
	case h.looksRaw():
		return cutRawError(c.name, partialSector)
	case mistaken != nil:
		return mistaken.refuse(c.name)
	case said != "" && said != Raw:
		return api.Errorf(api.Invalid, "%s is not an image: its name indicates %s, but its content does not match",
			c.name, said).
			WithHint("copy it again; --format raw imports its content as a raw disk")
	}
	return api.Errorf(api.Invalid,
		"%s is not an image: it has no qcow2, VDI, VHD, VHDX or VMDK header, and does not look like a raw disk",
		c.name).
		WithHint("--format raw imports its content as a raw disk, padded to whole sectors of %d bytes",
			sector)
}

// checkRawSize refuses a raw disk that ends before its partitions or its file system. With lenient it only warns.
func (s *sourceDisk) checkRawSize(h fileHead, lenient bool) error {
	switch shortfall := h.describeShortfall(s.content.size); {
	case shortfall == "":
	case lenient:
		s.warn("%s", shortfall)
	default:
		return cutRawError(s.content.name, shortfall)
	}
	return nil
}

// withoutPath returns the cause of an error whose path the message gives already.
func withoutPath(err error) error {
	if e, ok := errors.AsType[*fs.PathError](err); ok {
		return e.Err
	}
	return err
}

func readError(path string, err error) error {
	code := api.Failed
	if errors.Is(err, fs.ErrNotExist) {
		code = api.NotFound
	}
	return api.Errorf(code, "%s cannot be read: %v", path, withoutPath(err))
}

func externalFileError(path, how string) error {
	return api.Errorf(api.Refused, "%s %s", path, how).
		WithHint("if you trust both files, merge them first: qemu-img convert -O qcow2 FILE NEW.qcow2")
}

func damagedError(path, what, reason string) error {
	return api.Errorf(api.Failed, "%s is a damaged %s: %s", path, what, reason).WithHint(copyAgainHint)
}

func inUseError(path string) error {
	return api.Errorf(api.Busy, "%s is in use by another program, such as a running VM", path).
		WithHint("shut the VM down first, or the image would lack the latest writes")
}
