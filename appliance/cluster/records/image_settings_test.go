package records

import (
	"encoding/json"
	"fmt"
	"maps"
	"testing"
	"time"

	"lunar/appliance/cluster/store"
)

// Releases 23fff06 and 5f3984c read and write exactly this text.
func TestImageSettingsHaveTheReleasedForm(t *testing.T) {
	const released = `{"a.img":{"node":"n1","before":"stop","after":"start","limit":15000000000},` +
		`"d/b.img":{"node":"n2","agent":"/run/qga","limit":1000000000}}`
	var read, written Volume
	must(t, json.Unmarshal([]byte(`{"hooks":`+released+`}`), &read))
	for path, h := range map[string]Hook{
		"a.img":   {Node: "n1", Before: "stop", After: "start", Limit: 15 * time.Second},
		"d/b.img": {Node: "n2", Agent: "/run/qga", Limit: time.Second},
		"cleared": {},
	} {
		if got := read.ImageSettings(path); got.Hook != h || got.HasHook() != (path != "cleared") {
			t.Errorf("%s: read %+v, want %+v", path, got, h)
		}
		must(t, written.ChangeImageSettings(path, func(s *ImageSettings) { s.Hook = h }))
	}
	text, err := json.Marshal(&written)
	must(t, err)
	var fields map[string]json.RawMessage
	must(t, json.Unmarshal(text, &fields))
	if got := string(fields["hooks"]); got != released {
		t.Errorf("wrote %s", got)
	}
}

func TestImageSettingsFollowTheirImage(t *testing.T) {
	type byPath = map[string]string
	rename := func(from, to string) func(*Volume) { return func(v *Volume) { v.RenameImageSettings(from, to) } }
	for name, c := range map[string]struct {
		change func(*Volume)
		want   byPath
	}{
		"an image":           {rename("d/a", "x"), byPath{"x": "1", "d/e/b": "2", "d2": "3"}},
		"a folder":           {rename("d", "x/y"), byPath{"x/y/a": "1", "x/y/e/b": "2", "d2": "3"}},
		"to the same name":   {rename("d", "d"), byPath{"d/a": "1", "d/e/b": "2", "d2": "3"}},
		"over another":       {rename("d/a", "d2"), byPath{"d/e/b": "2", "d2": "1"}},
		"none over another":  {rename("x", "d2"), byPath{"d/a": "1", "d/e/b": "2", "d2": "3"}},
		"a deleted image":    {func(v *Volume) { v.DeleteImageSettings("d2") }, byPath{"d/a": "1", "d/e/b": "2"}},
		"no prefix of names": {func(v *Volume) { v.DeleteImageSettings("d") }, byPath{"d2": "3"}},
	} {
		var v Volume
		c.change(&v) // a volume without any
		for path, node := range (byPath{"d/a": "1", "d/e/b": "2", "d2": "3"}) {
			must(t, v.ChangeImageSettings(path, func(s *ImageSettings) { s.Node = node }))
		}
		c.change(&v)
		got := byPath{}
		for path, s := range v.Images {
			got[path] = s.Node
		}
		if !maps.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
	}
}

func TestImageSettingsAreBounded(t *testing.T) {
	var v Volume
	set := func(path, node string) error {
		return v.ChangeImageSettings(path, func(s *ImageSettings) { s.Node = node })
	}
	for i := range MaxImageSettings {
		must(t, set(fmt.Sprint(i), "n1"))
	}
	wantErr(t, set("more", "n1"), store.ErrFull)
	must(t, set("0", "n2"))
	must(t, set("0", ""))
	must(t, set("more", "n1"))
}

func TestExemptImageTakesOverTheHookOfTheOneItReplaces(t *testing.T) {
	hook := Hook{Node: "n1", Before: "stop"}
	v := Volume{Images: map[string]ImageSettings{"new": {BackupExempt: true}, "old": {Hook: hook}}}
	v.RenameImageSettings("new", "old")
	if want := (map[string]ImageSettings{"old": {Hook: hook, BackupExempt: true}}); !maps.Equal(v.Images, want) {
		t.Errorf("%+v", v.Images)
	}
}
