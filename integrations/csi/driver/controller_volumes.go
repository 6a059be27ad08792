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

// poolParameter is the key by which a storage class names its pool.
const poolParameter = "volume"

// minFree is the free space that a pool needs for a new or larger volume. A thin image could be
// made without any, but its first writes would fail.
const minFree = 64 << 20

// checkParameters refuses keys other than known and those that Kubernetes adds.
func checkParameters(parameters map[string]string, known ...string) error {
	for key := range parameters {
		if !slices.Contains(known, key) && !strings.HasPrefix(key, "csi.storage.k8s.io/") {
			return invalid("the class has the unknown parameter %.64q", key)
		}
	}
	return nil
}

// findPool returns the named pool or, without a name, the only one that the token sees.
func findPool(ctx context.Context, client *api.Client, name string) (api.Volume, error) {
	pools, err := client.Volumes(ctx)
	if err != nil {
		return api.Volume{}, err
	}
	var names []string
	for _, p := range pools {
		if p.Name == name || name == "" && len(pools) == 1 {
			return p, nil
		}
		names = append(names, p.Name)
	}
	return api.Volume{}, invalid("the parameter %s is %.64q, but the token has rights to the Lunar volumes %q", poolParameter, name, names)
}

func checkSpace(pool api.Volume) error {
	if pool.Size > 0 && pool.Free < minFree { // the size of an unavailable pool is 0
		return status.Errorf(codes.ResourceExhausted, "Lunar volume %s is full, with %s free: grow it, or delete images or snapshots",
			pool.Name, api.FormatSize(pool.Free))
	}
	return nil
}

// sourceID returns the ID of what a new volume is cloned from, or "".
func sourceID(s *csi.VolumeContentSource) (string, error) {
	if from := s.GetSnapshot(); from != nil {
		return from.GetSnapshotId(), checkSnapshotID(from.GetSnapshotId())
	}
	if from := s.GetVolume(); from != nil {
		return from.GetVolumeId(), checkVolumeID(from.GetVolumeId())
	}
	if s != nil {
		return "", invalid("the content source is neither a volume nor a snapshot")
	}
	return "", nil
}

// CreateVolume implements csi.ControllerServer.
func (c *Controller) CreateVolume(ctx context.Context, r *csi.CreateVolumeRequest) (*csi.CreateVolumeResponse, error) {
	size, sizeErr := chooseSize(r.GetCapacityRange(), r.GetVolumeCapabilities()...)
	source, sourceErr := sourceID(r.GetVolumeContentSource())
	limit, limitErr := classLimit(r.GetParameters())
	err := cmp.Or(required("name", r.GetName()), checkCapabilities(r.GetVolumeCapabilities()...),
		checkParameters(r.GetParameters(), poolParameter, iopsParameter, bandwidthParameter, burstParameter),
		checkParameters(r.GetMutableParameters()), sizeErr, sourceErr, limitErr)
	if err != nil {
		return nil, err
	}
	client, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}
	p := volumePlan{client: client, size: size, capacity: r.GetCapacityRange()}
	if p.source, err = c.resolve(ctx, client, source, locateSettled); err != nil {
		return nil, err
	}
	file := storedName(r.GetName()) + ".img"
	id, err := c.newID(ctx, client, r.GetParameters()[poolParameter], source, p.source,
		c.options.Folder+"/"+limitFolder(limit)+file)
	if err != nil {
		return nil, err
	}
	name := presentName(c.relocated, id)
	if p.pool, err = findPool(ctx, client, poolOf(name)); err != nil {
		return nil, err
	}
	if err := ensureLimit(ctx, client, strings.TrimSuffix(name, file), limit); err != nil {
		return nil, err
	}
	out := &csi.Volume{VolumeId: id, ContentSource: r.GetVolumeContentSource()}
	return &csi.CreateVolumeResponse{Volume: out}, c.locks.with(id, func() (err error) {
		if p.id, err = c.resolve(ctx, client, id, locate); err != nil {
			return err
		}
		image, err := p.ensure(ctx)
		out.CapacityBytes = image.Size
		return err
	})
}

// volumePlan is a checked request for a volume.
type volumePlan struct {
	client     *api.Client
	pool       api.Volume
	id, source string
	size       int64
	capacity   *csi.CapacityRange
}

// ensure creates the image, or completes the work of an earlier call.
func (p *volumePlan) ensure(ctx context.Context) (api.Image, error) {
	image, err := p.client.Image(ctx, p.id)
	switch {
	case isNotFound(err):
		return p.create(ctx)
	case err != nil:
		return image, err
	case p.source != "" && image.Size < p.size:
		return p.client.ChangeImage(ctx, p.id, api.ChangeImage{Size: p.size, GrowOnly: true})
	case image.Size < p.capacity.GetRequiredBytes() || image.Size > sizeLimit(p.capacity):
		return image, status.Errorf(codes.AlreadyExists, "volume %s exists with %d bytes", p.id, image.Size)
	}
	return image, nil
}

