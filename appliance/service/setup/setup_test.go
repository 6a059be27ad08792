package setup

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
)

const (
	target       = "iqn.2026-01.example:vms"
	host1, host2 = "iqn.2026-01.example:host1", "iqn.2026-01.example:host2"
)

// stored is a setup of version 1, which every later release has to read.
const stored = `{"version":1,"sectorSize":512,"autoGrow":true,` +
	`"images":[{"path":"a.img","id":"7","thick":true,"naa":"3000000000000001","serial":"s1"}],` +
	`"targets":[{"name":"` + target + `","luns":[{"number":3,"path":"a.img"}],"restricted":true,` +
	`"allow":["` + host1 + `"],"chap":{"user":"u","secret":"twelve-letters"}}],` +
	`"hooks":{"a.img":{"node":"n1","before":"sync","limit":1000000000}},` +
	`"schedules":[{"name":"trim","task":"trim","when":"daily","zone":"UTC"}]}`

func TestDecode(t *testing.T) {
	got, err := Decode([]byte(stored))
	want := &Description{Version: 1, SectorSize: 512, VolumeSettings: records.VolumeSettings{AutoGrow: true},
		Images: []Image{{Path: "a.img", ID: 7, Thick: true, NAA: "3000000000000001", Serial: "s1"}},
		Targets: []Target{{Name: target, LUNs: []LUN{{3, "a.img"}}, Restricted: true, Allow: []string{host1},
			CHAP: &CHAP{User: "u", Secret: "twelve-letters"}}},
		Hooks:     map[string]records.Hook{"a.img": {Node: "n1", Before: "sync", Limit: time.Second}},
		Schedules: []records.Schedule{{Name: "trim", Task: "trim", When: "daily", Zone: "UTC"}},
	}
	if err != nil || !reflect.DeepEqual(got, want) {
		t.Fatalf("%+v, %v", got, err)
	}
	for _, c := range [][3]string{
		{`"version":1`, `"version":2`, "later release"},
		{`"version":1`, `"version":0`, "no version"},
		{`"path":"a.img","id"`, `"path":"../a.img","id"`, "bad path"},
		{`"3000000000000001"`, `"30"`, "identity"},
		{`"number":3`, `"number":256`, "too high"},
		{`"restricted":true`, `"restricted":false`, "initiators"},
		{`"user":"u"`, `"user":""`, "no user"},
		{`twelve-letters`, `short`, "5 bytes"},
		{`"before":"sync"`, `"before":""`, "hook"},
		{target, "iqn.2026-01.lunar.image:a", "this name"},
	} {
		_, err := Decode([]byte(strings.Replace(stored, c[0], c[1], 1)))
		apitest.WantRefusal(t, err, api.Invalid, c[2])
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(stored))
	f.Fuzz(func(t *testing.T, data []byte) {
		if d, err := Decode(data); err == nil {
			if _, err := d.Encode(); err != nil {
				t.Error(err)
			}
		}
	})
}

func lun(number uint16, volume, identity string) records.LUN {
	return records.LUN{Number: number, VolumeID: volume, Path: "a.img", NAA: identity, Serial: "s" + identity}
}

func TestMergeTarget(t *testing.T) {
	chap := &records.CHAP{User: "u", Sealed: []byte{1}}
	wanted := records.Target{Name: target, LUNs: []records.LUN{lun(1, "v", "x")},
		Restricted: true, Allow: []string{host1}, CHAP: chap}
	for name, c := range map[string]struct {
		change  func(existing *records.Target)
		refusal string
	}{
		"shared with a volume": {func(*records.Target) {}, ""},
		"closed so far":        {func(t *records.Target) { t.CHAP = &records.CHAP{User: "u"} }, ""},
		"its own LUN, and other hosts": {func(t *records.Target) {
			t.LUNs, t.Allow = append(wanted.LUNs[:1:1], t.LUNs...), []string{host2}
		}, ""},
		"number taken":   {func(t *records.Target) { t.LUNs[0].Number = 1 }, "taken by another image"},
		"NAA taken":      {func(t *records.Target) { t.LUNs[0].NAA = "x" }, "identity of a.img is taken"},
		"serial taken":   {func(t *records.Target) { t.LUNs[0].Serial = "sx" }, "identity of a.img is taken"},
		"another disk":   {func(t *records.Target) { t.LUNs[0].VolumeID = "v" }, "maps that name as naa.y"},
		"without CHAP":   {func(t *records.Target) { t.CHAP = nil }, "lacks the CHAP"},
		"another user":   {func(t *records.Target) { t.CHAP = &records.CHAP{User: "other"} }, `CHAP user "other"`},
		"open to all":    {func(t *records.Target) { t.Restricted, t.Allow = false, nil }, "every initiator"},
		"a further host": {func(t *records.Target) { t.Allow = []string{host1, host2} }, "also admits " + host2},
	} {
		t.Run(name, func(t *testing.T) {
			existing := wanted
			existing.LUNs = []records.LUN{lun(2, "other", "y")}
			c.change(&existing)
			got, err := mergeTarget([]records.Target{existing}, &wanted)
			if c.refusal != "" {
				apitest.WantRefusal(t, err, api.Exists, c.refusal)
				return
			}
			l, _ := got.LUN(1)
			if err != nil || len(got.LUNs) != 2 || l != wanted.LUNs[0] || got.CHAP != chap ||
				!reflect.DeepEqual(got.Allow, existing.Allow) {
				t.Errorf("%+v, %v", got, err)
			}
		})
	}
}

func TestNameOfATakenSchedule(t *testing.T) {
	all := []records.Schedule{{Name: "a", VolumeID: "other"}, {Name: "b", VolumeID: "v"},
		{Name: "c", VolumeID: "other"}, {Name: "c-2", VolumeID: "v"}}
	for wanted, want := range map[string]struct {
		name string
		has  bool
	}{"a": {"a-3", false}, "b": {"b", true}, "c": {"c-2", true}, "d": {"d", false}} {
		name, has := nameFor(wanted, "v", all, []records.Schedule{{Name: "a-2"}})
		if name != want.name || has != want.has {
			t.Errorf("%s: %s, %t", wanted, name, has)
		}
	}
}

// Backups and volumes keep their setups in the form of the release that wrote them.
func TestSchedulesOfOlderSetupsAreConverted(t *testing.T) {
	const stored = `{"version":1,"volume":"v","schedules":[{"when":"needs a later release: 02:30","keep":"2 weeks"}]}`
	inBackup, err := Decode([]byte(stored))
	if err != nil {
		t.Fatal(err)
	}
	onDisk, err := decodeDiskSetup([]byte(stored))
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range []records.Schedule{inBackup.Schedules[0], onDisk.Schedules[0]} {
		if s.When != "02:30" || s.Keep != "2 weekly" {
			t.Errorf("%+v", s)
		}
	}
}
