package images

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/datapath/protocol"
)

// ImageSnapshots serves GET /v1/images/{volume}/{path}/snapshots.
func (svc *Service) ImageSnapshots(ctx context.Context, volume, path string) ([]api.ImageSnapshot, error) {
	out := []api.ImageSnapshot{}
	err := svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		all, err := att.IO.SnapshotEntries(ctx)
		for _, s := range all {
			if s.Path == path && !protocol.OwnerOf(s.Name).Hidden {
				out = append(out, api.ImageSnapshot{
					Name: s.Name, Size: s.Size, Taken: time.Unix(0, s.Taken).UTC(),
					Unfinished: s.Unfinished, Stalled: s.Stalled, Damaged: s.Damaged, Unreadable: s.Unexamined,
					Unverified: s.Unverified,
				})
			}
		}
		return err
	})
	return out, err
}
