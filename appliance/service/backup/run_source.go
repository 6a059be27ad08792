package backup

import (
	"context"

	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/setup"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// runSource is all that a run does with its volume. An activeBackup is one; the simulation has another.
type runSource interface {
	imagePaths(ctx context.Context) ([]string, error)
	liveIDs(ctx context.Context) (map[string]uint64, error)
	takeSnapshot(ctx context.Context) (takenSnapshot, error)
	snapshots(ctx context.Context, match func(name string) bool) ([]protocol.Snapshot, error)
	deleteListed(ctx context.Context, s protocol.Snapshot, whole bool) error
	newReader(path string, dataUnit int64) snapshotReader // see archive.Source.DataUnit
	sample(ctx context.Context, s protocol.Snapshot) (layout.Sample, error)
	captureSetup(ctx context.Context, parts setup.Parts, chosen func(path string) bool) (*setup.Description, error)
	addDeparted(ctx context.Context, d *setup.Description, parts setup.Parts, w *archive.Writer, prefix string) error
}

// snapshotReader reads one image of a snapshot.
type snapshotReader interface {
	open(ctx context.Context, s, base protocol.Snapshot) (coordinator.SnapshotMap, error)
	readAt(ctx context.Context, p []byte, off int64) error
	close(ctx context.Context) error
}

// liveIDs returns the IDs of the volume's images by archive.StoredPath. A recovered image still exists, so it has its
// origin, or else its path in lost+found. The ID of an unreadable entry is 0.
func (b *activeBackup) liveIDs(ctx context.Context) (map[string]uint64, error) {
	ids := map[string]uint64{}
	return ids, b.withAttachment(func(att *volumes.Attachment) error {
		recovered, err := att.IO.Recovered(ctx) // first, so that an image that is put back meanwhile is not missed
		if err != nil {
			ids[filesystem.LostAndFound] = 0
		}
		all, err := att.IO.List(ctx)
		for _, s := range all {
			ids[archive.StoredPath(s.Path)] = uint64(s.ID)
		}
		for _, r := range recovered {
			at := archive.StoredPath(r.Origin)
			if _, taken := ids[at]; taken || r.Origin == "" {
				at = archive.StoredPath(r.Path)
			}
			ids[at] = uint64(r.ID)
		}
		return err
	})
}

// deleteListed deletes an image of a snapshot, or the whole snapshot, if it still exists.
func (b *activeBackup) deleteListed(ctx context.Context, s protocol.Snapshot, whole bool) error {
	return ignoreNotFound(b.withAttachment(func(att *volumes.Attachment) error {
		return att.IO.DeleteListedSnapshot(ctx, s, whole)
	}))
}

func (b *activeBackup) newReader(path string, dataUnit int64) snapshotReader {
	return &backupImage{b: b, path: path, dataUnit: dataUnit}
}

func (b *activeBackup) sample(ctx context.Context, s protocol.Snapshot) (layout.Sample, error) {
	answer, err := b.svc.callCoordinator(ctx, b.v, snapshotCall{Image: refOf(s), Sample: true})
	return answer.Sample, err
}
