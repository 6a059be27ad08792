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
	"lunar/datapath/drbdmeta"
	"lunar/datapath/md"
)

func changedDisk(d mirror.DiskInfo, change func(*mirror.DiskInfo)) mirror.DiskInfo {
	change(&d)
	return d
}

// describePlan returns the planned record and the disks to overwrite, or the refusal.
func describePlan(a, b mirror.DiskInfo, r api.AddVolume) string {
	a.WWID = cmp.Or(a.WWID, "t10.a")
	b.WWID = cmp.Or(b.WWID, "t10.b")
	p, err := planMirror(&nodeDisk{"n1", inspectedDisk{DiskInfo: a}}, &nodeDisk{"n2", inspectedDisk{DiskInfo: b}}, &r)
	if err != nil {
		return err.Error()
	}
	m, _ := p.record("v")
	return fmt.Sprintf("%d MiB, format %q, current %v, overwrite %v", m.Size>>20, m.Format, m.Current, p.overwrite)
}

var blankDisk = mirror.DiskInfo{Path: "/dev/d", DiskSize: 1 << 30, SectorSize: 512}

func TestPlanNewMirror(t *testing.T) {
	blank := blankDisk
	used := changedDisk(blank, func(d *mirror.DiskInfo) { d.Content = "an LVM volume" })
	small := changedDisk(blank, func(d *mirror.DiskInfo) { d.DiskSize /= 2 })
	tiny := changedDisk(blank, func(d *mirror.DiskInfo) { d.DiskSize = 300 << 20 })
	large4K := changedDisk(blank, func(d *mirror.DiskInfo) { d.SectorSize = 4096 })
	shared := changedDisk(blank, func(d *mirror.DiskInfo) { d.WWID = "naa.6001405abcdef0123456789abcdef012" })
	format, force := api.AddVolume{Format: "xfs"}, api.AddVolume{Format: "xfs", Force: true}
	for name, c := range map[string]struct {
		a, b    mirror.DiskInfo
		request api.AddVolume
		want    string // a part of the plan or of the refusal
	}{
		"blank":   {blank, blank, format, `1013 MiB, format "md", current [n1], overwrite [n1:/dev/d n2:/dev/d]`},
		"smaller": {blank, small, format, "506 MiB"},
		"tiny":    {blank, tiny, force, "n2:/dev/d has room for"},
		"data":    {blank, used, format, "n2:/dev/d holds an LVM volume"},
		"forced":  {used, used, force, "overwrite [n1:/dev/d n2:/dev/d]"},
		"sectors": {blank, large4K, force, "sectors of 4096"},
		"one LUN": {shared, shared, force, "are the same disk"},
		"no copy": {blank, used, api.AddVolume{}, "neither n1:/dev/d nor n2:/dev/d is a copy"},
	} {
		if got := describePlan(c.a, c.b, c.request); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

// ejectedDisk is a copy that fills its disk as far as DRBD did.
func ejectedDisk(head string, sb *md.Superblock, old *drbdmeta.Superblock) mirror.DiskInfo {
	return changedDisk(blankDisk, func(d *mirror.DiskInfo) {
		d.Content = "a copy"
		d.UUID = "u"
		d.Head = head
		d.CopyMetadata = mirror.CopyMetadata{Size: drbdmeta.DataSize(d.DiskSize), Complete: true, MD: sb, DRBD: old}
	})
}

func TestPlanEjectedMirror(t *testing.T) {
	onMD := func(head string, slot int, events uint64, roles ...int) mirror.DiskInfo {
		sb := md.Superblock{Events: events, Clean: true, InSync: true, Slot: slot, Number: slot, Roles: roles}
		return ejectedDisk(head, &sb, nil)
	}
	first, second, mounted := onMD("s", 0, 5, 0, 1), onMD("s", 1, 5, 0, 1), onMD("t", 1, 5, 0, 1)
	ahead, alone := onMD("t", 1, 8, md.Spare, 1), onMD("t", 0, 7, 0)
	old := ejectedDisk("s", nil, &drbdmeta.Superblock{Generation: 2})
	oldAhead := ejectedDisk("t", nil, &drbdmeta.Superblock{Generation: 4, Base: 2})
	oldMounted := changedDisk(old, func(d *mirror.DiskInfo) { d.Head = "t" })
	wiped := changedDisk(second, func(d *mirror.DiskInfo) { d.UUID = "" })
	unrelated := changedDisk(second, func(d *mirror.DiskInfo) { d.UUID = "v" })
	incomplete := changedDisk(first, func(d *mirror.DiskInfo) { d.Complete = false })
	small := changedDisk(blankDisk, func(d *mirror.DiskInfo) { d.DiskSize /= 2 })
	enlarged := changedDisk(wiped, func(d *mirror.DiskInfo) { d.FileSystem = "u" })
	filling := changedDisk(onMD("t", md.Spare, 9), func(d *mirror.DiskInfo) { d.Complete, d.MD.InSync = false, false })
	oldAlone := ejectedDisk("s", nil, &drbdmeta.Superblock{Generation: 2, Base: 6})
	for name, c := range map[string]struct {
		a, b  mirror.DiskInfo
		force bool
		want  string
	}{
		"equal":          {first, second, true, `1023 MiB, format "md", current [], overwrite []`},
		"one copy":       {blankDisk, second, false, `format "md", current [n2], overwrite [n1:/dev/d]`},
		"wiped":          {first, wiped, false, "n2:/dev/d holds a copy"},
		"wiped, forced":  {first, wiped, true, "current [n1], overwrite [n2:/dev/d]"},
		"small":          {first, small, false, "n2:/dev/d has room for"},
		"incomplete":     {incomplete, blankDisk, true, "n1:/dev/d is unusable"},
		"unrelated":      {first, unrelated, true, "different volumes"},
		"mounted":        {first, mounted, true, "has been mounted"},
		"both alone":     {alone, ahead, true, "it is unknown whether"},
		"stale":          {first, ahead, false, "n1:/dev/d was stale at the eject"},
		"stale, forced":  {first, ahead, true, "current [n2], overwrite [n1:/dev/d]"},
		"DRBD":           {old, old, false, `format "", current [], overwrite []`},
		"DRBD, one copy": {old, blankDisk, false, `format "", current [n1], overwrite [n2:/dev/d]`},
		"DRBD, mounted":  {old, oldMounted, true, "has been mounted"},
		"DRBD, stale":    {oldAhead, old, false, "n2:/dev/d was stale at the eject"},
		"enlarged":       {first, enlarged, true, "n2:/dev/d has this volume's file system too"},
		"being filled":   {filling, first, true, "n1:/dev/d is unusable"},
		"DRBD, diverged": {oldAhead, oldAlone, true, "it is unknown whether"},
		"two formats":    {old, second, true, "it is unknown whether"},
	} {
		if got := describePlan(c.a, c.b, api.AddVolume{Force: c.force}); !strings.Contains(got, c.want) {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

func threeCopies(current ...string) records.Mirror {
	m := mirrorOf(current...)
	m.Copies = append(m.Copies, records.MirrorCopy{Node: "n3"})
	return m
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
	v := volumes.NewTable().Add(records.Volume{ID: "v", Name: "V"})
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
		{mirrorOf("n1"), statuses{"n2": {}}, "offline stale ", ""}, // n2 may be all that is left
		{mirrorOf("n2"), statuses{"n1": {Failed: true}, "n2": ready}, "failed current ", "n1"},
		{mirrorOf(), statuses{"n1": {}, "n2": {}}, "waiting waiting ", ""},
		{threeCopies("n1", "n2"), statuses{"n1": ready, "n2": ready, "n3": {}}, "current current stale ", "n3"},
		{threeCopies("n1"), statuses{"n1": ready, "n2": {Failed: true}, "n3": {}}, "current failed stale ", "n2n3"},
		{threeCopies("n1", "n2", "n3"), statuses{"n1": ready, "n2": ready}, "current current offline ", "n1n2n3"},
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
	following := mirrorOf("n1")
	following.Copy("n2").Follower = true
	for want, m := range map[string]records.Mirror{
		"every acknowledged write":      following,
		"last seconds":                  both,
		"since 2026-05-06 07:08:09 UTC": both.WithCurrent(time.Date(2026, 5, 6, 7, 8, 9, 0, time.UTC), "n1"),
		"unknown which copy":            mirrorOf(),
		"not known to have been":        mirrorOf("n1"),
	} {
		if got := describeLoss(&m, m.Copy("n2")); !strings.Contains(got, want) {
			t.Errorf("%q does not contain %q", got, want)
		}
	}
}
