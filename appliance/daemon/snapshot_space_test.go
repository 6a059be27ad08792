package daemon

import (
	"reflect"
	"testing"

	"lunar/appliance/api"
)

// Two snapshots share the blocks of a deleted image, so neither has them exclusively.
func TestSnapshotSpace(t *testing.T) {
	b, _ := newBackupNode(t)
	ctx, to := t.Context(), t.TempDir()
	const size = 4 << 20
	create := func(name string) {
		_, err := b.client.CreateImage(ctx, api.CreateImage{Image: name, Size: size, Thick: true})
		must(t, err)
	}
	create("Volume1/stays")
	create("Volume1/shared")
	r := nightlyBackup("s", "")
	r.Task = api.TaskSnapshot
	_, err := b.client.CreateSchedule(ctx, r)
	must(t, err)
	_, err = b.client.RunSchedule(ctx, "s")
	must(t, err)
	_, err = b.client.RunBackup(ctx, api.RunBackup{Volume: "Volume1", To: to})
	must(t, err)
	create("Volume1/own")
	_, err = b.client.CreateSnapshot(ctx, api.CreateSnapshot{Name: "mine", Images: []string{"Volume1/own"}, Wait: true})
	must(t, err)
	must(t, b.client.DeleteImage(ctx, "Volume1/shared", true))
	must(t, b.client.DeleteImage(ctx, "Volume1/own", true))

	space, err := b.client.SnapshotSpace(ctx, "Volume1")
	must(t, err)
	for i := range space.Owners {
		space.Owners[i].Snapshots = nil
	}
	want := []api.SnapshotOwner{
		{Kind: api.OwnerBackup, Destination: to},
		{Kind: api.OwnerUser, Held: size},
		{Kind: api.OwnerSchedule, Schedules: []string{"s"}},
	}
	if space.Snapshots != 3 || space.Held != 2*size || !reflect.DeepEqual(space.Owners, want) {
		t.Errorf("%+v", space)
	}
	b.awaitStatus("the snapshots' space", func(s *api.Status) bool {
		return len(s.Snapshots) == 1 && s.Snapshots[0].Held == 2*size
	})
}
