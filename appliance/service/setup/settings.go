package setup

import (
	"fmt"
	"reflect"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// volumeSetting describes a field of records.VolumeSettings.
type volumeSetting struct {
	field, title string
	check        func(v *records.Volume) error // refuses the volume's value; may be nil
}

var volumeSettings = []volumeSetting{
	{"AutoGrow", "auto-grow", nil},
	{"AllocationUnit", "the allocation unit", nil}, // Decode has checked it
	{"SnapshotFormat", "the snapshot format", func(v *records.Volume) error {
		if format := api.SnapshotFormat(v.SnapshotFormat); format.Check() != nil || v.NewSnapshotFormat() == "" {
			return fmt.Errorf("volume %s cannot have the format %.70q", v.Name, format)
		}
		return nil
	}},
	{"DefragmentRate", "the setting of automatic defragmentation", func(v *records.Volume) error {
		if rate := v.DefragmentRate; rate != records.DefragmentOff && api.CheckBandwidth(rate) != nil {
			return fmt.Errorf("%d bytes per second is out of range", rate)
		}
		return nil
	}},
}

// fill copies the setting if into has the default, and reports whether into has changed.
func (s volumeSetting) fill(into *records.VolumeSettings, from records.VolumeSettings) bool {
	field := reflect.ValueOf(into).Elem().FieldByName(s.field)
	if !field.IsZero() {
		return false
	}
	field.Set(reflect.ValueOf(from).FieldByName(s.field))
	return !field.IsZero()
}
