package mover

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"lunar/datapath/layout"
)

// fillWindow enters whole pieces until one has to wait, and returns how to leave them.
func fillWindow(t *testing.T, w *copyWindow) (leaves []func()) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	for {
		leave, err := w.enter(ctx, copyPiece{Range: layout.Range{Len: maxPiece}})
		if err != nil {
			return leaves
		}
		leaves = append(leaves, leave)
	}
}

func TestCopiesShareTheSpareWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for poolMiB, extra := range map[int64]int{32: 4, 256: 24, 4096: 24} {
			slow, other := newCopyWindow(), newCopyWindow()
			slow.spare = newSpareWindow(poolMiB << 20)
			other.spare = slow.spare
			leaves, beside := fillWindow(t, slow), fillWindow(t, other)
			for _, leave := range leaves {
				leave()
			}
			if later := fillWindow(t, other); len(leaves) != 8+extra || len(beside) != 8 || len(later) != extra {
				t.Errorf("pool of %d MiB: %d pieces, %d beside them, and %d more after them",
					poolMiB, len(leaves), len(beside), len(later))
			}
		}
	})
}
