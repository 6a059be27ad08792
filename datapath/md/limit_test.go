package md

import (
	"fmt"
	"testing"

	"lunar/datapath/device/loopdev"
	"lunar/internal/limittest"
)

func TestLimitOfBadBlocks(t *testing.T) {
	loopdev.NeedsDirect(t)
	r := newRig(t, 512)
	a := r.newCopy(1<<30, 0)
	r.assemble(a)
	limittest.Fill(t, MaxBadBlocks, "no space left", func(i int) error {
		return r.set(a.attribute("bad_blocks"), fmt.Sprint(16*i, " 8"))
	})
	must(t, r.WriteSuperblocks())
	if stored := len(a.superblock().BadBlocks); stored != MaxBadBlocks {
		t.Errorf("the disk has %d ranges", stored)
	}
}
