package diskfile

import (
	"encoding/binary"

	"lunar/appliance/api"
)

// The header of VirtualBox's VDI, version 1.1.
const (
	vdiType      = 0x4c
	vdiBlockMap  = 0x154
	vdiData      = 0x158
	vdiDiskSize  = 0x170
	vdiBlockSize = 0x178
	vdiFixed     = 2          // the types above it have a parent
	vdiNoBlock   = 0xfffffffe // this entry and the one above it have no data
)

func inspectVDI(s *sourceDisk, _ fileHead) error {
	w, le := newTableWalk(s.content, VDI), binary.LittleEndian
	h := w.read("header", 0, sector)
	if le.Uint32(h[vdiType:]) > vdiFixed {
		return unnamedParentError(s.content.name)
	}
	blocks, ok := w.grid(le.Uint64(h[vdiDiskSize:]), uint64(le.Uint32(h[vdiBlockSize:])))
	if !ok {
		return w.err
	}
	for i, entry := range w.entries("block map", uint64(le.Uint32(h[vdiBlockMap:])), blocks.count(), 4) {
		if n := uint64(le.Uint32(entry)); n < vdiNoBlock {
			w.need("data", uint64(le.Uint32(h[vdiData:]))+n*blocks.block, blocks.used(i))
		}
	}
	return w.err
}

// unnamedParentError refuses a snapshot that has only its parent's ID. The hint does not suggest qemu-img, which
// cannot find that parent.
func unnamedParentError(name string) error {
	return api.Errorf(api.Refused, "%s is a snapshot: the rest of its data is in its parent", name).
		WithHint("merge both on the source system; in VirtualBox: VBoxManage clonemedium FILE NEW.vdi --format VDI")
}
