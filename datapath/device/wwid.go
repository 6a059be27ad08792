package device

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"path/filepath"
	"slices"
	"strings"
)

// wwidSources lists the sysfs attributes that may hold a LUN's identity, best first. find returns the
// candidates in an attribute, best first.
var wwidSources = []struct {
	file, source string
	find         func(content []byte) []string
}{
	{"wwid", "sysfs wwid (NVMe)", prefixed("")},
	{"device/wwid", "sysfs wwid (SCSI VPD page 83h)", prefixed("")},
	{"device/vpd_pg83", "SCSI VPD page 83h", wwidsOfPage83},
	{"dm/uuid", "device-mapper UUID", prefixed("")},
	{"serial", "sysfs serial", prefixed("serial.")},
	{"device/serial", "sysfs serial", prefixed("serial.")},
	{"loop/backing_file", "path of the loop device's backing file", hashed("file.")},
	{"uuid", "sysfs uuid", prefixed("uuid.")},
}

// identify returns the identity of the device whose sysfs folder is sys. A partition is named after
// its disk. The last resort is the kernel's name, and source then warns that it may change.
func identify(sys string) (wwid, source string) { return identifyWithout(sys, isPlaceholder) }

// identifyWithout is identify with a choice of the candidates to pass over.
func identifyWithout(sys string, useless func(wwid string) bool) (wwid, source string) {
	id := readIdentity(sys, useless)
	return id.wwid, id.source
}

// identity is the identity of a device, and where it was found.
type identity struct {
	wwid, source string
	file         string // the attribute, relative to the device's folder; empty for the kernel's name
	content      string // of file
}

func readIdentity(sys string, useless func(wwid string) bool) identity {
	var suffix, parent string
	if part := strings.TrimSpace(readAttr(sys, "partition")); part != "" {
		suffix = "-part" + part
		parent = "../"
		sys = diskFolder(sys)
	}
	for _, id := range wwidSources {
		content := readAttr(sys, id.file)
		for _, wwid := range id.find([]byte(content)) {
			if !useless(wwid) {
				return identity{wwid: wwid + suffix, source: id.source, file: parent + id.file, content: content}
			}
		}
	}
	return identity{
		wwid:   "name." + filepath.Base(resolve(sys)) + suffix,
		source: "the kernel's name, which may change: the device has no identity",
	}
}

// diskFolder returns the sysfs folder of the disk that holds the partition at sys.
func diskFolder(sys string) string { return filepath.Dir(resolve(sys)) }

func resolve(path string) string {
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		return resolved
	}
	return path
}

// cleanID trims a sysfs value and replaces its white space with underscores.
func cleanID(b []byte) string {
	return strings.Join(strings.Fields(strings.Trim(string(b), "\x00 \n")), "_")
}

func prefixed(prefix string) func([]byte) []string {
	return func(b []byte) []string {
		if s := cleanID(b); s != "" {
			return []string{prefix + s}
		}
		return nil
	}
}

func hashed(prefix string) func([]byte) []string {
	return func(b []byte) []string {
		path := strings.TrimSuffix(string(b), "\n")
		if path == "" {
			return nil
		}
		sum := sha256.Sum256([]byte(path))
		return []string{prefix + hex.EncodeToString(sum[:8])}
	}
}

// Designator types of VPD page 83h, best first (SPC-5 7.7.6), and how they are written.
var designators = []struct {
	kind   byte
	prefix string
}{{3, "naa."}, {2, "eui."}, {8, ""}, {1, "t10."}}

// wwidsOfPage83 returns the identities of the logical unit in a Device Identification page, best first.
func wwidsOfPage83(page []byte) []string {
	if len(page) < 4 {
		return nil
	}
	end := min(len(page), 4+int(binary.BigEndian.Uint16(page[2:])))
	byRank := make([][]string, len(designators))
	for at := 4; at+4 <= end; {
		length := int(page[at+3])
		if at+4+length > end {
			break
		}
		if r := rankOf(page[at+1]); r < len(designators) {
			if id := designators[r].prefix + formatDesignator(page[at], page[at+4:at+4+length]); id != "" {
				byRank[r] = append(byRank[r], id)
			}
		}
		at += 4 + length
	}
	return slices.Concat(byRank...)
}

// rankOf returns the index in designators for a designator's second byte. It returns
// len(designators) for an unknown type or an association other than the logical unit.
func rankOf(flags byte) int {
	for i, d := range designators {
		if flags>>4&3 == 0 && flags&15 == d.kind {
			return i
		}
	}
	return len(designators)
}

// formatDesignator formats a designator by its code set: 1 is binary, the others are text.
func formatDesignator(codeSet byte, b []byte) string {
	if codeSet&15 == 1 {
		return hex.EncodeToString(b)
	}
	return cleanID(b)
}
