package daemon

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/internal/eventually"
)

func (b *testNode) renameImage(from, to string) {
	b.t.Helper()
	_, err := b.client.ChangeImage(b.t.Context(), "Volume1/"+from, api.ChangeImage{Name: "Volume1/" + to})
	must(b.t, err)
}

// renameFile renames as a program does in /ClusterStorage.
func (b *testNode) renameFile(from, to string) {
	b.t.Helper()
	must(b.t, b.daemon.parts.files.Rename(b.t.Context(), b.replicaRecord().VolumeID, from, to, false))
}

// replicateNamedImages sends the first point of vm/disk.img and of clones of it, each of which is a source.
func (b *testNode) replicateNamedImages(clones ...string) {
	b.t.Helper()
	must(b.t, qemuIO(b.t, b.portal(), "", "write -P 1 0 1M", "flush"))
	order := pausedReplica()
	order.Sources = []string{"Volume1/vm/disk.img"}
	for _, at := range clones {
		_, err := b.client.CreateImage(b.t.Context(), api.CreateImage{Image: "Volume1/" + at, From: order.Sources[0]})
		must(b.t, err)
		order.Sources = append(order.Sources, "Volume1/"+at)
		must(b.t, qemuIO(b.t, b.portal(), "", "write -P 1 0 1M", "flush")) // shared blocks would be sent only once
	}
	b.createReplica(order)
	b.runReplica()
	b.awaitReplica("the data of each has travelled", func(r *api.Replica) bool {
		return r.Points[0].Images == len(order.Sources) && r.Points[0].Sent == int64(len(order.Sources))<<20
	})
}

// runUnchanged sends a point, which must have so many images and no new data.
func (b *testNode) runUnchanged(images int) {
	b.t.Helper()
	if point := b.runReplica(); point.Images != images || point.Sent != 0 {
		b.t.Fatalf("want %d images and no data: %+v", images, point)
	}
}

func (b *testNode) awaitSources(want string) {
	b.t.Helper()
	b.awaitReplica("the sources are "+want, func(r *api.Replica) bool {
		return strings.ReplaceAll(strings.Join(r.Sources, " "), "Volume1/", "") == want
	})
}

func (b *testNode) wantImages(want ...string) {
	b.t.Helper()
	all, err := b.client.Images(b.t.Context(), "Volume1")
	must(b.t, err)
	if !slices.EqualFunc(all, want, func(im api.Image, at string) bool { return im.Path == at }) {
		b.t.Fatalf("want %q: %+v", want, all)
	}
}

// holdNextPoint makes the next point wait in the hook of vm/disk.img, which it has reached when the first file exists.
func (b *testNode) holdNextPoint() (reached, proceed string) {
	dir := b.t.TempDir()
	reached, proceed = filepath.Join(dir, "reached"), filepath.Join(dir, "proceed")
	wait := fmt.Sprintf("touch %s; until [ -e %s ]; do sleep 0.05; done", reached, proceed)
	_, err := b.client.SetHook(b.t.Context(), api.Hook{Image: "Volume1/vm/disk.img", Before: wait})
	must(b.t, err)
	return reached, proceed
}

