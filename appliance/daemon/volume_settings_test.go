package daemon

import (
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
)

func TestVolumeSettingsChangeTogether(t *testing.T) {
	b := newRepairFixture(t, "xfs")
	kinds := []string{"volume.snapshot-format", "volume.auto-grow", "volume.allocation-unit", "volume.auto-defragment"}
	logged := func() (got []string) {
		must(t, b.client.Log(b.ctx, "Volume1", false, func(e api.Event) error {
			if slices.Contains(kinds, e.Kind) || e.Kind == "volume.fencing" {
				got = append(got, e.Kind)
			}
			return nil
		}))
		return got
	}
	r := api.ChangeVolume{
		SnapshotFormat: new(api.FormatReflink), AutoGrow: new(true), AllocationUnit: new(int64(16 << 10)),
		AutoDefragment: &api.AutoDefragment{Bandwidth: 8 << 20}, AllowUnfenced: new(false),
	}
	_, err := b.client.ChangeVolume(b.ctx, "Volume1", r)
	apitest.WantRefusal(t, err, api.Invalid, "when defragmentation is off")
	_, err = b.client.ChangeVolume(b.ctx, "Volume1", api.ChangeVolume{})
	apitest.WantRefusal(t, err, api.Invalid, "no setting")
	before, err := b.client.Volume(b.ctx, "Volume1")
	must(t, err)
	if before.AutoGrow || before.AllocationUnit != 64<<10 || before.SnapshotFormat == api.FormatReflink ||
		len(logged()) > 0 {
		t.Fatalf("a refused change leaves %+v, and logs %q", before.Volume, logged())
	}

	r.AutoDefragment.On = true
	v, err := b.client.ChangeVolume(b.ctx, "Volume1", r)
	must(t, err)
	if !v.AutoGrow || v.AllocationUnit != 16<<10 || v.SnapshotFormat != api.FormatReflink ||
		*v.AutoDefragment != *r.AutoDefragment {
		t.Errorf("the volume is %+v", v)
	}
	if got := logged(); !slices.Equal(got, kinds) {
		t.Errorf("events %q, want %q", got, kinds)
	}
	v, err = b.client.ChangeVolume(b.ctx, "Volume1", api.ChangeVolume{AutoGrow: new(false)})
	if err != nil || v.AutoGrow || v.AllocationUnit != 16<<10 {
		t.Errorf("after a change of one setting: %+v, %v", v, err)
	}
}

func TestFormOmitsImpossibleSettings(t *testing.T) {
	b := newRepairFixture(t, "ext4")
	settings, err := b.client.VolumeSettings(b.ctx, "Volume1")
	must(t, err)
	var names []string
	for _, s := range settings {
		names = append(names, s.Name)
	}
	if !slices.Contains(names, "autoGrow") || slices.Contains(names, "snapshotFormat") {
		t.Errorf("the form has %s", strings.Join(names, ", "))
	}
}
