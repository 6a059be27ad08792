package move

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/datapath/protocol"
)

const mib = 1 << 20

// testWorld has the image A/vms/a.img of 10 MiB, which is to move to B, where there is room for 100 MiB.
type testWorld struct {
	cluster     clusterSurvey
	source      sourceSurvey
	destination destinationSurvey
	image       protocol.Stat
	to          string

	targets       []records.Target
	moves         []records.Move
	here, there   []protocol.Snapshot
	files, others []string // at the destination, where a folder's ends in a slash; and beside the image
}

func newWorld() *testWorld {
	w := &testWorld{image: protocol.Stat{Path: "vms/a.img", ID: 7, Size: 64 * mib, Used: 10 * mib}, to: "vms/a.img"}
	w.cluster.namesTokens = true
	w.source.record = records.Volume{ID: "a", Name: "A", FileSystem: "xfs"}
	w.destination = w.volume("B", 100*mib)
	return w
}

func (w *testWorld) volume(name string, room int64) destinationSurvey {
	d := destinationSurvey{room: room, sectorSize: 512}
	d.record = records.Volume{ID: strings.ToLower(name), Name: name, FileSystem: "xfs"}
	d.fileAt = func(path string) (*protocol.File, error) {
		switch {
		case slices.Contains(w.files, path):
			return &protocol.File{Path: path, Mode: unix.S_IFREG}, nil
		case slices.Contains(w.files, path+"/"):
			return &protocol.File{Path: path, Mode: unix.S_IFDIR}, nil
		}
		return nil, nil
	}
	return d
}

func (w *testWorld) rename(path string) { w.image.Path, w.to = path, path }

func (w *testWorld) mapAs(target, volumeID, path string) {
	w.targets = append(w.targets, records.Target{Name: target, LUNs: []records.LUN{{VolumeID: volumeID, Path: path}}})
}

func (w *testWorld) snapshot(name, path string) {
	w.here = append(w.here, protocol.Snapshot{Name: name, Path: path, Taken: 1, Exclusive: mib})
}

func (w *testWorld) schedule(task, volumeID string, paths ...string) *records.Schedule {
	s := records.Schedule{ID: "id", Name: "on-" + volumeID, Task: task, VolumeID: volumeID, Paths: paths}
	w.cluster.schedules = append(w.cluster.schedules, s)
	return &w.cluster.schedules[len(w.cluster.schedules)-1]
}

func (w *testWorld) replica(role api.ReplicaRole, volumeID, folder string) {
	r := records.Replica{Name: "r", VolumeID: volumeID, Folder: folder}
	r.Role = string(role)
	w.cluster.replicas = append(w.cluster.replicas, r)
}

func (w *testWorld) otherMove(fromVolume, from, toVolume, to string, state records.MoveState, bytes int64) {
	w.moves = append(w.moves, records.Move{
		From:  records.ImagePlace{VolumeID: fromVolume, Path: from},
		To:    records.ImagePlace{VolumeID: toVolume, Path: to},
		State: state, Total: bytes,
	})
}

func (w *testWorld) survey() {
	w.cluster.volumes = map[string]records.Volume{"a": w.source.record}
	w.cluster.index(w.targets, w.moves)
	w.source.setSnapshots(w.here)
	w.destination.setSnapshots(w.there)
	w.source.stay = map[string]bool{}
	for _, path := range w.others {
		w.source.stay[path] = true
	}
	w.cluster.expectAll(&w.destination)
}

