package export

import (
	"context"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// FindForward returns the forward of the image at a path of v, or nil if it has none. It refuses a name that an
// image has left: a caller who still uses that must not take the image for deleted, or for detached.
func FindForward(
	ctx context.Context, db *records.Catalog, names *volumes.Table, v *volumes.Volume, path string,
) (*records.Forward, error) {
	if path == "" {
		return nil, nil
	}
	all, err := db.MoveStore().Forwards(ctx, path)
	for i := range all {
		switch f := &all[i]; {
		case f.VolumeID == v.ID:
			return f, nil
		case f.Concerns(v.ID, v.Name()):
			return nil,
				api.Errorf(api.Refused, "image %s/%s has moved to volume %s", v.Name(), path, names.NameOf(f.VolumeID)).
					WithHint("upgrade the CSI driver so that it finds moved images")
		}
	}
	return nil, operation.APIError(err)
}

// attachedName returns the name of an image's target. After moves it is the one that the first volume gave it.
func (svc *Service) attachedName(ctx context.Context, v *volumes.Volume, path string) (string, error) {
	f, err := FindForward(ctx, svc.deps.DB.Catalog, svc.deps.Volumes, v, path)
	if f != nil {
		return attachedTarget(f.Former[0].ID, path), nil
	}
	return attachedTarget(v.ID, path), err
}
