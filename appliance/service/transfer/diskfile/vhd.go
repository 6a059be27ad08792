package diskfile

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math"

	"lunar/appliance/api"
)

// The VHD footer (Virtual Hard Disk Image Format Specification 1.0, "Hard Disk Footer Format").
const (
	vhdDataOffset   = 16
	vhdCurrentSize  = 48
	vhdDiskType     = 60
	vhdChecksum     = 64
	vhdFixed        = 2
	vhdDynamic      = 3
	vhdDifferencing = 4
)

var vhdCookie = []byte("conectix")

// vhdFooter returns the last sector of a file if it has the cookie and the checksum of a footer, or nil.
func vhdFooter(c *fileContent) ([]byte, error) {
	p, err := c.read(max(0, c.size-sector), sector)
	if len(p) != sector || !bytes.HasPrefix(p, vhdCookie) {
		return nil, err
	}
	var sum uint32
	for i, b := range p {
		if i < vhdChecksum || i >= vhdChecksum+4 {
			sum += uint32(b)
		}
	}
	if binary.BigEndian.Uint32(p[vhdChecksum:]) != ^sum {
		return nil, nil
	}
	return p, nil
}

func isFixedVHD(c *fileContent, footer []byte) bool {
	return footer != nil && binary.BigEndian.Uint32(footer[vhdDiskType:]) == vhdFixed &&
		binary.BigEndian.Uint64(footer[vhdCurrentSize:]) == uint64(c.size-sector)
}

// inspectVHD checks a VHD that begins with a copy of its footer, as all except fixed ones do. qemu-img notices
// neither one that is cut off nor a differencing disk.
func inspectVHD(s *sourceDisk, h fileHead) error {
	c, be := s.content, binary.BigEndian
	footer, err := vhdFooter(c)
	switch {
	case err != nil:
		return err
	case footer == nil:
		return damagedError(c.name, string(VHD), "it does not end with a valid footer")
	}
	switch kind := be.Uint32(footer[vhdDiskType:]); kind {
	case vhdDynamic:
	case vhdDifferencing:
		return differencingError(c.name)
	default:
		return damagedError(c.name, string(VHD), fmt.Sprintf("it has the type %d", kind))
	}
	w := newTableWalk(c, VHD)
	w.end -= sector // what looks like the footer may be the guest's data
	header := w.read("header", be.Uint64(h[vhdDataOffset:]), 2*sector)
	blocks, ok := w.grid(be.Uint64(h[vhdCurrentSize:]), uint64(be.Uint32(header[32:])))
	if !ok {
		return w.err
	}
	bitmap := ceilDiv(blocks.block/sector, 8*sector) * sector
	count := min(blocks.count(), uint64(be.Uint32(header[28:])))
	for i, entry := range w.entries("block table", be.Uint64(header[16:]), count, 4) {
		if at := be.Uint32(entry); at != math.MaxUint32 {
			w.need("data", uint64(at)*sector, bitmap+blocks.used(i))
		}
	}
	return w.err
}

// differencingError refuses a Hyper-V disk that has a parent. The hint does not suggest qemu-img,
// which silently reads zeroes in place of the parent's data.
func differencingError(path string) error {
	return api.Errorf(api.Refused,
		"%s is a differencing disk, as created by a Hyper-V checkpoint: the rest of its data is in its parent", path).
		WithHint("merge both into a new file on the source system: Convert-VHD -Path FILE -DestinationPath " +
			"NEW.vhdx -VHDType Dynamic (PowerShell)")
}
