package diskfile

import (
	"bytes"
	"encoding/binary"
	"math"
	"regexp"
	"strings"

	"lunar/appliance/api"
)

// The VMDK's sparse header (Virtual Disk Format 5.0, "Hosted Sparse Extent Header"). Sizes are in sectors.
const (
	vmdkFlags      = 8
	vmdkCapacity   = 12
	vmdkGrainSize  = 20
	vmdkTextAt     = 28
	vmdkTextLength = 36
	vmdkPerTable   = 44
	vmdkDirectory  = 56
	vmdkOverhead   = 64
	vmdkCompressed = 1 << 16 // flag
	vmdkZeroGrain  = 1       // entry of a table; 0 has no data either
	vmdkMarker     = 12      // bytes before a compressed grain: its sector in the disk, and its length

	// qemu-img reads the embedded descriptor from here, whatever the header says.
	vmdkText     = 0x200
	vmdkTextSize = 20 * sector
)

func snapshotVMDKError(name string) error {
	return externalFileError(name, "is a snapshot: the rest of its data is in its parent")
}

func splitVMDKError(name string) error {
	return api.Errorf(api.Invalid, "%s is one part of a VMDK that is split into several files", name).
		WithHint("import its descriptor, the small text file DISK.vmdk, with all parts in the same folder")
}

func namesParent(descriptor []byte) bool {
	return bytes.Contains(bytes.ToLower(descriptor), []byte("parentfilenamehint"))
}

var parentID = regexp.MustCompile(`(?im)^\s*(?:parentCID|ddb\.uuid\.parent)[ \t]*=[ \t]*"?([[:xdigit:]-]+)`)

// hasParentID reports whether a descriptor identifies a parent. VirtualBox does so without naming its file.
func hasParentID(descriptor string) bool {
	for _, line := range parentID.FindAllStringSubmatch(descriptor, -1) {
		if id := line[1]; strings.Trim(id, "0-") != "" && !strings.EqualFold(id, "ffffffff") {
			return true
		}
	}
	return false
}

// checkVMDKHeader refuses a VMDK whose embedded descriptor could name other files.
func checkVMDKHeader(name string, h fileHead) error {
	switch {
	case len(h) < vmdkText+sector:
		return damagedError(name, string(VMDK), "its header is truncated")
	case binary.LittleEndian.Uint64(h[vmdkCapacity:]) == 0:
		return externalFileError(name, "keeps its data in other files")
	case namesParent(h[vmdkText:min(len(h), vmdkText+vmdkTextSize)]):
		return snapshotVMDKError(name)
	}
	return nil
}

// vmdkWalk follows the grain directory and the grain tables of a sparse extent.
type vmdkWalk struct {
	*tableWalk
	header []byte
	grains blockGrid
}

// newVMDKWalk reads the header, or the footer if the header leaves the directory to that.
func newVMDKWalk(c *fileContent) *vmdkWalk {
	w := &vmdkWalk{tableWalk: newTableWalk(c, VMDK)}
	w.header = w.read("header", 0, sector)
	capacity := w.sectors(vmdkCapacity)
	if binary.LittleEndian.Uint64(w.header[vmdkDirectory:]) == math.MaxUint64 {
		end := w.read("footer", w.end-3*sector, 3*sector) // its marker, the footer, and the end marker
		if w.header = end[sector:][:sector]; w.sectors(vmdkCapacity) != capacity || !isZero(end[2*sector:][:16]) {
			clear(w.header)
		}
	}
	if !bytes.HasPrefix(w.header, []byte("KDMV")) {
		w.fail("it is truncated: its header or its footer is missing")
	}
	w.grains, _ = w.grid(capacity, w.sectors(vmdkGrainSize))
	return w
}

// sectors returns a field of the header in bytes.
func (w *vmdkWalk) sectors(field int) uint64 {
	return min(binary.LittleEndian.Uint64(w.header[field:]), math.MaxInt64/sector) * sector
}

func (w *vmdkWalk) isCompressed() bool {
	return binary.LittleEndian.Uint32(w.header[vmdkFlags:])&vmdkCompressed != 0
}

// eachGrain calls visit, in the disk's order, with the index of each grain that has data and its offset in the file.
func (w *vmdkWalk) eachGrain(visit func(i, at uint64)) {
	le := binary.LittleEndian
	perTable := uint64(le.Uint32(w.header[vmdkPerTable:]))
	if perTable == 0 {
		w.fail("its grain tables have no entries")
	}
	if !w.need("tables", 0, w.sectors(vmdkOverhead)) {
		return
	}
	tables := ceilDiv(w.grains.count(), perTable)
	for t, table := range w.entries("grain directory", w.sectors(vmdkDirectory), tables, 4) {
		if le.Uint32(table) == 0 {
			continue
		}
		count := min(perTable, w.grains.count()-t*perTable)
		for i, grain := range w.entries("grain tables", uint64(le.Uint32(table))*sector, count, 4) {
			if at := uint64(le.Uint32(grain)); at > vmdkZeroGrain {
				visit(t*perTable+i, at*sector)
			}
		}
	}
}

// inspectVMDK checks a VMDK that is one sparse extent with its descriptor inside.
func inspectVMDK(s *sourceDisk, _ fileHead) error {
	w := newVMDKWalk(s.content)
	at := w.sectors(vmdkTextAt)
	switch text := w.read("descriptor", at, max(1, min(w.sectors(vmdkTextLength), vmdkTextSize))); {
	case w.err != nil:
		return w.err
	case at == 0 || text[0] == 0:
		return splitVMDKError(s.content.name)
	case namesParent(text):
		return snapshotVMDKError(s.content.name)
	case hasParentID(string(text)):
		return unnamedParentError(s.content.name)
	}
	var last uint64 // the grain that lies furthest back
	w.eachGrain(func(i, at uint64) {
		if last = max(last, at); !w.isCompressed() {
			w.need("data", at, w.grains.used(i))
		}
	})
	lengthAt := func(at uint64) uint64 { return uint64(binary.LittleEndian.Uint32(w.read("data", at, vmdkMarker)[8:])) }
	switch first := w.sectors(vmdkOverhead); {
	case !w.isCompressed():
	case last != 0:
		w.need("data", last, vmdkMarker+lengthAt(last))
	case w.sectors(vmdkDirectory) > first && w.holds(first, vmdkMarker) && lengthAt(first) != 0:
		w.fail("it has data, but its tables are empty, as after an interrupted download")
	}
	return w.err
}

// appendSparseExtent appends what a sparse extent of size bytes holds to a disk.
func appendSparseExtent(disk, file *fileContent, size int64) error {
	w, start := newVMDKWalk(file), disk.size
	switch {
	case w.err != nil:
	case w.isCompressed():
		return api.Errorf(api.Invalid, "%s is a compressed extent of a split VMDK", file.name).WithHint(convertHint)
	case w.grains.size < uint64(size) || w.grains.size-uint64(size) >= w.grains.block: // it may fill its last grain
		w.fail("it holds %d bytes, and its descriptor lists %d", w.grains.size, size)
	}
	w.grains.size = uint64(size)
	w.eachGrain(func(i, at uint64) {
		if w.need("data", at, w.grains.used(i)) {
			disk.place(start+int64(i*w.grains.block), file, int64(at), int64(w.grains.used(i)))
			w.err = disk.checkSpans()
		}
	})
	disk.size = start + size
	return w.err
}
