package daemon

import (
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/limittest"
	"lunar/iscsi"
)

func TestLimitsOfATarget(t *testing.T) {
	b, ctx := newLimitNode(t), t.Context()
	c := b.client
	chap := func(n int) error {
		secret := strings.Repeat("s", n)
		if err := c.SetCHAP(ctx, iqn, api.SetCHAP{User: "u", Secret: secret}); err != nil {
			return err
		}
		t.Setenv("LIBISCSI_CHAP_USERNAME", "u") // a URL is too short for the longest secret
		t.Setenv("LIBISCSI_CHAP_PASSWORD", secret)
		return qemuIO(t, b.portal(), "", "read 0 4k")
	}
	limittest.Min(t, iscsi.MinSecret, "12 to 255", chap)
	limittest.Max(t, 255, "12 to 255", chap)

	var target string
	limittest.Max(t, iscsi.MaxNameLen, "at most 223", func(n int) error {
		target = limittest.Name(iqnPrefix, 0, n)
		return errorOf(c.CreateTargetFor(ctx, target, api.AllInitiators))
	})
	names := b.createNamedImages(limittest.Names("Volume1/", records.MaxLUNs+1, longImageName))
	limittest.Fill(t, records.MaxLUNs, "0 to 255", func(i int) error { return errorOf(c.Map(ctx, target, api.Map{Image: names[i]})) })
	hosts := limittest.Names(iqnPrefix, records.MaxAllow+1, iscsi.MaxNameLen)
	limittest.Fill(t, records.MaxAllow, "at most 1024 initiators", func(i int) error { return c.Allow(ctx, target, hosts[i]) })
	const reportLUNs = 0xA0
	r := login(t, b.portal(), hosts[records.MaxAllow-1], target).command(cdb16(reportLUNs, 0, 6, 4096), nil, 4096)
	if len(r.data) != 8+8*records.MaxLUNs {
		t.Errorf("REPORT LUNS: %v, %d bytes", r.status, len(r.data))
	}
}

// storeTargets stores targets without the API, which would take minutes, and spreads the images over them.
func (b *testNode) storeTargets(names, images []string) {
	volumeID := b.daemon.parts.volumes.All()[0].ID
	for i, name := range names {
		target := records.Target{Name: name}
		target.AddHost(limitHost, records.Host{})
		for j := i; j < len(images); j += len(names) {
			id := records.NewDiskID()
			target.LUNs = append(target.LUNs, records.LUN{
				Number: uint16(len(target.LUNs)), VolumeID: volumeID, Path: strings.TrimPrefix(images[j], "Volume1/"),
				NAA: id.NAA, Serial: id.Serial,
			})
		}
		op, err := store.PutOp(store.TargetKeys+name, &target)
		must(b.t, err)
		must(b.t, errorOf(b.daemon.db.Manager.KV.Commit(b.t.Context(), nil, op)))
	}
}

// One node coordinates and serves the most targets, attached images and LUNs at once.
func TestLimitsOfAllTargets(t *testing.T) {
	const maxTargets, maxAttached = 1024, 2048
	b, ctx := newLimitNode(t), t.Context()
	stored := b.createNamedImages(limittest.Names("Volume1/", records.MaxMappedImages-3, longImageName))
	b.storeTargets(limittest.Names(store.AttachedPrefix, maxAttached-1, 100), stored[:maxAttached-1])
	b.storeTargets(limittest.Names(iqnPrefix, maxTargets-2, iscsi.MaxNameLen), stored[maxAttached-1:])
	began := time.Now()
	c := b.restart()
	t.Logf("the restart took %v", time.Since(began))

	const lastTarget = iqnPrefix + "last"
	must(t, errorOf(c.CreateTargetFor(ctx, lastTarget, api.AllInitiators)))
	limittest.Refused(t, errorOf(c.CreateTargetFor(ctx, iqnPrefix+"more", api.AllInitiators)), "at most 1024 targets")
	names := b.createNamedImages(limittest.Names("Volume1/last", 3, longImageName))
	attach := func(i int) error {
		return errorOf(c.AttachImage(ctx, names[i], api.AttachImage{AttachedHost: api.AttachedHost{Initiator: limitHost}}))
	}
	limittest.Fill(t, 1, "attached to 2048 images", attach)
	mapImage := func(i int) error { return errorOf(c.Map(ctx, lastTarget, api.Map{Image: names[1+i]})) }
	limittest.Fill(t, 1, "at most 8192 different images", mapImage)
	// A second LUN of an image does not count.
	must(t, errorOf(c.Map(ctx, lastTarget, api.Map{Image: "Volume1/disk.img", Share: true})))
	must(t, c.DetachImage(ctx, names[0], api.DetachImage{Initiator: limitHost}))
	must(t, mapImage(1))
	must(t, attach(0)) // a guest that has stopped can start again

	b.awaitKind("volume/Volume1/luns", "")
	all, err := c.Targets(ctx)
	must(t, err)
	for i := 0; i < len(all); i += 30 {
		b.checkSector(all[i].Name, 0)
	}
}