func (w *testWorld) plan(t *testing.T) *imagePlan {
	t.Helper()
	w.survey()
	p, err := w.cluster.plan(&w.source, w.image, &w.destination, w.to)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func kindsOf(notes []api.MoveNote) string {
	var all []string
	for _, n := range notes {
		all = append(all, fmt.Sprint(n.Effect, " ", n.Kind))
	}
	return strings.Join(all, ", ")
}

type planCase struct {
	name, want string
	prepare    func(w *testWorld)
}

func checkPlans(t *testing.T, cases []planCase) {
	for _, c := range cases {
		w := newWorld()
		c.prepare(w)
		if p := w.plan(t); kindsOf(p.Notes) != c.want {
			t.Errorf("%s: want %q, got %+v", c.name, c.want, p.Notes)
		}
	}
}

func TestPlanOfNames(t *testing.T) {
	const bad, taken, other = "obstacle bad-name", "obstacle name-taken", "obstacle other-move"
	checkPlans(t, []planCase{
		{"nothing in the way", "", func(w *testWorld) { w.files = []string{"vms/", "vms/b.img"} }},
		{"an image there", taken, func(w *testWorld) { w.files = []string{"vms/", "vms/a.img"} }},
		{"a folder there", taken, func(w *testWorld) { w.files = []string{"vms/", "vms/a.img/"} }},
		{"an image in its folder's place", taken, func(w *testWorld) { w.files = []string{"vms"} }},
		{"a LUN of a missing image", taken, func(w *testWorld) { w.mapAs("t", "b", w.to) }},
		{"reserved", bad, func(w *testWorld) { w.to = ".transfer/a" }},
		{"a reserved source", bad, func(w *testWorld) { w.image.Path = ".lunar-replicas/a" }},
		{"a replica's test folder", bad, func(w *testWorld) { w.to = "replica-test/a" }},
		{"dots", bad, func(w *testWorld) { w.to = "../a" }},
		{"too long", bad, func(w *testWorld) { w.to = strings.Repeat("x", 256) }},
		{"not UTF-8", bad, func(w *testWorld) { w.image.Path = "a\xff" }},
		{"it is moving", other, func(w *testWorld) { w.otherMove("a", w.to, "c", "x", records.MoveQueued, 0) }},
		{"it is arriving", other, func(w *testWorld) { w.otherMove("c", "x", "a", w.to, records.MoveFinishing, 0) }},
		{"to the same name", other, func(w *testWorld) { w.otherMove("c", "x", "b", w.to, records.MoveCopying, 0) }},
		{"to its folder's name", other, func(w *testWorld) {
			w.otherMove("c", "x", "b", "vms", records.MoveQueued, 0)
		}},
		{"a move that has failed", "", func(w *testWorld) {
			w.otherMove("a", w.to, "b", w.to, records.MoveFailed, 99*mib)
		}},
	})
}

func TestPlanOfTheDestination(t *testing.T) {
	lacksDestination := func(w *testWorld, source api.State) {
		w.source.nodes = []api.VolumeNode{{Node: "n2", State: source}}
		w.destination.nodes = []api.VolumeNode{{Node: "n2", State: api.StateAbsent}}
	}
	oddSize := func(w *testWorld) { w.image.Size, w.destination.sectorSize = 64*mib+512, 4096 }
	mapped := func(w *testWorld) { w.mapAs("t", "a", w.image.Path) }
	const full, limit = "obstacle no-space", "obstacle limit"
	checkPlans(t, []planCase{
		{"it just fits", "", func(w *testWorld) { w.destination.room = 10 * mib }},
		{"its snapshot does not", full, func(w *testWorld) { w.destination.room = 10 * mib; w.snapshot("s", w.to) }},
		{"an earlier move", full, func(w *testWorld) { w.otherMove("c", "x", "b", "x", records.MoveQueued, 91*mib) }},
		{"one that has copied some", "", func(w *testWorld) {
			w.otherMove("c", "x", "b", "x", records.MoveCopying, 91*mib)
			w.moves[0].Done = mib
		}},
		{"offline", "obstacle unavailable", func(w *testWorld) {
			w.destination.offline, w.destination.room = "away", 0
		}},
		{"a path is lost", "obstacle unavailable", func(w *testWorld) { mapped(w); lacksDestination(w, api.Direct) }},
		{"no host has a path", "remark unavailable", func(w *testWorld) { lacksDestination(w, api.Redirected) }},
		{"a node is down", "", func(w *testWorld) { mapped(w); lacksDestination(w, api.StateAbsent) }},
		{"larger sectors", "obstacle sector-size", func(w *testWorld) { mapped(w); oddSize(w) }},
		{"larger sectors, no LUN", "remark sector-size", oddSize},
		{"other physical blocks", "remark sector-size", func(w *testWorld) { mapped(w); w.source.largeBlocks = true }},
		{"other physical blocks, no LUN", "", func(w *testWorld) { w.source.largeBlocks = true }},
		{"too large for ext4", limit, func(w *testWorld) {
			w.image.Size, w.destination.record.FileSystem = 16<<40, "ext4"
		}},
		{"open as a file", "remark open", func(w *testWorld) { w.image.Opens = 1 }},
		{"open as a LUN", "", func(w *testWorld) { mapped(w); w.image.Opens = 1 }},
		{"too many moves", limit, func(w *testWorld) {
			for i := range records.MaxMoves {
				w.otherMove("c", fmt.Sprint(i), "d", fmt.Sprint(i), records.MoveQueued, 0)
			}
		}},
		{"too many targets", limit, func(w *testWorld) {
			for i := range records.MaxMovedTargets + 1 {
				w.mapAs(fmt.Sprint(i), "a", w.image.Path)
			}
		}},
		{"an earlier move takes the last room for settings", limit, func(w *testWorld) {
			exempt := records.ImageSettings{BackupExempt: true}
			w.source.record.Images = map[string]records.ImageSettings{w.image.Path: exempt, "x": exempt}
			w.destination.record.Images = map[string]records.ImageSettings{}
			for i := range records.MaxImageSettings - 1 {
				w.destination.record.Images[fmt.Sprint(i)] = exempt
			}
			w.otherMove("a", "x", "b", "x", records.MoveQueued, 0)
		}},
	})
}

func TestPlanOfSnapshots(t *testing.T) {
	checkPlans(t, []planCase{
		{"to ext4", "obstacle no-snapshots", func(w *testWorld) {
			w.snapshot("s", w.to)
			w.destination.record.FileSystem = "ext4"
		}},
		{"another of its name", "obstacle snapshot-conflict", func(w *testWorld) {
			w.snapshot("s", w.to)
			w.there = []protocol.Snapshot{{Name: "s", Path: "b", Taken: 2}}
		}},
		{"its other half", "", func(w *testWorld) {
			w.snapshot("s", w.to)
			w.there = []protocol.Snapshot{{Name: "s", Path: "b", Taken: 1}}
		}},
		{"mapped", "obstacle snapshot-mapped", func(w *testWorld) {
			w.snapshot("s", w.to)
			w.mapAs("t", "a", protocol.SnapshotPath("s", w.to))
		}},
		{"with an image that stays", "remark snapshot-split", func(w *testWorld) {
			w.snapshot("s", w.to)
			w.snapshot("s", "b")
			w.others = []string{"b"}
		}},
		{"a backup's", "remark snapshot-stays, remark backups-stay", func(w *testWorld) {
			w.snapshot("backup-to-01234567-01234567", w.to)
			w.destination.record.FileSystem = "ext4"
		}},
		{"a schedule's", "remark snapshot-expiry", func(w *testWorld) {
			const name = "on-a-20260102T030405Z-1"
			sum := sha256.Sum256([]byte("id" + name))
			w.snapshot(fmt.Sprintf("%s-%x", name, sum[:4]), w.to)
			w.schedule(api.TaskSnapshot, "a", "elsewhere")
		}},
	})
}

func TestPlanOfProtection(t *testing.T) {
	const snapshot, backup = api.TaskSnapshot, api.TaskBackup
	limit := func(v *records.Volume, path string, iops int64) {
		if err := v.SetIOLimits(map[string]records.IOLimit{path: {IOPS: iops}}); err != nil {
			t.Fatal(err)
		}
	}
	checkPlans(t, []planCase{
		{"backups end", "loss leaves-schedule, remark backups-stay", func(w *testWorld) { w.schedule(backup, "a") }},
		{"its schedule is paused", "loss leaves-schedule", func(w *testWorld) {
			w.schedule(snapshot, "a").Paused = true
		}},
		{"it is exempt, but backed up", "loss leaves-schedule, remark backups-stay", func(w *testWorld) {
			w.schedule(backup, "a")
			w.source.record.Images = map[string]records.ImageSettings{w.to: {BackupExempt: true}}
		}},
		{"another takes over", "remark leaves-schedule, remark enters-schedule", func(w *testWorld) {
			w.schedule(snapshot, "a")
			w.schedule(snapshot, "b", "vms")
		}},
		{"that one is paused", "loss leaves-schedule, remark enters-schedule", func(w *testWorld) {
			w.schedule(snapshot, "a")
			w.schedule(snapshot, "b").Paused = true
		}},
		{"that one has another task or folder", "loss leaves-schedule, remark enters-schedule", func(w *testWorld) {
			w.schedule(snapshot, "a")
			w.schedule(snapshot, "b", "vm")
			w.schedule(backup, "b")
		}},
		{"it has the former name of a source", "loss leaves-schedule", func(w *testWorld) {
			w.schedule(snapshot, "a", "vms/renamed.img").FormerPaths = []string{w.to}
		}},
		{"it is the only source", "loss schedule-source", func(w *testWorld) { w.schedule(snapshot, "a", w.to) }},
		{"it is its folder's last", "loss schedule-source", func(w *testWorld) { w.schedule(snapshot, "a", "vms") }},
		{"its folder has another", "loss leaves-schedule", func(w *testWorld) {
			w.schedule(snapshot, "a", "vms")
			w.others = []string{"vms/b.img"}
		}},
		{"it is one source", "loss schedule-source, loss leaves-schedule", func(w *testWorld) {
			w.schedule(snapshot, "a", "b", w.to)
		}},
		{"a folder's limit", "remark folder-limit", func(w *testWorld) { limit(&w.source.record, "vms/", 10) }},
		{"the destination's", "remark folder-limit", func(w *testWorld) { limit(&w.destination.record, "", 10) }},
		{"the same on both", "", func(w *testWorld) {
			limit(&w.source.record, "vms/", 10)
			limit(&w.destination.record, "", 10)
		}},
		{"its own limit", "", func(w *testWorld) {
			limit(&w.source.record, w.to, 10)
			limit(&w.destination.record, "", 20)
		}},
		{"a trim", "", func(w *testWorld) { w.schedule(api.TaskTrim, "a") }},
		{"out of a replica", "loss leaves-replica", func(w *testWorld) { w.replica(api.ReplicaPrimary, "a", "vms") }},
		{"beside a replica", "", func(w *testWorld) { w.replica(api.ReplicaPrimary, "a", "vm") }},
		{"during a release", "obstacle leaves-replica", func(w *testWorld) {
			w.replica(api.ReplicaReleasing, "a", "")
		}},
		{"into a replica", "remark enters-replica", func(w *testWorld) { w.replica(api.ReplicaPrimary, "b", "") }},
		{"into a standby", "obstacle enters-replica", func(w *testWorld) { w.replica(api.ReplicaStandby, "b", "vms") }},
	})
}

func TestPlanOfOwners(t *testing.T) {
	token := func(w *testWorld, volumes ...string) {
		w.cluster.tokens = []records.AccessToken{{Name: "k", VolumeIDs: volumes}}
		w.mapAs("t", "a", w.image.Path)
	}
	owns := func(w *testWorld, created time.Time) {
		w.cluster.owners = map[string]records.TargetOwner{"t": {Token: "k", Created: created}}
	}
	claim := func(w *testWorld) { w.rename("k8s/pvc-1.img") }
	attach := func(w *testWorld, initiator string) {
		w.mapAs(store.AttachedPrefix+"a", "a", w.to)
		w.targets[0].Allow = []string{initiator}
	}
	forward := func(w *testWorld, now string, former records.FormerVolume) {
		place := records.ImagePlace{VolumeID: now, Path: w.to}
		w.cluster.setForwards([]records.Forward{{ImagePlace: place, Former: []records.FormerVolume{former}}})
	}
	checkPlans(t, []planCase{
		{"a claim", "remark kubernetes", claim},
		{"to another path", "obstacle kubernetes", func(w *testWorld) { claim(w); w.to = "pvc-1.img" }},
		{"its token", "loss token, remark kubernetes", func(w *testWorld) { claim(w); token(w, "a") }},
		{"a handle of any name", "remark kubernetes", func(w *testWorld) { attach(w, csiInitiator+"n") }},
		{"back again", "remark kubernetes", func(w *testWorld) { forward(w, "a", records.FormerVolume{ID: "b"}) }},
		{"to another's handle", "obstacle name-taken", func(w *testWorld) {
			forward(w, "c", records.FormerVolume{Name: "B"})
		}},
		{"a restored copy at a handle", "obstacle name-taken, remark kubernetes", func(w *testWorld) {
			claim(w)
			forward(w, "c", records.FormerVolume{ID: "a"})
		}},
		{"Proxmox's", "obstacle proxmox", func(w *testWorld) { w.rename("pve/base-100-disk-0.raw") }},
		{"a claim with dashes", "remark kubernetes", func(w *testWorld) { w.rename("k8s/pvc-1a-2b.img") }},
		{"a claim with a limit", "remark kubernetes", func(w *testWorld) { w.rename("k8s/limit-500iops/pvc-1.img") }},
		{"a like name", "", func(w *testWorld) { w.rename("pve/vm-web-disk.raw") }},
		{"attached", "obstacle attached", func(w *testWorld) { attach(w, "iqn.2026-01.example:host") }},
		{"a token's target", "loss token", func(w *testWorld) { token(w, "a"); owns(w, time.Time{}) }},
		{"its earlier target", "remark token", func(w *testWorld) { token(w, "a"); owns(w, time.Unix(1, 0)) }},
		{"a token for both", "", func(w *testWorld) { token(w, "a", "b"); owns(w, time.Time{}) }},
		{"a caller who may not list tokens", "", func(w *testWorld) { token(w, "a"); w.cluster.namesTokens = false }},
	})
}

func TestRefusalOffersForceOnlyForLosses(t *testing.T) {
	w := newWorld()
	w.schedule(api.TaskSnapshot, "a", w.to)
	err := refusal(&w.plan(t).MovePlan, false)
	if text := err.Error(); api.CodeOf(err) != api.Refused || !strings.Contains(text, "--force") ||
		!strings.Contains(text, "lunarctl schedule set on-a --source B/vms/a.img") {
		t.Errorf("a loss: %v", err)
	}
	w.destination.room = 0
	err = refusal(&w.plan(t).MovePlan, false)
	if text := err.Error(); api.CodeOf(err) != api.Full || strings.Contains(text, "--force") ||
		!strings.Contains(text, "1 more reason") {
		t.Errorf("a loss and an obstacle: %v", err)
	}
}

func TestOnlyWhoMayListSchedulesAndReplicasIsToldOfThem(t *testing.T) {
	w := newWorld()
	w.schedule(api.TaskBackup, "a", "b", w.to)
	successor := w.schedule(api.TaskBackup, "b")
	successor.When, successor.To = "monthly", "/mnt/far"
	w.replica(api.ReplicaPrimary, "a", "")
	w.replica(api.ReplicaPrimary, "b", "")
	w.cluster.replicas[0].Site, w.cluster.replicas[1].Site = "paris", "paris"
	p := w.plan(t)
	limited, full := p.shownTo(&api.AccessToken{Volumes: []string{"A", "B"}}), p.shownTo(nil)
	for _, name := range []string{"on-a", "on-b (monthly, to /mnt/far)", "on-b", "paris", "replica r,"} {
		if strings.Contains(fmt.Sprint(limited), name) || !strings.Contains(fmt.Sprint(full), name) {
			t.Errorf("%q: a volume's token sees %v, and others see %v", name, limited.Notes, full.Notes)
		}
	}
	if kindsOf(limited.Notes) != kindsOf(full.Notes) {
		t.Errorf("a volume's token sees %v", limited.Notes)
	}
}

func TestDrainTellsOfSplitSnapshots(t *testing.T) {
	w := newWorld()
	for name, paths := range map[string]string{"spread": "x y", "whole": "x z deleted", "stuck": "z huge"} {
		for path := range strings.FieldsSeq(paths) {
			w.snapshot(name, path)
		}
	}
	w.survey()
	for path, size := range map[string]int64{"huge": 200, "x": 90, "y": 80, "z": 25} {
		w.source.images = append(w.source.images, protocol.Stat{Path: path, ID: 1, Size: size * mib, Used: size * mib})
	}
	both := []*destinationSurvey{&w.destination, new(w.volume("C", 140*mib))}
	plans, err := w.cluster.planDrain(&w.source, both, false)
	var got []string
	for _, p := range plans {
		for _, n := range p.Notes {
			if n.Kind == api.NoteSnapshotSplit {
				got = append(got, p.To+n.Text[strings.LastIndex(n.Text, ":"):])
			}
		}
	}
	if want := []string{"C/x: spread", "B/y: spread", "C/z: stuck"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestParseDestination(t *testing.T) {
	for text, want := range map[string]string{
		"B": "B/vms/a.img", "B/": "B/vms/a.img", "B/old/": "B/old/a.img", "B/b.img": "B/b.img",
		"": "not a valid destination", "/b": "not a valid destination",
		"A": "another volume", "A/b": "image rename A/vms/a.img A/b",
	} {
		volume, path, err := parseDestination("A", "vms/a.img", text)
		if err == nil && volume+"/"+path != want || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %s/%s, %v; want %s", text, volume, path, err, want)
		}
	}
}

func TestDrainSpreadsByRoomAndAvoidsLosses(t *testing.T) {
	w := newWorld()
	w.schedule(api.TaskSnapshot, "a", "kept")
	w.schedule(api.TaskSnapshot, "b")
	w.others = []string{"kept/other"}
	w.otherMove("a", "moving", "d", "moving", records.MoveCopying, 0)
	w.survey()
	for path, size := range map[string]int64{"huge": 200, "x": 90, "y": 80, "z": 25, "kept/k": 1, "moving": 5} {
		w.source.images = append(w.source.images, protocol.Stat{Path: path, ID: 1, Size: size * mib, Used: size * mib})
	}
	plans,
		err := w.cluster.planDrain(&w.source, []*destinationSurvey{&w.destination, new(w.volume("C", 140*mib))}, true)
	var got []string
	for _, p := range plans {
		got = append(got, fmt.Sprint(p.To, " ", p.Blocked(true)))
	}
	want := []string{"C/huge true", "C/x false", "B/y false", "C/z false", "B/kept/k false"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestLeftovers(t *testing.T) {
	w := newWorld()
	w.snapshot("own", w.image.Path)
	w.snapshot("own", "deleted")
	w.snapshot("backup-01234567", w.image.Path)
	w.snapshot("replica-0123456789abcdef-1", w.image.Path)
	w.otherMove("c", "x", "a", "x", records.MoveQueued, 0)
	w.survey()
	w.source.images = []protocol.Stat{w.image, {Path: ".transfer/n1/1"}}
	var got []string
	for _, n := range w.cluster.leftovers(&w.source) {
		got = append(got, fmt.Sprint(n.Kind, " ", n.Subject))
	}
	want := []string{
		"snapshot-stays A@backup-01234567", "snapshot-stays A/deleted@own", "unfinished-files A/x", "replica-points ",
		"unfinished-files A/.transfer/n1/1",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestOnlyForceCancelsAfterTheSwap(t *testing.T) {
	for state, want := range map[records.MoveState][2]bool{
		records.MoveQueued: {true, true}, records.MoveCopying: {true, true}, records.MoveFailed: {true, true},
		records.MoveFinishing: {false, true}, records.MoveDone: {}, records.MoveCanceled: {},
	} {
		for i, force := range []bool{false, true} {
			m := records.Move{State: state}
			if err := markCanceled(&m, force); m.Cancel != want[i] || (err == nil) != want[i] {
				t.Errorf("%s, force %t: %t, %v", state, force, m.Cancel, err)
			}
		}
	}
}

func TestProblems(t *testing.T) {
	now := time.Unix(1e9, 0)
	from, old := records.ImagePlace{VolumeID: "a", Path: "x"}, now.Add(-time.Hour)
	harmless := []records.Move{
		{From: from, State: records.MoveFailed, Ended: now.Add(-FailureShown)},
		{From: from, State: records.MoveFailed, Ended: now, Cancel: true},
		{From: records.ImagePlace{VolumeID: "ejected"}, State: records.MoveFailed, Ended: now},
		{From: from, State: records.MoveCopying, Created: now, Waiting: "a moment"},
		{From: from, State: records.MoveQueued, Created: old, Waiting: "its turn"},
		{From: from, State: records.MoveCopying, Created: old},
	}
	failed := records.Move{From: from, State: records.MoveFailed, Ended: old, Failure: "B is full"}
	waiting := records.Move{From: from, State: records.MoveCopying, Created: old, Waiting: "B is away"}
	var got []string
	for _, p := range problemsOf(append(harmless, failed, waiting, failed), map[string]string{"a": "A"}, now) {
		got = append(got, p.Key+": "+p.Text)
	}
	want := []string{
		"moves/A/failed: the move of A/x has failed, like 1 more: B is full",
		"moves/A/waiting: the move of A/x is stalled: B is away",
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
