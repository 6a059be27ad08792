package driver

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/api"
)

// pagePrefix begins a page token. The last ID of the previous page follows, so a token stays valid
// while objects come and go.
const pagePrefix = "after:"

type pageRequest interface {
	GetStartingToken() string
	GetMaxEntries() int32
}

// page sorts all by ID, and returns the requested part and the token of the next.
func page[T any](all []T, id func(*T) string, r pageRequest) (part []T, next string, err error) {
	after, ok := strings.CutPrefix(r.GetStartingToken(), pagePrefix)
	limit := int(r.GetMaxEntries())
	switch {
	case !ok && after != "":
		return nil, "", status.Errorf(codes.Aborted, "%.64q is not a valid page token", after)
	case limit < 0:
		return nil, "", invalid("the number of entries is negative")
	}
	all = slices.DeleteFunc(all, func(v T) bool { return id(&v) <= after })
	slices.SortFunc(all, func(a, b T) int { return cmp.Compare(id(&a), id(&b)) })
	if limit == 0 || len(all) <= limit {
		return all, "", nil
	}
	return all[:limit], pagePrefix + id(&all[limit-1]), nil
}

// collect lists one pool, or each if only is empty. The API's own list of all pools would silently
// omit one that is off line.
func collect[T any](ctx context.Context, c *Controller, only string, list func(*api.Client, context.Context, string) ([]T, error)) (
	all []T, err error,
) {
	client, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}
	pools, err := client.Volumes(ctx)
	for _, p := range pools {
		if only != "" && p.Name != only {
			continue
		}
		part, err := list(client, ctx, p.Name)
		if err != nil {
			return nil, err
		}
		all = append(all, part...)
	}
	return all, err
}

// ListVolumes implements csi.ControllerServer. It lists the driver's folder.
func (c *Controller) ListVolumes(ctx context.Context, r *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	all, err := collect(ctx, c, "", (*api.Client).Images)
	if err != nil {
		return nil, err
	}
	pools, err := c.firstPools(ctx)
	if err != nil {
		return nil, err
	}
	for i := range all {
		all[i].Volume, all[i].Path = c.splitID(pools, all[i].Name())
	}
	all = slices.DeleteFunc(all, func(i api.Image) bool { return !c.owns(i.Name()) })
	all, next, err := page(all, (*api.Image).Name, r)
	out := &csi.ListVolumesResponse{NextToken: next}
	for _, i := range all {
		out.Entries = append(out.Entries, &csi.ListVolumesResponse_Entry{Volume: &csi.Volume{VolumeId: i.Name(), CapacityBytes: i.Size}})
	}
	return out, err
}

// ListSnapshots implements csi.ControllerServer. A request with an ID also finds snapshots outside
// the driver's folder, so that they can be imported.
func (c *Controller) ListSnapshots(ctx context.Context, r *csi.ListSnapshotsRequest) (*csi.ListSnapshotsResponse, error) {
	id, source := r.GetSnapshotId(), r.GetSourceVolumeId()
	image, _, _ := strings.Cut(cmp.Or(id, source), "@")
	all, err := c.snapshotsByID(ctx, image)
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(s api.Snapshot) bool {
		if id == "" && source == "" {
			return !c.owns(s.FullName())
		}
		return id != "" && id != s.FullName() || source != "" && source != s.Volume+"/"+s.Path
	})
	all, next, err := page(all, (*api.Snapshot).FullName, r)
	out := &csi.ListSnapshotsResponse{NextToken: next}
	for _, s := range all {
		out.Entries = append(out.Entries, &csi.ListSnapshotsResponse_Entry{Snapshot: describeSnapshot(&s)})
	}
	return out, err
}

// snapshotsByID lists the snapshots of a volume, or with "" all, each with the pool that its ID has.
func (c *Controller) snapshotsByID(ctx context.Context, id string) ([]api.Snapshot, error) {
	client, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}
	image, err := c.resolve(ctx, client, id, locateSettled)
	if err != nil {
		return nil, err
	}
	all, err := collect(ctx, c, poolOf(image), snapshotLister(image))
	var pools map[string]string
	if err == nil && id == "" {
		pools, err = c.firstPools(ctx)
	}
	for i := range all {
		s := &all[i]
		if name := s.Volume + "/" + s.Path; name == image {
			s.Volume, s.Path, _ = strings.Cut(id, "/")
		} else {
			s.Volume, s.Path = c.splitID(pools, name)
		}
	}
	return all, err
}

// snapshotLister returns a function that lists at least the snapshots of an image, or with "" all of a pool.
func snapshotLister(image string) func(*api.Client, context.Context, string) ([]api.Snapshot, error) {
	if checkVolumeID(image) != nil {
		return (*api.Client).SnapshotEntries
	}
	return func(client *api.Client, ctx context.Context, pool string) (out []api.Snapshot, err error) {
		all, err := client.ImageSnapshots(ctx, image)
		for _, s := range all {
			path := strings.TrimPrefix(image, pool+"/")
			out = append(out, api.Snapshot{
				Volume: pool, Path: path, Name: s.Name, Size: s.Size, Taken: s.Taken,
				Unfinished: s.Unfinished, Stalled: s.Stalled, Damaged: s.Damaged, Unreadable: s.Unreadable,
				Unverified: s.Unverified,
			})
		}
		return out, err
	}
}
