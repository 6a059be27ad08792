package daemon

import (
	"fmt"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// An image that is written in small units gets crowded, and is healed although a snapshot shares it.
func TestCrowdedImageIsHealed(t *testing.T) {
	const image = "Volume1/disk.img"
	b := newRepairFixture(t, "xfs")
	b.useReflinks()
	_, err := b.client.CreateImage(b.ctx, api.CreateImage{Image: image, Size: 8 << 20})
	must(t, err)
	_, err = b.client.CreateTargetFor(b.ctx, iqn, api.AllInitiators)
	must(t, err)
	_, err = b.client.Map(b.ctx, iqn, api.Map{Image: image})
	must(t, err)
	_, err = b.client.SetAllocationUnit(b.ctx, "Volume1", api.SetAllocationUnit{Bytes: 12 << 10})
	apitest.WantRefusal(t, err, api.Invalid, "power of two")
	_, err = b.client.SetAllocationUnit(b.ctx, "Volume1", api.SetAllocationUnit{Bytes: 4 << 10})
	must(t, err)

	var writes []string
	for i := range 600 {
		writes = append(writes, fmt.Sprintf("aio_write -q -P 7 %dk 4k", 8*i))
	}
	must(t, qemuIO(t, b.portal(), "", append(writes, "aio_flush")...))
	_, err = b.client.CreateSnapshot(b.ctx, api.CreateSnapshot{Images: []string{image}, Name: "s", Wait: true})
	must(t, err)
	wantCrowded := func(want bool) {
		t.Helper()
		if im, err := b.client.Image(b.ctx, image); err != nil || im.Extents == 0 || im.Crowded != want {
			t.Fatalf("%+v, %v", im, err)
		}
	}
	wantCrowded(true)

	_, err = b.repair(api.Repair{Unshare: true})
	apitest.WantRefusal(t, err, api.Invalid, "--defragment")
	told, err := b.repair(api.Repair{NoCheck: true, Defragment: []string{image}})
	must(t, err)
	wantCrowded(true)
	var done api.RepairResult
	expectPaced(t, "the defragmentation", 4<<20, 4<<20, func(n int64) (err error) {
		done, err = b.repair(api.Repair{NoCheck: true, Defragment: []string{image}, Unshare: true, Bandwidth: n})
		return err
	})
	wantCrowded(false)
	if cost := told.Defragmented[0].WouldTake; cost != 600*4096 || done.Defragmented[0].Taken != cost {
		t.Errorf("told %+v, done %+v", told.Defragmented, done.Defragmented)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 7 8k 4k", "read -P 0 12k 4k", "read -P 7 4792k 4k"))
}
