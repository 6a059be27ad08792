package daemon

import (
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

// Unmapping a LUN needs force while an initiator is logged in.
func TestUnmapNeedsForce(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	i := login(t, b.portal(), initiatorName, iqn)
	apitest.WantRefusal(t, c.Unmap(ctx, iqn, 0), api.Refused, initiatorName, "logged in", "--force")
	targets, err := c.Targets(ctx)
	must(t, err)
	if len(targets) != 1 || len(targets[0].LUNs) != 1 {
		t.Fatalf("after a refusal: %+v", targets)
	}
	must(t, c.UnmapLUN(ctx, iqn, 0, true))
	_ = i.conn.Close()
}

// Repeating a map request creates no second LUN, unless it gives another number.
func TestMapTwice(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	zero, five := uint16(0), uint16(5)
	for _, tt := range []struct {
		number *uint16
		want   uint16
	}{{nil, 0}, {&zero, 0}, {&five, 5}, {&five, 5}, {nil, 0}} {
		l, err := c.Map(ctx, iqn, api.Map{Image: "Volume1/disk.img", LUN: tt.number})
		must(t, err)
		if l.Number != tt.want || l.Image != "Volume1/disk.img" || l.NAA == "" {
			t.Errorf("%+v, want LUN %d", l, tt.want)
		}
	}
	targets, err := c.Targets(ctx)
	must(t, err)
	if len(targets[0].LUNs) != 2 {
		t.Errorf("%+v", targets[0].LUNs)
	}
	_, err = c.CreateImage(ctx, api.CreateImage{Image: "Volume1/other.img", Size: 1 << 20})
	must(t, err)
	_, err = c.Map(ctx, iqn, api.Map{Image: "Volume1/other.img", LUN: &zero})
	apitest.WantRefusal(t, err, api.Exists)
}

// A request that was made for one disk must neither unmap another disk nor reach it.
func TestNumberKeepsItsMeaning(t *testing.T) {
	b := newTestNode(t)
	c, ctx := b.start(), t.Context()
	b.exportImage(b.disk())
	b.createImages("new.img", "other.img")
	must(t, c.UnmapImage(ctx, iqn, 0, "Volume1/disk.img", false))
	if l, err := c.Map(ctx, iqn, api.Map{Image: "Volume1/new.img"}); err != nil || l.Number != 1 {
		t.Fatalf("%+v, %v", l, err)
	}
	if all, err := c.Targets(ctx); err != nil || len(all[0].Retired) != 1 || all[0].Retired[0].Number != 0 {
		t.Errorf("%+v, %v", all, err)
	}
	other := api.Map{Image: "Volume1/other.img", LUN: new(uint16(0))}
	apitest.WantRefusal(t, errorOf(c.Map(ctx, iqn, other)), api.Refused, "retired", "--reuse")
	other.Reuse = true
	must(t, errorOf(c.Map(ctx, iqn, other)))
	apitest.WantRefusal(t, c.UnmapImage(ctx, iqn, 0, "Volume1/disk.img", true), api.Refused, "is Volume1/other.img")
	must(t, c.UnmapImage(ctx, iqn, 0, other.Image, false))
}

func TestSharingADiskNeedsConsent(t *testing.T) {
	b, ctx := newAttachNode(t), t.Context()
	b.createImages("own.img")
	b.mapToGroup(attachedImage) // of the hosts a and b
	must(t, b.client.CreateHost(ctx, hostRequest("stranger")))
	disk := api.Map{Image: "Volume1/own.img"}
	must(t, errorOf(b.client.MapToHost(ctx, "a", disk)))
	err := errorOf(b.client.MapToHost(ctx, "stranger", disk))
	apitest.WantRefusal(t, err, api.Refused, "already belongs to host a", "--share")
	must(t, errorOf(b.client.CreateTarget(ctx, iqn+"2")))
	apitest.WantRefusal(t, errorOf(b.client.Map(ctx, iqn+"2", disk)), api.Refused, "--share")
	must(t, errorOf(b.client.MapToHost(ctx, "b", disk)))
	disk.Share = true
	must(t, errorOf(b.client.MapToHost(ctx, "stranger", disk)))
}
