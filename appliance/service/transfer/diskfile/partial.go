package diskfile

import (
	"encoding/binary"
	"fmt"
	"regexp"

	"lunar/appliance/api"
)

// This file detects images that read without an error but hold only part of their disk.

func splitVMDKError(path string) error {
	return api.Errorf(api.Invalid, "%s is one part of a VMDK that is split into several files", path).WithHint(mergeVMDKHint)
}

// hasVMDKDescription reports whether a sparse extent describes its disk, as only a whole one does.
func (c *fileProbe) hasVMDKDescription() bool {
	const descriptionSector = 28
	at := binary.LittleEndian.Uint64(c.head[descriptionSector:])
	var first [1]byte
	if at > 0 && at < uint64(c.size/sector) {
		_, _ = c.file.ReadAt(first[:], int64(at)*sector) // an unreadable descriptor counts as none
	}
	return first[0] != 0
}

var flatExtent = regexp.MustCompile(`(?i)-f\d{3,}\.vmdk$`)

// checkFragment refuses a file with raw content whose name implies a split VMDK or a truncated VHD.
func (c *fileProbe) checkFragment(path string) error {
	switch {
	case flatExtent.MatchString(path):
		return splitVMDKError(path)
	case ByName(path) == VHD && c.looksRaw() && !isVHDFooter(c.tail):
		return api.Errorf(api.Invalid, "%s has no VHD footer: it was cut off, or it is a raw disk under a VHD's name", path).
			WithHint("copy it again; --format raw imports what it holds")
	}
	return nil
}

// shorterThanPartitions warns of a raw disk that ends before its MBR or GPT says. Some are trimmed
// on purpose, so it is not refused.
func (c *fileProbe) shorterThanPartitions() string {
	const mbrTable, mbrEntry, protective, gptLastSector = 446, 16, 0xEE, sector + 32
	le, sectors := binary.LittleEndian, uint64(0)
	switch {
	case c.has(sector, "EFI PART") && len(c.head) >= 2*sector:
		sectors = le.Uint64(c.head[gptLastSector:]) + 1
	case c.has(510, "\x55\xaa"):
		for i := range 4 {
			entry := c.head[mbrTable+i*mbrEntry:]
			if entry[0]&0x7F != 0 || entry[4] == protective {
				return "" // a file system's boot sector, or a GPT of larger sectors
			}
			sectors = max(sectors, uint64(le.Uint32(entry[8:]))+uint64(le.Uint32(entry[12:])))
		}
	}
	if sectors <= uint64(c.size/sector) {
		return ""
	}
	return fmt.Sprintf("may be cut off: it has %d sectors, its partition table counts %d", c.size/sector, sectors)
}

// internalSnapshots returns a warning if a qcow2 has internal snapshots. checkQCOW2 must have
// passed.
func (c *fileProbe) internalSnapshots() string {
	const count = 60
	if !c.has(0, "QFI\xfb") || binary.BigEndian.Uint32(c.head[count:]) == 0 {
		return ""
	}
	return "has internal snapshots, which are not imported; to get at one: qemu-img convert -l NAME -O qcow2 FILE NEW.qcow2"
}
