package setup

import (
	"reflect"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

func TestEveryVolumeSettingIsRestored(t *testing.T) {
	saved := records.VolumeSettings{
		AutoGrow: true, AllocationUnit: 1 << 20, SnapshotFormat: string(api.FormatReflink), DefragmentRate: 8 << 20,
		NoReadCache: true,
	}
	for field, value := range reflect.ValueOf(saved).Fields() {
		if value.IsZero() {
			t.Errorf("the test lacks a value for %s", field.Name)
		}
	}
	for present, want := range map[records.VolumeSettings]records.VolumeSettings{{}: saved, saved: {}} {
		p := &Plan{volume: records.Volume{FileSystem: "xfs", VolumeSettings: present}}
		p.planSettings(&Description{VolumeSettings: saved}, func(string) error { return nil })
		if p.settings != want || len(p.Warnings) > 0 {
			t.Errorf("a volume with %+v gets %+v, with %q", present, p.settings, p.Warnings)
		}
	}
}

func TestImpossibleSettingIsLeftOut(t *testing.T) {
	p := &Plan{volume: records.Volume{FileSystem: "ext4"}}
	saved := records.VolumeSettings{AutoGrow: true, SnapshotFormat: string(api.FormatReflink), DefragmentRate: -2}
	p.planSettings(&Description{VolumeSettings: saved}, func(string) error { return nil })
	if p.settings != (records.VolumeSettings{AutoGrow: true}) || len(p.Warnings) != 2 {
		t.Errorf("it gets %+v, with %q", p.settings, p.Warnings)
	}
}
