package compare

import (
	"context"
	"slices"
	"testing"

	"lunar/datapath/layout"
)

// Joined ranges would turn holes into data, which fills the destination of a copy.
func TestMapOfManyRangesIsExact(t *testing.T) {
	const ranges = 1<<19 + 1000
	m, err := mapOfSieve(ranges)
	if err != nil || len(m.Data) != ranges || slices.ContainsFunc(m.Data, func(c Change) bool {
		return c.Len != 4096
	}) {
		t.Errorf("%d ranges, %v", len(m.Data), err)
	}
}

// mapOfSieve maps a version whose window has n separate blocks of data.
func mapOfSieve(n int64) (SnapshotMap, error) {
	file := &versionCursor{size: n * 8192}
	for off := int64(0); off < file.size; off += 8192 {
		file.window = append(file.window, layout.Extent{FileOff: off, Len: 4096, State: layout.Shared},
			layout.Extent{FileOff: off + 4096, Len: 4096, State: layout.Hole})
	}
	return mapCursors(context.Background(), file, nil, comparison{}, rangesLimit())
}
