package daemon

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/snapshot/hook"
	"lunar/datapath/protocol"
	"lunar/internal/limittest"
)

func TestLimitsOfSnapshots(t *testing.T) {
	b, ctx := newLimitNode(t), t.Context()
	setHook := func(image string, length int, limit time.Duration) error {
		command := limittest.Name(": ", 0, length)
		return errorOf(b.client.SetHook(ctx, api.Hook{Image: image, Before: command, After: command, LimitNS: int64(limit)}))
	}
	names := b.createNamedImages(limittest.Names("Volume1/", protocol.MaxSnapshotImages+1, longImageName))
	limittest.Max(t, hook.MaxCommand, "1024 bytes", func(n int) error { return setHook(names[0], n, time.Minute) })
	limittest.Max(t, hook.MaxLimit, "to 5m", func(d time.Duration) error { return setHook(names[0], hook.MaxCommand, d) })
	for _, format := range []api.SnapshotFormat{"default", "reflink"} {
		if format == "reflink" {
			b.useReflinks()
		}
		take := func(images, nameLength int) error {
			r := api.CreateSnapshot{Images: names[:images], Name: limittest.Name(string(format), images, nameLength), Wait: true}
			return errorOf(b.client.CreateSnapshot(ctx, r))
		}
		limittest.Max(t, protocol.MaxSnapshotName, "1 to 64", func(n int) error { return take(1, n) })
		limittest.Max(t, protocol.MaxSnapshotImages, "limit of 256", func(n int) error { return take(n, protocol.MaxSnapshotName) })
	}
}

func TestLimitsOfBackups(t *testing.T) {
	b, ctx := newLimitNode(t), t.Context()
	limittest.Min(t, 12, "12 characters", func(n int) error {
		env := passwordFile(t, strings.Repeat("密", n))
		return errorOf(b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: t.TempDir(), Encrypt: true, EnvFile: env}))
	})
	begin := func(limit time.Duration) error {
		return errorOf(b.client.BeginBackup(ctx, api.BeginBackup{Volume: "Volume1", LimitNS: int64(limit)}))
	}
	limittest.Max(t, api.MaxBackupLimit, "to 168h", begin)
	limittest.Fill(t, 16-1, "16 backups", func(int) error { return begin(time.Hour) })
}

func TestLimitsOfSchedules(t *testing.T) {
	b, ctx := newLimitNode(t), t.Context()
	names := b.createNamedImages(limittest.Names("Volume1/", 257, len("Volume1/")+16<<10/256))
	create := func(name string, paths, keep int) error {
		return errorOf(b.client.CreateSchedule(ctx, api.ScheduleSpec{
			Name: name, Task: api.TaskSnapshot, Sources: names[:paths], When: "0 0 29 2 *", Keep: fmt.Sprint(keep, " daily"),
		}))
	}
	limittest.Max(t, 256, "1 to 256", func(n int) error { return create("paths", n, 1) })
	names[0] = b.createNamedImages([]string{names[0] + "x"})[0]
	limittest.Refused(t, create("longer", 256, 1), "at most 16384 bytes")
	limittest.Max(t, 10_000, "1 to 10000", func(n int) error { return create("keep", 1, n) })
	limittest.Fill(t, records.MaxSchedules-2, "at most 256", func(i int) error { return create(fmt.Sprint("s", i), 1, 1) })
	must(t, errorOf(b.client.RunSchedule(ctx, "paths")))
	if all, err := b.client.Snapshots(ctx, "Volume1"); err != nil || len(all) != 256 {
		t.Errorf("the run has taken %d snapshots: %v", len(all), err)
	}
}

