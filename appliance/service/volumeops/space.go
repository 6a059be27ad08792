package volumeops

import (
	"context"
	"math"

	"lunar/appliance/api"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/images"
)

// VolumeSpace serves GET /v1/volumes/{volume}/space.
func (svc *Service) VolumeSpace(ctx context.Context, name string) (out api.VolumeSpace, err error) {
	err = svc.deps.Volumes.With(name, func(_ *volumes.Volume, att *volumes.Attachment) error {
		space, err := att.IO.Space(ctx)
		if err != nil {
			return err
		}
		out.Size, out.Free = space.Size, space.Free
		out.SnapshotReserve = space.SnapshotReserve
		files, err := att.IO.List(ctx)
		for _, f := range files {
			if !images.IsReserved(f.Path) {
				out.Promised += min(f.Size, math.MaxInt64-out.Promised) // one thin image may have 8 EiB
			}
		}
		return err
	})
	return out, err
}
