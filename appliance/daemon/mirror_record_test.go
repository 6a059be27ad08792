package daemon

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

// These nodes share a kernel, so they cannot run a mirror. It has only its records, and is never online.
func TestServicesKnowAMirrorsRecord(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	ctx, one, two := t.Context(), c.all[0].client, c.all[1].client
	disks, err := one.NodeDisks(ctx, "n2")
	must(t, err)
	if len(disks) != 1 || disks[0].Path != c.loops[1].Path || disks[0].State != api.DiskFree {
		t.Fatalf("the disks of n2: %+v", disks)
	}
	own := records.MirrorCopy{Node: "n2", WWID: disks[0].WWID, Device: disks[0].Path}
	_, err = c.all[0].daemon.db.AddMirroredVolume(ctx, records.Volume{ID: store.NewID(), Name: "M", WWID: "front"},
		records.Mirror{Size: 1 << 29, SectorSize: 512, Copies: []records.MirrorCopy{own}, Current: []string{"n2"}})
	must(t, err)
	eventually.True(t, "both nodes know the mirror", func() bool {
		first, _ := one.Volume(ctx, "M")
		second, _ := two.Volume(ctx, "M")
		return first.Mirror != nil && second.Mirror != nil
	})

	disks, err = one.NodeDisks(ctx, "n2")
	if err != nil || disks[0].State != api.DiskVolume || disks[0].Detail != "M" {
		t.Errorf("the disk of the copy: %+v, %v", disks, err)
	}
	_, err = one.EvictNode(ctx, "n2", false)
	apitest.WantRefusal(t, err, api.Refused, "node n2 has the last current copy of M")
	apitest.WantRefusal(t, two.LeaveCluster(ctx, api.Leave{}), api.Refused, "node n2 has the last current copy of M")

	if !bytes.Contains(c.all[0].metricsText(), []byte(`lunar_mirror_current_copies{volume="M"} 0`)) {
		t.Error("the metrics lack the mirror")
	}
	validation, err := one.ValidateCluster(ctx)
	must(t, err)
	hasFault := func(c api.Check) bool { return strings.HasPrefix(c.Found, "n2 cannot hold a mirror's copy") }
	if !slices.ContainsFunc(validation.Checks, hasFault) {
		t.Errorf("the validation: %+v", validation.Checks)
	}

	limited, err := two.SetResyncLimit(ctx, "M", api.SetResyncLimit{Bandwidth: 1 << 20})
	if err != nil || limited.Mirror.ResyncLimit != 1<<20 {
		t.Errorf("after a limit: %+v, %v", limited.Mirror, err)
	}
	spec := api.ScheduleSpec{Name: "compare", Task: api.TaskVerifyMirror, Sources: []string{"M"}, When: "monthly"}
	_, err = one.CreateSchedule(ctx, spec)
	must(t, err)
}

func TestOnlyAMirrorIsScheduledForVerification(t *testing.T) {
	b := newTestNode(t)
	client := b.start()
	b.exportImage(b.disk())
	spec := api.ScheduleSpec{Name: "compare", Task: api.TaskVerifyMirror, Sources: []string{"Volume1"}, When: "monthly"}
	_, err := client.CreateSchedule(t.Context(), spec)
	apitest.WantRefusal(t, err, api.Invalid, "volume Volume1 is not mirrored")
}
