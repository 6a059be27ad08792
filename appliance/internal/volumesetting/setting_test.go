package volumesetting

import (
	"errors"
	"reflect"
	"slices"
	"testing"

	"lunar/appliance/api"
)

func newRecord() Record {
	return Record{
		Stored: new(Stored), AllowUnfenced: new(false), HasChains: new(false),
		Name: "V", FileSystem: "xfs", NewSnapshotFormat: string(api.FormatCopyBeforeWrite),
	}
}

// TestRows takes each row's example from the flag to the record, and back to the output.
func TestRows(t *testing.T) {
	for _, s := range All {
		t.Run(s.Name, func(t *testing.T) {
			for _, in := range []reflect.Type{reflect.TypeFor[api.ChangeVolume](), reflect.TypeFor[api.Volume]()} {
				if _, ok := in.FieldByName(s.Field); !ok {
					t.Fatalf("%v lacks the field %q", in, s.Field)
				}
			}
			if s.EventKind == "" || s.Phrase == "" || s.Help == "" {
				t.Error("the row lacks a text")
			}
			if s.Feature != "" && !slices.Contains(api.Features(), s.Feature) {
				t.Errorf("api.Features lacks %s", s.Feature)
			}
			var change api.ChangeVolume
			if err := s.Parse(s.Example, &change); err != nil {
				t.Fatal(err)
			}
			r := newRecord()
			if err := Check(r, &change, func(string) error { return nil }); err != nil {
				t.Fatal(err)
			}
			Store(r, &change)
			if r.SnapshotFormat != "" {
				r.NewSnapshotFormat = r.SnapshotFormat
			}
			var v api.Volume
			Describe(r, &v)
			if got, want := s.Text(&v), s.rules.syntax.text(s.given(&change)); got != want {
				t.Errorf("the volume has %q, want %q", got, want)
			}
			var restored Stored
			if s.Fill(&restored, *r.Stored); restored != *r.Stored {
				t.Errorf("%+v is restored as %+v", *r.Stored, restored)
			}
		})
	}
}

func TestEveryFieldHasARow(t *testing.T) {
	for field := range reflect.TypeFor[api.ChangeVolume]().Fields() {
		if !slices.ContainsFunc(All, func(s Setting) bool { return s.Field == field.Name }) {
			t.Errorf("no row has the Field %s", field.Name)
		}
	}
	for field := range reflect.TypeFor[Stored]().Fields() {
		if !slices.ContainsFunc(All, func(s Setting) bool { return s.StoredIn == field.Name }) {
			t.Errorf("no row is StoredIn %s", field.Name)
		}
	}
}

func TestFeatureIsRequired(t *testing.T) {
	s := All[0]
	s.Feature = "new"
	if err := s.CheckStored(newRecord(), errors.New); err == nil || err.Error() != "new" {
		t.Errorf("error %v", err)
	}
}

func TestReadCacheNeedsTheNewRelease(t *testing.T) {
	err := Check(newRecord(), &api.ChangeVolume{ReadCache: new(false)}, errors.New)
	if err == nil || err.Error() != api.FeatureVolumeSettings {
		t.Errorf("error %v", err)
	}
}

func TestReadCacheLine(t *testing.T) {
	none := func(reason string) *api.ReadCacheStatus {
		return &api.ReadCacheStatus{Blocks: api.CachesNone, Reason: reason}
	}
	for want, nodes := range map[string][2]*api.ReadCacheStatus{
		"on":                                   {},
		"off":                                  {none("a"), none("b")},
		"on, for all blocks":                   {none("a"), {Blocks: api.CachesAll}},
		"on, for the blocks that clones share": {{Blocks: api.CachesShared}, none("b")},
		"on, but unused; on n1, a":             {none("a"), nil},
		"on, but unused; on n2, b":             {none("a"), none("b")},
	} {
		v := api.VolumeDetail{
			Volume: api.Volume{ReadCache: new(want != "off"), Coordinator: "n2"},
			Nodes:  []api.VolumeNode{{Node: "n1", ReadCache: nodes[0]}, {Node: "n2", ReadCache: nodes[1]}},
		}
		lines := Lines(&v)
		if got := lines[slices.Index(lines, "Read cache")+1]; got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