func TestLimitsOfMoves(t *testing.T) {
	limittest.Long(t)
	b, ctx := newMovingNode(t), t.Context()
	move := func(image string, bandwidth int64) error {
		order := api.MoveImage{Image: image, To: "Volume2", MoveOptions: api.MoveOptions{Bandwidth: bandwidth}}
		return errorOf(b.client.MoveImage(ctx, order))
	}
	for _, slow := range []string{"Volume1/slow1", "Volume1/slow2"} { // each copies for over two minutes
		must(t, errorOf(b.client.CreateImage(ctx, api.CreateImage{Image: slow, Size: 140 << 20, Thick: true})))
		limittest.Min(t, api.MinLimitBandwidth, "1MiB", func(n int64) error { return move(slow, n) })
	}
	moves := b.daemon.db.MoveStore()
	all, err := moves.List(ctx)
	must(t, err)
	for _, path := range limittest.Names("", records.MaxMoves-3, 255) {
		m := records.Move{From: all[0].From, To: all[0].To}
		m.From.Path = path
		m.To.Path = path
		must(t, errorOf(moves.Add(ctx, m)))
	}
	names := b.createNamedImages([]string{"Volume1/last", "Volume1/more"})
	limittest.Fill(t, 1, "limit of 4096 unfinished moves", func(i int) error { return move(names[i], 0) })
	listed, err := b.client.ImageMoves(ctx, "")
	must(t, err)
	states := map[api.MoveState]int{}
	for _, m := range listed {
		states[m.State]++
	}
	if states[api.MoveCopying] != 2 || states[api.MoveQueued] != records.MaxMoves-2 {
		t.Error(states)
	}
}

func TestLimitsOfReplicas(t *testing.T) {
	limittest.Long(t)
	if !inOwnProcess(t) {
		return
	}
	near, _ := newSites(t)
	near.createReplica(pausedReplica())
	change := func(r api.ChangeReplica) error { return errorOf(near.client.ChangeReplica(t.Context(), "vm", r)) }
	every := func(d time.Duration) error { return change(api.ChangeReplica{EveryNS: nanosPtr(d)}) }
	limittest.Min(t, time.Minute, "a minute to a week", every)
	limittest.Max(t, week, "a minute to a week", every)
	limittest.Min(t, 16<<10, "16KiB", func(n int64) error { return change(api.ChangeReplica{Rate: &n}) })
	near.runReplica()

	const nameLength = len("Volume1/") + 16<<10/256
	names := limittest.Names("Volume1/vm/", 256, nameLength)
	names[0] = names[0][:nameLength-len("dr")] // the folder at the other site counts too
	near.createNamedImages(names)
	short := near.createNamedImages(limittest.Names("Volume1/vm/", 257, 20))
	longer := near.createNamedImages([]string{names[0] + "x"})
	limittest.Refused(t, change(api.ChangeReplica{Sources: short}), "at most 256 sources")
	limittest.Refused(t, change(api.ChangeReplica{Sources: append(longer, names[1:]...)}), "16KiB")
	must(t, change(api.ChangeReplica{Sources: names, Rate: new(int64)}))
	if p := near.runReplica(); p.Images != len(names) {
		t.Errorf("%+v", p)
	}

	limittest.Fill(t, records.MaxReplicas/2-1, "one remote site may create 64", func(i int) error {
		r := pausedReplica()
		r.Name = fmt.Sprint("r", i)
		r.Sources = near.createNamedImages([]string{"Volume1/" + r.Name})
		return errorOf(near.client.CreateReplica(t.Context(), r))
	})
}

func TestLimitOfAReplicasImages(t *testing.T) {
	limittest.Long(t)
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	near.createReplica(pausedReplica())
	near.createNamedImages(limittest.Names("Volume1/vm/", points.MaxImages-1, longImageName))
	must(t, qemuIO(t, near.portal(), "", "write -P 7 0 4k"))
	near.runReplica()
	near.createImages("vm/more")
	limittest.Refused(t, errorOf(near.client.RunReplica(ctx, "vm")), "at most 4096 images")

	if test, err := far.client.TestReplica(ctx, "vm", api.TestReplica{}); err != nil || len(test.Images) != points.MaxImages {
		t.Fatalf("the test has %d images: %v", len(test.Images), err)
	}
	must(t, far.client.EndReplicaTest(ctx, "vm", false))
	near.stop()
	must(t, errorOf(far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})))
	if all, err := far.client.Images(ctx, "Volume1"); err != nil || len(all) != points.MaxImages {
		t.Errorf("%d images after the failover: %v", len(all), err)
	}
	must(t, qemuIO(t, far.portal(), "", "read -P 7 0 4k"))
}
