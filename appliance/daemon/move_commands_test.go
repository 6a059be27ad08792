package daemon

import (
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// newMovingNode starts a node with the mapped image Volume1/disk.img, and with an empty Volume2.
func newMovingNode(t *testing.T) *testNode {
	b := newRemoteNode(t)
	b.config.Storage.Devices = []string{b.disk(), b.disk()}
	b.start()
	b.exportImage(b.config.Storage.Devices[0])
	_, err := b.client.AddVolume(t.Context(), api.AddVolume{Device: b.config.Storage.Devices[1], Format: "xfs"})
	must(t, err)
	return b
}

func (b *testNode) awaitMovesEnded() {
	b.t.Helper()
	eventually.True(b.t, "the end of all moves", func() bool {
		all, err := b.client.ImageMoves(b.t.Context(), "")
		return err == nil && !slices.ContainsFunc(all, func(m api.ImageMove) bool { return !m.State.Ended() })
	})
}

func TestMoveIsPlannedListedAndCanceled(t *testing.T) {
	b, ctx := newMovingNode(t), t.Context()
	ok := func(_ any, err error) { t.Helper(); must(t, err) }
	move := func(to string, o api.MoveOptions) (api.MovePlan, error) {
		return b.client.MoveImage(ctx, api.MoveImage{Image: "Volume1/disk.img", To: to, MoveOptions: o})
	}
	refused := func(to string, code api.Code, words ...string) {
		t.Helper()
		_, err := move(to, api.MoveOptions{})
		apitest.WantRefusal(t, err, code, words...)
	}
	must(t, qemuIO(t, b.portal(), "", "write -P 1 0 60M"))
	ok(b.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"Volume1/disk.img"}, Name: "s", Wait: true}))
	must(t, qemuIO(t, b.portal(), "", "write -P 2 0 4M"))
	plan, err := move("Volume2", api.MoveOptions{DryRun: true})
	if err != nil || plan.Move != nil || plan.Bytes < 64<<20 || len(plan.Snapshots) != 1 || len(plan.Notes) > 0 {
		t.Fatalf("%+v, %v", plan, err)
	}

	ok(b.client.CreateImage(ctx,
		api.CreateImage{Image: "Volume2/vms/big", Size: plan.Room>>20<<20 - 32<<20, Thick: true}))
	refused("Volume2/vms", api.Exists, "specify Volume2/vms/")
	refused("Volume2/vms/big/", api.Exists, "not a folder")
	refused("Volume2/vms/", api.Full)
	must(t, b.client.DeleteImage(ctx, "Volume2/vms/big", true))
	eventually.True(t, "room", func() bool {
		p, _ := move("Volume2", api.MoveOptions{DryRun: true})
		return p.Room > 99<<20
	})
	refused("Volume3", api.NotFound)
	ok(b.client.CreateSchedule(ctx, api.ScheduleSpec{
		Name: "leap", Task: api.TaskSnapshot, Sources: []string{"Volume1"}, When: "0 0 29 2 *", Keep: "all",
	}))
	refused("Volume2", api.Refused, "leap", "--force")

	plan, err = move("Volume2", api.MoveOptions{Force: true, Bandwidth: 1 << 20}) // which takes a minute
	must(t, err)
	refused("Volume2/other", api.Busy, "--watch")
	apitest.WantRefusal(t, b.client.EjectVolume(ctx, "Volume2"), api.Busy, "--cancel")
	_, err = b.client.ReplaceVolume(ctx, "Volume2", api.ReplaceVolume{Device: b.config.Storage.Devices[1]})
	apitest.WantRefusal(t, err, api.Busy, "--cancel")

	id := plan.Move.ID
	one := b.newCaller(api.CreateAPIToken{Name: "one", Role: api.TokenOperator, Volumes: []string{"Volume1"}})
	both := b.newCaller(api.CreateAPIToken{Name: "both", Role: api.TokenOperator,
		Volumes: []string{"Volume1", "Volume2"}})
	for _, list := range []string{"GET /v1/moves", "GET /v1/jobs"} {
		one.want(`200 \[\]`, list, "")
		both.want("200 .*"+id, list, "")
	}
	one.want("404", "DELETE /v1/moves/"+id, "")
	one.want("404", "DELETE /v1/jobs/"+id, "")
	both.want("204", "DELETE /v1/jobs/"+id, "")
	must(t, b.client.EjectVolume(ctx, "Volume2"))
	b.awaitMovesEnded()
	if job, err := b.client.Job(ctx, id); err != nil || job.State != api.JobCanceled {
		t.Errorf("%+v, %v", job, err)
	}
	must(t, qemuIO(t, b.portal(), "", "read -P 2 0 4M", "read -P 1 4M 56M"))
}

