package diskfile

import (
	"bytes"
	"encoding/binary"
	"hash/crc32"

	"lunar/appliance/api"
)

// The layout of a VHDX (MS-VHDX 2.2 "Header Section", 2.5 "BAT" and 2.6 "Metadata Region").
const (
	vhdxHeaders     = 64 << 10 // the first of two; each of these parts is vhdxTable apart
	vhdxRegions     = 192 << 10
	vhdxTable       = 64 << 10 // size of a region table, and of a metadata table
	vhdxEntries     = 2047     // maximum entries in either table
	vhdxEntry       = 32       // size of an entry in either table
	vhdxHasParent   = 1 << 1   // flag of the file parameters
	vhdxPresent     = 6        // state of a block whose data the file holds
	vhdxChunk       = 1 << 23  // sectors after whose blocks the BAT has an entry for a bitmap
	vhdxOffsetShift = 20
)

// GUIDs in their on-disk byte order.
const (
	vhdxBAT        = "\x66\x77\xc2\x2d\x23\xf6\x00\x42\x9d\x64\x11\x5e\x9b\xfd\x4a\x08"
	vhdxMetadata   = "\x06\xa2\x7c\x8b\x90\x47\x9a\x4b\xb8\xfe\x57\x5f\x05\x0f\x88\x6e"
	vhdxParameters = "\x37\x67\xa1\xca\x36\xfa\x43\x4d\xb3\xb6\x33\xf0\xaa\x44\xe7\x6b"
	vhdxDiskSize   = "\x24\x42\xa5\x2f\x1b\xcd\x76\x48\xb2\x11\x5d\xbe\xd8\x3b\xf4\xb8"
	vhdxSectorSize = "\x1d\xbf\x41\x81\x6f\xa9\x09\x47\xba\x47\xf2\x33\xa8\xfa\xab\x5f"
)

type vhdxWalk struct{ *tableWalk }

// inspectVHDX refuses a differencing disk and one that is cut off. qemu-img cannot read a disk with large sectors,
// so such a one is decoded here.
func inspectVHDX(s *sourceDisk, _ fileHead) error {
	w, le := vhdxWalk{newTableWalk(s.content, VHDX)}, binary.LittleEndian
	bat, item := w.regions()
	parameters := item(vhdxParameters, 8)
	if le.Uint32(parameters[4:])&vhdxHasParent != 0 {
		return differencingError(s.content.name)
	}
	if s.sectorSize = int(le.Uint32(item(vhdxSectorSize, 4))); s.sectorSize != sector && s.sectorSize != largeSector {
		w.fail("it has sectors of %d bytes", s.sectorSize)
	}
	blocks, ok := w.grid(le.Uint64(item(vhdxDiskSize, 8)), uint64(le.Uint32(parameters)))
	if !ok {
		return w.err
	}
	disk := &fileContent{name: s.content.name, base: s.content.base, reserve: s.content.reserve}
	decode := s.sectorSize == largeSector
	if decode && w.hasLog() {
		return api.Errorf(api.Failed, "%s was not closed cleanly: its last changes are still in its log", disk.name).
			WithHint("attach and detach it in Windows: Mount-VHD FILE; Dismount-VHD FILE (PowerShell)")
	}
	perChunk := vhdxChunk * uint64(s.sectorSize) / blocks.block
	for i, raw := range w.entries("block table", bat, blocks.count()+(max(blocks.count(), 1)-1)/perChunk, 8) {
		entry, block := le.Uint64(raw), i-i/(perChunk+1)
		at := entry >> vhdxOffsetShift << vhdxOffsetShift
		if i%(perChunk+1) != perChunk && entry&7 == vhdxPresent && w.need("data", at, blocks.used(block)) && decode {
			disk.place(int64(block*blocks.block), s.content, int64(at), int64(blocks.used(block)))
			w.err = disk.checkSpans()
		}
	}
	if decode {
		disk.size, s.content, s.decoded = int64(blocks.size), disk, true
	}
	return w.err
}

// regions returns the offset of the BAT, and a function that reads an item of the metadata.
func (w vhdxWalk) regions() (bat uint64, item func(guid string, size uint64) []byte) {
	le := binary.LittleEndian
	regions := w.read("region table", vhdxRegions, vhdxTable)
	if !hasVHDXChecksum(regions) {
		regions = w.read("region table", vhdxRegions+vhdxTable, vhdxTable)
	}
	region := func(guid string) uint64 { return le.Uint64(w.entry(regions[16:], le.Uint16(regions[8:]), guid)[16:]) }
	bat, at := region(vhdxBAT), region(vhdxMetadata)
	metadata := w.read("metadata", at, vhdxTable)
	return bat, func(guid string, size uint64) []byte {
		entry := w.entry(metadata[32:], le.Uint16(metadata[10:]), guid)
		return w.read("metadata", at+uint64(le.Uint32(entry[16:])), size)
	}
}

// entry returns the entry for guid among the first count ones, or zeroes.
func (w vhdxWalk) entry(entries []byte, count uint16, guid string) []byte {
	for i := range min(int(count), vhdxEntries) {
		if entry := entries[i*vhdxEntry:][:vhdxEntry]; bytes.HasPrefix(entry, []byte(guid)) {
			return entry
		}
	}
	w.fail("its metadata are incomplete")
	return make([]byte, vhdxEntry)
}

// hasLog reports whether the newer of the two headers names a log.
func (w vhdxWalk) hasLog() bool {
	const size, sequence, logGUID = 4 << 10, 8, 48
	var newest []byte
	for _, at := range []uint64{vhdxHeaders, vhdxHeaders + vhdxTable} {
		h, le := w.read("header", at, size), binary.LittleEndian
		if hasVHDXChecksum(h) && (newest == nil || le.Uint64(h[sequence:]) > le.Uint64(newest[sequence:])) {
			newest = h
		}
	}
	if newest == nil {
		w.fail("neither header has a valid checksum")
		return false
	}
	return !isZero(newest[logGUID:][:16])
}

func hasVHDXChecksum(p []byte) bool {
	zeroed := bytes.Clone(p)
	clear(zeroed[4:8])
	return crc32.Checksum(zeroed, crc32.MakeTable(crc32.Castagnoli)) == binary.LittleEndian.Uint32(p[4:])
}
