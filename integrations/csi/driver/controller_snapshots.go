package driver

import (
	"cmp"
	"context"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"lunar/appliance/api"
)

func describeSnapshot(source string, s api.ImageSnapshot) *csi.Snapshot {
	return &csi.Snapshot{
		SnapshotId: source + "@" + s.Name, SourceVolumeId: source,
		SizeBytes: s.Size, CreationTime: timestamppb.New(s.Taken), ReadyToUse: true,
	}
}

// CreateSnapshot implements csi.ControllerServer.
func (c *Controller) CreateSnapshot(ctx context.Context, r *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	source, name := r.GetSourceVolumeId(), storedName(r.GetName())
	err := cmp.Or(required("name", r.GetName()), required("source volume ID", source),
		checkParameters(r.GetParameters(), ""), checkVolumeID(source))
	if err != nil {
		return nil, err
	}
	id, out := source+"@"+name, &csi.CreateSnapshotResponse{}
	return out, c.change(id, func(client *api.Client) error {
		if err := requireFeature(ctx, client, api.FeatureImageSnapshots); err != nil {
			return err
		}
		// An earlier call's snapshot counts, even if the source is gone or the pool is full now.
		_, refusal := client.CreateSnapshot(ctx, api.CreateSnapshot{Images: []string{source}, Name: name})
		all, err := client.ImageSnapshots(ctx, source)
		for _, s := range all {
			if s.Name == name {
				out.Snapshot = describeSnapshot(source, s)
				return nil
			}
		}
		return cmp.Or(err, refusal, status.Errorf(codes.Aborted, "snapshot %s was deleted just after it was taken", id))
	})
}

// DeleteSnapshot implements csi.ControllerServer. Clones of the snapshot stay.
func (c *Controller) DeleteSnapshot(ctx context.Context, r *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	id, out := r.GetSnapshotId(), &csi.DeleteSnapshotResponse{}
	if checkSnapshotID(id) != nil {
		return out, required("snapshot ID", id)
	}
	return out, c.change(id, func(client *api.Client) error {
		return ignoreMissing(ctx, client, id, client.DeleteSnapshot(ctx, id, true))
	})
}