func TestDrainEmptiesAVolume(t *testing.T) {
	b, ctx := newMovingNode(t), t.Context()
	ok := func(_ any, err error) { t.Helper(); must(t, err) }
	drain := func(o api.MoveOptions) (plan api.DrainPlan, kinds []api.MoveNoteKind) {
		t.Helper()
		plan, err := b.client.DrainVolume(ctx, "Volume1", api.DrainVolume{MoveOptions: o})
		must(t, err)
		for _, p := range plan.Images {
			plan.Leftovers = append(plan.Leftovers, p.Notes...)
		}
		for _, n := range plan.Leftovers {
			kinds = append(kinds, n.Kind)
		}
		return plan, kinds
	}
	must(t, qemuIO(t, b.portal(), "", "write -P 1 0 60M"))
	for _, name := range []string{"gone", "pve/vm-100-disk-0.raw"} {
		ok(b.client.CreateImage(ctx, api.CreateImage{Image: "Volume1/" + name, Size: 1 << 20}))
	}
	ok(b.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"Volume1/gone"}, Name: "s", Wait: true}))
	must(t, b.client.DeleteImage(ctx, "Volume1/gone", true))
	v, err := b.daemon.parts.volumes.ByName("Volume1")
	must(t, err)
	att, release := v.Borrow()
	release()
	must(t, att.IO.MakeFile(ctx, "pve/link", protocol.NewFile{Mode: unix.S_IFLNK | 0o777, Target: "x"}))

	drain(api.MoveOptions{Bandwidth: 1 << 20})
	if plan, _ := drain(api.MoveOptions{}); len(plan.Moving) != 1 || len(plan.Images) != 1 {
		t.Errorf("a second drain: %+v", plan)
	}
	if canceled, err := b.client.CancelDrain(ctx, "Volume1"); err != nil || len(canceled) != 1 {
		t.Fatalf("%+v, %v", canceled, err)
	}
	b.awaitMovesEnded()
	ok(b.client.Image(ctx, "Volume1/disk.img"))

	drain(api.MoveOptions{})
	b.awaitMovesEnded()
	want := []api.MoveNoteKind{api.NoteSnapshotStays, api.NoteSpecialFile, api.NoteProxmox}
	if plan, kinds := drain(api.MoveOptions{DryRun: true}); plan.Empty || !slices.Equal(kinds, want) {
		t.Errorf("%+v", plan)
	}
	link, err := att.IO.File(ctx, "pve/link")
	must(t, err)
	must(t, att.IO.RemoveFile(ctx, link.Path, link.ID))
	must(t, b.client.DeleteSnapshot(ctx, "Volume1@s", true))
	must(t, b.client.DeleteImage(ctx, "Volume1/pve/vm-100-disk-0.raw", true))
	if plan, _ := drain(api.MoveOptions{DryRun: true}); !plan.Empty {
		t.Errorf("%+v", plan)
	}
	must(t, b.client.EjectVolume(ctx, "Volume1"))
	must(t, qemuIO(t, b.portal(), "", "read -P 1 0 60M"))
}

func TestFailedMoveIsAProblemUntilItIsGivenUp(t *testing.T) {
	b, ctx := newMovingNode(t), t.Context()
	shown := func() bool {
		status, err := b.client.Status(ctx)
		must(t, err)
		return slices.ContainsFunc(status.Problems, func(p api.Problem) bool { return p.Kind == "move-failed" })
	}
	all := b.daemon.parts.volumes.All()
	m, err := b.daemon.db.MoveStore().Add(ctx, records.Move{ // as if the image was deleted in the queue
		From: records.ImagePlace{VolumeID: all[0].ID, Path: "gone"},
		To:   records.ImagePlace{VolumeID: all[1].ID, Path: "gone"},
	})
	must(t, err)
	eventually.True(t, "the problem", shown)
	_, err = b.client.CancelImageMove(ctx, m.ID, false)
	if must(t, err); shown() {
		t.Error("the problem has stayed")
	}
}

// Another site begins to replicate to the new place while the image is copied. Its next point would delete the image.
func TestMoveKeepsOutOfANewReplica(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=move runs it")
	}
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx, ok := t.Context(), func(_ any, err error) { t.Helper(); must(t, err) }
	ok(far.client.AddVolume(ctx, api.AddVolume{Device: far.disk(), Format: "xfs"}))
	ok(far.client.CreateImage(ctx, api.CreateImage{Image: "Volume2/a.img", Size: 10 << 20, Thick: true}))
	slowly := api.MoveOptions{Bandwidth: api.MinLimitBandwidth}
	order := api.MoveImage{Image: "Volume2/a.img", To: "Volume1/dr/vm/", MoveOptions: slowly}
	plan, err := far.client.MoveImage(ctx, order)
	must(t, err)
	near.createReplica(pausedReplica())
	far.awaitMovesEnded()
	m, err := far.client.ImageMove(ctx, plan.Move.ID)
	if err != nil || m.State != api.MoveFailed || !strings.Contains(m.Failure, "replica vm") {
		t.Errorf("%+v, %v", m, err)
	}
	ok(far.client.Image(ctx, "Volume2/a.img"))
}
