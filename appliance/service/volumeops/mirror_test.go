package volumeops

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror"
	"lunar/appliance/node/volumes"
	"lunar/datapath/drbd"
)

func TestPlanMirror(t *testing.T) {
	const gib = 1 << 30
	blank := mirror.DiskInfo{Path: "/dev/d", Room: gib, SectorSize: 512}
	with := func(d mirror.DiskInfo, change func(*mirror.DiskInfo)) mirror.DiskInfo { change(&d); return d }
	used := with(blank, func(d *mirror.DiskInfo) { d.Content = "an LVM volume" })
	ejected := used
	ejected.UUID = "u"
	ejected.Size = gib
	ejected.Head = "s"
	ejected.Generation = 2
	ahead := ejected
	ahead.Head = "t"
	ahead.Superblock = drbd.Superblock{Generation: 4, Base: 2}
	small := with(blank, func(d *mirror.DiskInfo) { d.Room = gib / 2 })
	shared := with(blank, func(d *mirror.DiskInfo) { d.WWID = "naa.6001405abcdef0123456789abcdef012" })
	format, force := api.AddVolume{Format: "xfs"}, api.AddVolume{Format: "xfs", Force: true}
	for name, c := range map[string]struct {
		a, b    mirror.DiskInfo
		request api.AddVolume
		want    string // the plan, or a part of the refusal
	}{
		"blank":      {blank, blank, format, "1024 MiB from n1:/dev/d, overwrite [n1:/dev/d n2:/dev/d]"},
		"smaller":    {blank, small, format, "512 MiB from n1:/dev/d"},
		"tiny":       {blank, with(blank, func(d *mirror.DiskInfo) { d.Room = 1 << 20 }), force, "n2:/dev/d has room for"},
		"data":       {blank, used, format, "n2:/dev/d holds an LVM volume"},
		"forced":     {used, ejected, force, "overwrite [n1:/dev/d n2:/dev/d]"},
		"sectors":    {blank, with(blank, func(d *mirror.DiskInfo) { d.SectorSize = 4096 }), force, "sectors of 4096"},
		"one LUN":    {shared, shared, force, "are the same disk"},
		"no copy":    {blank, used, api.AddVolume{}, "neither n1:/dev/d nor n2:/dev/d is a copy"},
		"ejected":    {ejected, ejected, api.AddVolume{}, "1024 MiB from <nil>, overwrite []"},
		"one copy":   {blank, ejected, api.AddVolume{}, "from n2:/dev/d, overwrite [n1:/dev/d]"},
		"copy, data": {ejected, used, api.AddVolume{}, "n2:/dev/d holds an LVM volume"},
		"stale":      {ejected, ahead, api.AddVolume{}, "n1:/dev/d was stale at the eject"},
		"copy, tiny": {ejected, small, api.AddVolume{}, "n2:/dev/d has room for"},
		"unrelated":  {ejected, with(ejected, func(d *mirror.DiskInfo) { d.UUID = "v" }), api.AddVolume{}, "different volumes"},
		"mounted":    {ejected, with(ejected, func(d *mirror.DiskInfo) { d.Head = "t" }), api.AddVolume{}, "differ:"},
	} {
		c.a.WWID = cmp.Or(c.a.WWID, "t10.a")
		c.b.WWID = cmp.Or(c.b.WWID, "t10.b")
		p, err := planMirror(&nodeDisk{"n1", inspectedDisk{DiskInfo: c.a}}, &nodeDisk{"n2", inspectedDisk{DiskInfo: c.b}}, &c.request)
		got := fmt.Sprintf("%d MiB from %v, overwrite %v", p.size>>20, p.source, p.overwrite)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func mirrorOf(current ...string) records.Mirror {
	return records.Mirror{Copies: []records.MirrorCopy{{Node: "n1"}, {Node: "n2"}}, Current: current}
}

func viewOf(m records.Mirror, status map[string]elections.CopyStatus) *elections.View {
	view := &elections.View{Mirrors: map[string]records.Mirror{"v": m}, Nodes: map[string]elections.Presence{}}
	for node, s := range status {
		view.Nodes[node] = elections.Presence{Copies: map[string]elections.CopyStatus{"v": s}}
	}
	return view
}

func TestStatesAndRemovalOfCopies(t *testing.T) {
	v := volumes.NewTable(volumes.TableDeps{}).Add(records.Volume{ID: "v", Name: "V"})
	type statuses = map[string]elections.CopyStatus
	ready, both := elections.CopyStatus{Promotable: true}, mirrorOf("n1", "n2")
	for _, c := range []struct {
		record    records.Mirror
		status    statuses
		states    string
		removable string
	}{
		{both, statuses{"n1": ready, "n2": ready}, "current current ", "n1n2"},
		{both, statuses{"n1": {}}, "waiting offline ", ""}, // removing n2 would declare n1 complete
		{mirrorOf("n1"), statuses{"n1": ready, "n2": {Resyncing: true}}, "current resyncing ", "n2"},
		{mirrorOf("n1"), statuses{"n2": {}}, "offline stale ", "n2"},
		{mirrorOf("n2"), statuses{"n1": {Failed: true}, "n2": ready}, "failed current ", "n1"},
		{mirrorOf(), statuses{"n1": {}, "n2": {}}, "waiting waiting ", ""},
	} {
		change := &mirrorChange{v, viewOf(c.record, c.status), c.record}
		var states, removable strings.Builder
		for _, one := range describeMirror(change.view, "v").Copies {
			states.WriteString(string(one.State) + " ")
			if change.checkRemoval(one.Node) == nil {
				removable.WriteString(one.Node)
			}
		}
		if states.String() != c.states || removable.String() != c.removable {
			t.Errorf("%v, %v: states %q, removable %q", c.record.Current, c.status, &states, &removable)
		}
	}
}

func TestLossIsStated(t *testing.T) {
	both := mirrorOf("n1", "n2")
	for want, m := range map[string]records.Mirror{
		"last seconds":                  both,
		"since 2026-05-06 07:08:09 UTC": both.WithCurrent(time.Date(2026, 5, 6, 7, 8, 9, 0, time.UTC), "n1"),
		"07:08:09 UTC may be missing":   both.WithCurrent(time.Date(2026, 5, 6, 7, 8, 9, 0, time.UTC)),
		"unknown which copy":            mirrorOf(),
		"not known to have been":        mirrorOf("n1"),
	} {
		if got := describeLoss(&m, m.Copy("n2")); !strings.Contains(got, want) {
			t.Errorf("%q does not contain %q", got, want)
		}
	}
}
