package driver

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/timestamppb"

	"lunar/appliance/api"
)

// describeSnapshot counts only a finished snapshot as ready. Until then it depends on its image and on
// free space, and a repair may discard it.
func describeSnapshot(s *api.Snapshot) *csi.Snapshot {
	return &csi.Snapshot{
		SnapshotId: s.FullName(), SourceVolumeId: s.Volume + "/" + s.Path,
		SizeBytes: s.Size, CreationTime: timestamppb.New(s.Taken), ReadyToUse: !s.Unfinished && !s.Unreadable && s.Damaged == "",
	}
}

// CreateSnapshot implements csi.ControllerServer.
func (c *Controller) CreateSnapshot(ctx context.Context, r *csi.CreateSnapshotRequest) (*csi.CreateSnapshotResponse, error) {
	source, name := r.GetSourceVolumeId(), storedName(r.GetName())
	err := cmp.Or(required("name", r.GetName()), required("source volume ID", source),
		checkParameters(r.GetParameters()), checkVolumeID(source))
	if err != nil {
		return nil, err
	}
	id, out := source+"@"+name, &csi.CreateSnapshotResponse{}
	return out, c.changeAt(ctx, id, locateSettled, func(client *api.Client, present string) error {
		source := strings.TrimSuffix(present, "@"+name)
		// An earlier call's snapshot counts, even if the source is gone or the pool is full now.
		s, err := findSnapshot(ctx, client, source, name)
		if s == nil && err == nil {
			_, refusal := client.CreateSnapshot(ctx,
				api.CreateSnapshot{Images: []string{source}, Name: name, Wait: true})
			if s, err = findSnapshot(ctx, client, source, name); s == nil {
				return cmp.Or(err, refusal, status.Errorf(codes.Aborted,
					"snapshot %s was deleted immediately after its creation", id))
			}
		}
		switch {
		case err != nil:
			return err
		case s.Unverified:
			return status.Errorf(codes.FailedPrecondition, "snapshot %s is unverified: %s; to use its content: "+
				"lunarctl image clone --unverified", id, s.Damaged)
		case s.Damaged != "":
			return status.Errorf(codes.Internal, "snapshot %s is damaged, and can only be deleted: %s", id, s.Damaged)
		case s.Unreadable:
			return status.Errorf(codes.Unavailable, "snapshot %s cannot be read: check the pool's disk", id)
		case s.Unfinished:
			// Its time is not reported yet: if it were discarded, a repeated call would take a later one.
			// After ResourceExhausted, Kubernetes would assume that there is none.
			return status.Errorf(codes.Unavailable, "snapshot %s is not finished: %s", id, cmp.Or(s.Stalled, "wait"))
		}
		s.Volume, s.Path, _ = strings.Cut(r.GetSourceVolumeId(), "/")
		out.Snapshot = describeSnapshot(s)
		return nil
	})
}

// findSnapshot returns an image's snapshot, or nil.
func findSnapshot(ctx context.Context, client *api.Client, image, name string) (*api.Snapshot, error) {
	all, err := snapshotLister(image)(client, ctx, poolOf(image))
	if i := slices.IndexFunc(all, func(s api.Snapshot) bool { return s.FullName() == image+"@"+name }); i >= 0 {
		return &all[i], nil
	}
	return nil, err
}

// DeleteSnapshot implements csi.ControllerServer. Clones of the snapshot stay.
func (c *Controller) DeleteSnapshot(ctx context.Context, r *csi.DeleteSnapshotRequest) (*csi.DeleteSnapshotResponse, error) {
	id, out := r.GetSnapshotId(), &csi.DeleteSnapshotResponse{}
	if checkSnapshotID(id) != nil {
		return out, required("snapshot ID", id)
	}
	return out, c.changeAt(ctx, id, locateSettled, func(client *api.Client, id string) error {
		if err := c.checkNotInferred(ctx, client, r.GetSnapshotId(), id); err != nil {
			return err
		}
		return ignoreMissing(ctx, client, id, client.DeleteSnapshot(ctx, id, true))
	})
}
