package snapshot

import (
	"fmt"
	"slices"
	"testing"

	"lunar/datapath/protocol"
)

func TestPartsKeepFoldersTogether(t *testing.T) {
	for _, perFolder := range []int{1, 3, 1000} {
		var paths []string
		for i := range 1000 {
			paths = append(paths, fmt.Sprintf("%04d/%04d", i/perFolder, i))
		}
		parts := Parts(paths)
		if !slices.Equal(slices.Concat(parts...), paths) || len(parts) != 4 {
			t.Fatalf("%d in a folder: %d parts", perFolder, len(parts))
		}
		for _, part := range parts {
			if len(part) > protocol.MaxSnapshotImages || perFolder == 3 && len(part)%3 != 0 && part[0] != parts[3][0] {
				t.Errorf("%d in a folder: a part has %d", perFolder, len(part))
			}
		}
	}
}