func (p *volumePlan) create(ctx context.Context) (api.Image, error) {
	if err := checkSpace(p.pool); err != nil {
		return api.Image{}, err
	}
	if err := checkNotStandby(ctx, p.client, p.id); err != nil {
		return api.Image{}, err
	}
	if p.source == "" {
		return p.client.CreateImage(ctx, api.CreateImage{Image: p.id, Size: p.size})
	}
	image, err := p.client.CreateImage(ctx, api.CreateImage{Image: p.id, From: p.source})
	switch {
	case err != nil:
		return image, err
	case image.Size > sizeLimit(p.capacity):
		err = status.Errorf(codes.OutOfRange, "%s has %d bytes, which exceeds the limit", p.source, image.Size)
	case image.Size < p.size:
		image, err = p.client.ChangeImage(ctx, p.id, api.ChangeImage{Size: p.size, GrowOnly: true})
	}
	if err != nil && status.Code(toStatus(err)) != codes.Unavailable {
		// After a refusal, Kubernetes assumes that there is no volume.
		if left := p.client.DeleteImage(ctx, p.id, true); left != nil {
			err = status.Errorf(codes.Unavailable, "%v; the clone could not be deleted: %v", err, left)
		}
	}
	return image, err
}

// DeleteVolume implements csi.ControllerServer. The volume's snapshots and clones stay. lunard
// refuses a volume that is published.
func (c *Controller) DeleteVolume(ctx context.Context, r *csi.DeleteVolumeRequest) (*csi.DeleteVolumeResponse, error) {
	id, out := r.GetVolumeId(), &csi.DeleteVolumeResponse{}
	if checkVolumeID(id) != nil {
		return out, required("volume ID", id)
	}
	return out, c.changeAt(ctx, id, locateSettled, func(client *api.Client, id string) error {
		if err := c.checkNotInferred(ctx, client, r.GetVolumeId(), id); err != nil {
			return err
		}
		if c.owns(r.GetVolumeId()) {
			return ignoreMissing(ctx, client, id, client.DeleteImage(ctx, id, true))
		}
		if _, err := client.Image(ctx, id); err != nil {
			return ignoreMissing(ctx, client, id, err)
		}
		return status.Errorf(codes.FailedPrecondition, "%s is outside the driver's folder %s: delete it with lunarctl", id, c.options.Folder)
	})
}

// ControllerExpandVolume implements csi.ControllerServer. It never shrinks a volume.
func (c *Controller) ControllerExpandVolume(ctx context.Context, r *csi.ControllerExpandVolumeRequest) (
	*csi.ControllerExpandVolumeResponse, error,
) {
	if r.GetCapacityRange().GetRequiredBytes() == 0 {
		return nil, invalid("the new size is missing")
	}
	id := r.GetVolumeId()
	size, err := chooseSize(r.GetCapacityRange())
	if err := cmp.Or(required("volume ID", id), err, checkVolumeID(id)); err != nil {
		return nil, err
	}
	out := &csi.ControllerExpandVolumeResponse{NodeExpansionRequired: true} // a map must grow too
	return out, c.changeAt(ctx, id, locate, func(client *api.Client, id string) error {
		image, err := client.Image(ctx, id)
		if out.CapacityBytes = image.Size; err != nil || image.Size >= size {
			return err
		}
		pool, err := findPool(ctx, client, image.Volume)
		if err := cmp.Or(err, checkSpace(pool)); err != nil {
			return err
		}
		image, err = client.ChangeImage(ctx, id, api.ChangeImage{Size: size, GrowOnly: true})
		out.CapacityBytes = image.Size
		return err
	})
}

// ValidateVolumeCapabilities implements csi.ControllerServer.
func (c *Controller) ValidateVolumeCapabilities(ctx context.Context, r *csi.ValidateVolumeCapabilitiesRequest) (
	*csi.ValidateVolumeCapabilitiesResponse, error,
) {
	id, wanted := r.GetVolumeId(), r.GetVolumeCapabilities()
	if len(wanted) == 0 {
		return nil, checkCapabilities()
	}
	if err := cmp.Or(required("volume ID", id), checkVolumeID(id)); err != nil {
		return nil, err
	}
	client, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}
	if id, err = c.resolve(ctx, client, id, locate); err != nil {
		return nil, err
	}
	if _, err := client.Image(ctx, id); err != nil {
		return nil, err
	}
	out := &csi.ValidateVolumeCapabilitiesResponse{Message: status.Convert(checkCapabilities(wanted...)).Message()}
	if out.Message == "" {
		out.Confirmed = &csi.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: wanted}
	}
	return out, nil
}

// GetCapacity implements csi.ControllerServer.
func (c *Controller) GetCapacity(ctx context.Context, r *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	client, err := c.connect(ctx)
	if err != nil {
		return nil, err
	}
	pools, err := client.Volumes(ctx)
	out := &csi.GetCapacityResponse{}
	wanted := poolOf(presentName(c.relocated, c.classPool(r.GetParameters()[poolParameter])+"/"+c.options.Folder))
	for _, p := range pools {
		if p.Name == cmp.Or(wanted, p.Name) && checkSpace(p) == nil {
			out.AvailableCapacity += p.Free
		}
	}
	return out, err
}
