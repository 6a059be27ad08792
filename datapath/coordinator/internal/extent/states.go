package extent

import (
	"os"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// IsShared reports whether e has blocks that must not be overwritten.
func IsShared(e layout.Extent) bool { return e.State == layout.Shared }

// IsWritten reports whether e has blocks that may be overwritten.
func IsWritten(e layout.Extent) bool { return e.State == layout.Written }

// IsHole reports whether s has no blocks.
func IsHole(s layout.State) bool { return s == layout.Hole }

// Runs joins extents that follow each other in the file.
func Runs(parts []layout.Extent) (out []layout.Range) {
	for _, e := range parts {
		out = layout.AppendRange(out, e.Range())
	}
	return out
}

// Grantable returns the extents of r for a layout. It reports the blocks of a read-only
// image as Shared, so that no holder writes them.
func Grantable(f *os.File, r layout.Range, readOnly bool) ([]layout.Extent, error) {
	extents, err := filesystem.Extents(f, r)
	if readOnly {
		ForbidWrites(extents)
	}
	return extents, err
}

// ForbidWrites makes the written extents Shared.
func ForbidWrites(extents []layout.Extent) {
	for i := range extents {
		if extents[i].State == layout.Written {
			extents[i].State = layout.Shared
		}
	}
}
