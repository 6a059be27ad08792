package daemon

import (
	"context"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/datapath/protocol"
)

// createUnchecked creates an image without the API's checks, as a program in /ClusterStorage can.
func (b *testNode) createUnchecked(path string) {
	b.t.Helper()
	v, err := b.daemon.parts.volumes.ByName("Volume1")
	must(b.t, err)
	att, release := v.Borrow()
	defer release()
	must(b.t, att.IO.Create(b.t.Context(), path, protocol.CreateOptions{Size: 1 << 20}))
}

func TestOldPrimaryTakesNoImageForDeleted(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	const image = "Volume1/vm/disk.img"
	near, far := newSites(t)
	ctx, c, to := t.Context(), near.client, t.TempDir()
	specs := []api.ScheduleSpec{
		{Name: "backup", Task: api.TaskBackup, Sources: []string{"Volume1"}, To: to},
		{Name: "folder", Task: api.TaskSnapshot, Sources: []string{"Volume1/vm"}},
	}
	wantRuns := func(result, text string) {
		t.Helper()
		for _, spec := range specs {
			run, err := c.RunSchedule(ctx, spec.Name)
			must(t, err)
			s, err := c.Schedule(ctx, spec.Name)
			must(t, err)
			if run.Result != result || !strings.Contains(run.Text, text) || s.Problem != "" ||
				s.LastOK.Equal(run.Started) != (result == api.RunOK) {
				t.Fatalf("%+v, after %+v", s, run)
			}
		}
	}
	for _, spec := range specs {
		spec.When, spec.Keep = "0 0 1 1 *", "5 last"
		must(t, errorOf(c.CreateSchedule(ctx, spec)))
	}
	wantRuns(api.RunOK, "")
	must(t, errorOf(c.CreateSnapshot(ctx, api.CreateSnapshot{Name: "old", Images: []string{image}})))
	near.createReplica(pausedReplica())
	near.runReplica()
	must(t, errorOf(far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{})))

	wantRuns(api.RunSkipped, "standby of replica vm")
	restore := api.RestoreBackup{Image: image, From: to}
	sameName := restore
	sameName.As = image
	for _, err := range []error{
		errorOf(c.RestoreInPlace(ctx, api.RestoreInPlace{RestoreBackup: restore})),
		errorOf(c.RestoreBackup(ctx, sameName)),
		errorOf(c.RestoreVolume(ctx, api.RestoreVolume{Volume: "Volume1", From: to})),
		errorOf(c.CreateImage(ctx, api.CreateImage{Image: image, From: image + "@old"})),
	} {
		apitest.WantRefusal(t, err, api.Refused, "belongs to replica vm", "another name")
	}
	must(t, errorOf(c.RestoreBackup(ctx, restore)))

	// Nor can another image take the name.
	near.createImages("vm/other.img")
	imported := api.Transfer{Image: image, Size: 1 << 20}
	for _, err := range []error{
		errorOf(c.CreateImage(ctx, api.CreateImage{Image: image, Size: 1 << 20})),
		errorOf(c.CreateImage(ctx, api.CreateImage{Image: image, From: "Volume1/vm/other.img"})),
		errorOf(c.ChangeImage(ctx, "Volume1/vm/other.img", api.ChangeImage{Name: image})),
		errorOf(c.Transfer(ctx, imported, func(context.Context, api.TransferPoint) error { return nil })),
	} {
		apitest.WantRefusal(t, err, api.Refused, "would block a failover", "another name")
	}

	near.pauseReplica(false)
	must(t, errorOf(c.FailoverReplica(ctx, "vm", api.FailoverReplica{})))
	wantRuns(api.RunOK, "")
}

func TestRunWithoutImagesIsNoSuccess(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	ctx, c := t.Context(), newSiteNode(t, 1).client
	for task, to := range map[string]string{api.TaskBackup: t.TempDir(), api.TaskSnapshot: ""} {
		must(t, errorOf(c.CreateSchedule(ctx, api.ScheduleSpec{
			Name: task, Task: task, Sources: []string{"Volume1"}, To: to, When: "0 0 1 1 *", Keep: "5 last",
		})))
		must(t, errorOf(c.RunSchedule(ctx, task)))
		if s, err := c.Schedule(ctx, task); err != nil || s.Last.Result != api.RunSkipped || !s.LastOK.IsZero() {
			t.Errorf("%+v, %v", s, err)
		}
	}
}
