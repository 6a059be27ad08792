package diskfile

import (
	"bytes"
	"encoding/binary"
)

// The layout of a VHDX's metadata (MS-VHDX 2.2.3 "Region Table" and 2.6 "Metadata Region").
const (
	vhdxRegions     = 192 << 10 // the first of two equal tables
	vhdxRegionsCopy = 256 << 10
	vhdxTable       = 64 << 10 // size of a region table, and of a metadata table
	vhdxEntries     = 2047     // maximum entries in either table
	vhdxEntry       = 32       // size of an entry in either table
	vhdxHasParent   = 1 << 1   // flag of the file parameters
)

// GUIDs in their on-disk byte order.
var (
	vhdxMetadata   = []byte("\x06\xa2\x7c\x8b\x90\x47\x9a\x4b\xb8\xfe\x57\x5f\x05\x0f\x88\x6e")
	vhdxParameters = []byte("\x37\x67\xa1\xca\x36\xfa\x43\x4d\xb3\xb6\x33\xf0\xaa\x44\xe7\x6b")
)

// checkVHDX refuses a differencing disk. It leaves all other faults to qemu-img.
func (c *fileProbe) checkVHDX(path string) error {
	for _, at := range []int64{vhdxRegions, vhdxRegionsCopy} {
		region := c.vhdxEntry(at, "regi", 8, 16, vhdxMetadata)
		if region == nil {
			continue
		}
		metadata := int64(binary.LittleEndian.Uint64(region[16:]))
		item := c.vhdxEntry(metadata, "metadata", 10, 32, vhdxParameters)
		if item == nil {
			return nil
		}
		var parameters [8]byte
		if _, err := c.file.ReadAt(parameters[:], metadata+int64(binary.LittleEndian.Uint32(item[16:]))); err != nil {
			return nil //nolint:nilerr // qemu-img reports truncation
		}
		if binary.LittleEndian.Uint32(parameters[4:])&vhdxHasParent != 0 {
			return differencingError(path)
		}
		return nil
	}
	return nil
}

// vhdxEntry returns the entry for guid in the table at offset at, or nil. The table begins with
// mark; count and first are the offsets of its entry count and its first entry.
func (c *fileProbe) vhdxEntry(at int64, mark string, count, first int, guid []byte) []byte {
	table := make([]byte, vhdxTable)
	if at < 0 || at > c.size {
		return nil
	}
	if _, err := c.file.ReadAt(table, at); err != nil || !bytes.HasPrefix(table, []byte(mark)) {
		return nil
	}
	for range min(int(binary.LittleEndian.Uint16(table[count:])), vhdxEntries) {
		entry := table[first:min(first+vhdxEntry, len(table))]
		if bytes.HasPrefix(entry, guid) {
			return entry
		}
		first += vhdxEntry
	}
	return nil
}
