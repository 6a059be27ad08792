package daemon

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
	"lunar/internal/eventually"
)

// deleteImageAndDamageChain makes the copy-before-write snapshots of an image of Volume1 unreadable.
func (b *testNode) deleteImageAndDamageChain(device, path string) protocol.ImageID {
	b.t.Helper()
	ctx, p := b.t.Context(), b.daemon.parts
	st, err := p.failover.LocalCoordinator(p.volumes.All()[0]).Stat(ctx, path)
	must(b.t, err)
	must(b.t, b.client.DeleteImage(ctx, "Volume1/"+path, true))
	b.damageInode(device, fmt.Sprintf(".lunar/chains/%016x", uint64(st.ID)))
	return st.ID
}

// newChainNode returns a node with Volume1/db.img, whose snapshots are copy-before-write.
func newChainNode(t *testing.T) (b *testNode, device string) {
	b, device = newBackupNode(t, "db.img")
	_, err := b.client.SetSnapshotFormat(t.Context(), "Volume1", api.SetSnapshotFormat{Format: api.FormatCopyBeforeWrite})
	must(t, err)
	return b, device
}

func TestBackupCopiesInFullAfterUnreadableBase(t *testing.T) {
	b, device := newChainNode(t)
	order := api.RunBackup{Volume: "Volume1", To: t.TempDir()}
	b.runBackups(order, 1)
	b.deleteImageAndDamageChain(device, "db.img")
	if all, err := b.client.Snapshots(t.Context(), "Volume1"); err != nil || len(all) != 1 || !all[0].Unreadable {
		t.Errorf("the base is not listed as unreadable: %+v, %v", all, err)
	}
	b.createImages("db.img")
	result, err := b.client.RunBackup(t.Context(), order)
	must(t, err)
	const warning = "db.img is copied in full: the snapshot of its last backup cannot be read"
	if len(result.Point.Images) != 1 || !slices.Contains(result.Warnings, warning) {
		t.Errorf("%+v", result)
	}
	next, err := b.client.RunBackup(t.Context(), order)
	if err != nil || strings.Contains(strings.Join(next.Warnings, "\n"), "in full") {
		t.Errorf("the next backup is no increment: %+v, %v", next, err)
	}
}

// A move resumes after its swap, with a finished copy of a snapshot that may be damaged. The move must wait, and must not
// adopt the copy when it is given up.
func TestMoveLeavesUnreadableSnapshot(t *testing.T) {
	b, device := newChainNode(t)
	ctx, p := t.Context(), b.daemon.parts
	ok := func(_ any, err error) { t.Helper(); must(t, err) }
	ok(b.client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{"Volume1/db.img"}, Name: "monday"}))
	image := b.deleteImageAndDamageChain(device, "db.img")
	from := p.volumes.All()[0]
	all, err := p.failover.LocalCoordinator(from).SnapshotEntries(ctx)
	must(t, err)
	s := all[0]

	ok(b.client.AddVolume(ctx, api.AddVolume{Device: b.disk(), Format: "xfs"}))
	ok(b.client.CreateImage(ctx, api.CreateImage{Image: "Volume2/db.img", Size: s.Size}))
	to, err := p.volumes.ByName("Volume2")
	must(t, err)
	destination := p.failover.LocalCoordinator(to)
	arrival, err := destination.Stat(ctx, s.Path)
	must(t, err)

	must(t, b.client.OfflineVolume(ctx, "Volume1", false)) // so that the move does not start yet
	moves := b.daemon.db.MoveStore()
	m, err := moves.Add(ctx, records.Move{
		From: records.ImagePlace{VolumeID: from.ID, Path: s.Path},
		To:   records.ImagePlace{VolumeID: to.ID, Path: s.Path},
		File: uint64(image),
	})
	must(t, err)
	ok(moves.Update(ctx, &m, func(m *records.Move) error {
		m.State = records.MoveFinishing
		m.Arrival = uint64(arrival.ID)
		m.SnapshotsListed = true
		m.Snapshots = []records.MovedSnapshot{{Name: s.Name, File: uint64(s.ID), Taken: s.Taken}}
		return nil
	}))
	copied := fmt.Sprintf("%s%s/%016x/copy-%016x", protocol.MoveFolder, m.ID, m.Attempt, uint64(s.ID))
	att, release := to.Borrow()
	release()
	must(t, att.IO.Create(ctx, copied, protocol.CreateOptions{Size: s.Size}))
	b.bringOnline()

	eventually.True(t, "the move waits for the snapshot", func() bool {
		now, err := b.client.ImageMove(ctx, m.ID)
		return err == nil && strings.Contains(now.Waiting, "cannot be checked for damage")
	})
	ok(b.client.CancelImageMove(ctx, m.ID, true))
	b.awaitMovesEnded()
	ended, err := b.client.ImageMove(ctx, m.ID)
	if err != nil || ended.State != api.MoveDone ||
		!slices.Contains(ended.Warnings, "snapshot monday remains on volume Volume1") {
		t.Errorf("%+v, %v", ended, err)
	}
	if adopted, err := destination.SnapshotEntries(ctx); err != nil || len(adopted) > 0 {
		t.Errorf("the snapshots of the destination: %+v, %v", adopted, err)
	}
}