func TestReplicaFollowsRenames(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	near.createImages("db/stays.img")
	near.replicateNamedImages("a.img", "db/b.img")

	near.renameImage("a.img", "web/c.img")
	near.renameFile("db", "shop")
	near.renameFile("shop", "store")
	near.runUnchanged(3)
	far.awaitSources("dr/store/b.img dr/vm/disk.img dr/web/c.img")

	// A point that is being taken does not lose the image.
	reached, proceed := near.holdNextPoint()
	ran := make(chan api.ReplicaPoint, 1)
	go func() { point, _ := near.client.RunReplica(ctx, "vm"); ran <- point }()
	eventually.NoError(t, "the hook runs", func() error { _, err := os.Stat(reached); return err })
	near.renameImage("web/c.img", "d.img")
	must(t, os.WriteFile(proceed, nil, 0o600))
	if point := <-ran; point.Images != 3 || point.Sent != 0 {
		t.Fatalf("a point that has met a rename: %+v", point)
	}
	must(t, near.client.ClearHook(ctx, "Volume1/vm/disk.img")) // or a later point runs it while its folder is removed

	// The old site takes back a name that it has given up since the last point.
	near.renameImage("d.img", "unsent.img")
	_, err := far.client.FailoverReplica(ctx, "vm", api.FailoverReplica{Unplanned: true, KeepIdentity: true})
	must(t, err)
	far.wantImages("dr/d.img", "dr/store/b.img", "dr/vm/disk.img")
	near.awaitProblem("replica-stale", true)
	awaitLogout(t, near.client)
	_, err = near.client.ReleaseReplica(ctx, "vm", api.ReleaseReplica{})
	must(t, err)
	near.pauseReplica(false)
	far.runUnchanged(3)
	near.awaitSources("d.img store/b.img vm/disk.img")

	// The folder that has them all is not known to the other site.
	must(t, far.client.DeleteTarget(ctx, iqn, true))
	far.renameFile("dr", "live")
	far.runUnchanged(3)
	near.awaitReplica("it knows the place", func(r *api.Replica) bool { return r.Remote == "Volume1/live" })
	_, err = near.client.FailoverReplica(ctx, "vm", api.FailoverReplica{})
	must(t, err)
	near.wantImages("d.img", "store/b.img", "store/stays.img", "vm/disk.img")
}

func TestReplicaTellsOfALostImage(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	near, far := newSites(t)
	ctx := t.Context()
	near.replicateNamedImages("db/a.img", "db/b.img")
	awaitWarning := func(at string) {
		t.Helper()
		near.awaitProblem("replica-incomplete", true)
		near.awaitReplica("it names "+at, func(r *api.Replica) bool {
			return slices.Contains(r.Warnings, "there is no image at Volume1/"+at)
		})
	}

	// The standby refuses the whole point, and keeps the last.
	_, err := far.client.ChangeSite(ctx, "near", api.ChangeSite{Allow: &[]string{"Volume1/dr/vm", "Volume1/dr/db"}})
	must(t, err)
	near.renameImage("db/a.img", "a.img")
	_, err = near.client.RunReplica(ctx, "vm")
	apitest.WantRefusal(t, err, api.Forbidden, "Volume1/dr/a.img")
	far.awaitSources("dr/db/a.img dr/db/b.img dr/vm/disk.img")
	_, err = far.client.ChangeSite(ctx, "near", api.ChangeSite{Allow: &[]string{"Volume1/dr"}})
	must(t, err)
	near.runUnchanged(3)

	// An image is in only one replica.
	near.createImages("web/own.img")
	other := pausedReplica()
	other.Name, other.Sources = "web", []string{"Volume1/web"}
	near.createReplica(other)
	near.renameImage("a.img", "web/a.img")
	near.runUnchanged(2)
	awaitWarning("a.img")
	if !strings.Contains(near.log.String(), "replica vm does not follow Volume1/a.img to Volume1/web/a.img") {
		t.Error("the log does not tell of the rename")
	}

	// This is what a crash between the rename and the change of the record leaves.
	v, err := near.daemon.parts.volumes.ByName("Volume1")
	must(t, err)
	att, release := v.Borrow()
	err = att.IO.Rename(ctx, "db/b.img", "db/c.img")
	release()
	must(t, err)
	near.runUnchanged(1)
	awaitWarning("db/b.img")

	// The warning hides no failure.
	far.pauseReplica(true)
	_, err = near.client.RunReplica(ctx, "vm")
	apitest.WantRefusal(t, err, api.Unavailable, "paused")
	near.awaitProblem("replica-failing", true)
	near.awaitProblem("replica-incomplete", true)
	far.pauseReplica(false)

	every := int64(3600e9)
	change := api.ChangeReplica{Sources: []string{"Volume1/vm/disk.img", "Volume1/db/c.img"}, EveryNS: &every}
	_, err = near.client.ChangeReplica(ctx, "vm", change)
	must(t, err)
	near.runReplica()
	near.awaitProblem("replica-incomplete", false)
	far.awaitReplica("it tells both intervals", func(r *api.Replica) bool {
		return r.RemoteEveryNS == every && r.EveryNS != every
	})
}
