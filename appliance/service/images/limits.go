package images

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/filesystem"
)

// maxLimitPath is the kernel's bound on a path, in bytes.
const maxLimitPath = 4096

// LimitToAPI converts a stored limit.
func LimitToAPI(l records.IOLimit) api.IOLimit {
	return api.IOLimit{IOPS: l.IOPS, Bandwidth: l.Bandwidth, BurstNS: int64(l.Burst)}
}

// CheckLimit refuses a limit that is out of range, or a path that cannot have one.
func CheckLimit(path string, l records.IOLimit) error {
	if err := checkLimitPath(path); err != nil {
		return err
	}
	return LimitToAPI(l).Check()
}

func checkLimitPath(path string) error {
	name := strings.TrimSuffix(path, "/")
	if path == "" || len(path) <= maxLimitPath && utf8.ValidString(path) && filesystem.CheckPath(name) == nil &&
		!IsReserved(name) {
		return nil
	}
	return api.Errorf(api.Invalid, "%.200q is not a valid image or folder path for a QoS limit", path).
		WithHint("write it as VOLUME/PATH, VOLUME/FOLDER/ or VOLUME")
}

// describeLimit returns the limit in effect at path, and whether one is set there or above.
func describeLimit(r *records.Volume, path string) (api.ImageLimit, bool) {
	limit, setAt, found := r.FindIOLimit(path)
	out := api.ImageLimit{Volume: r.Name, Path: path, IOLimit: LimitToAPI(limit)}
	if out.Exempt = found && limit == (records.IOLimit{}); found && setAt != path {
		out.From = r.Name + "/" + setAt
	}
	return out, found
}

func limitInEffect(r *records.Volume, path string) *api.ImageLimit {
	if limit, found := describeLimit(r, path); found {
		return &limit
	}
	return nil
}

// ImageLimits serves GET /v1/limits.
func (svc *Service) ImageLimits(ctx context.Context, volume string) ([]api.ImageLimit, error) {
	return volumes.Collect(ctx, svc.deps.Volumes, volume, func(ctx context.Context, volume string) ([]api.ImageLimit, error) {
		v, err := svc.deps.Volumes.ByName(volume)
		if err != nil {
			return nil, err
		}
		r, out := svc.deps.Settings.latestRecord(ctx, v), []api.ImageLimit{}
		for _, path := range slices.Sorted(maps.Keys(r.OwnIOLimits())) {
			out = append(out, *limitInEffect(&r, path))
		}
		return out, nil
	})
}

// ImageLimit serves GET /v1/limits/{volume}.
func (svc *Service) ImageLimit(ctx context.Context, volume, path string) (api.ImageLimit, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err == nil {
		err = svc.checkLimitable(ctx, volume, path)
	}
	if err != nil {
		return api.ImageLimit{}, err
	}
	r := svc.deps.Settings.latestRecord(ctx, v)
	out, _ := describeLimit(&r, path)
	return out, nil
}

// checkLimitable refuses a path unless it is an image, or could be a folder. A folder need not exist yet.
func (svc *Service) checkLimitable(ctx context.Context, volume, path string) error {
	if err := checkLimitPath(path); err != nil || path == "" {
		return err
	}
	name, isFolder := strings.CutSuffix(path, "/")
	image, err := svc.Image(ctx, volume, name)
	var refusal *api.Error
	switch {
	case isFolder && err == nil:
		return api.Errorf(api.Invalid, "%s/%s is an image, not a folder", volume, name).
			WithHint("omit the trailing slash")
	case isFolder:
		return nil
	case err == nil && image.Path != path:
		return api.Errorf(api.Invalid, "%s/%s is a snapshot, which has no limit of its own", volume, path)
	case errors.As(err, &refusal) && (refusal.Code == api.NotFound || refusal.Code == api.Invalid):
		return api.Errorf(refusal.Code, "%s", refusal.Message).WithHint("a folder path must end with a slash")
	}
	return err
}

// SetImageLimit serves PUT /v1/limits/{volume}.
func (svc *Service) SetImageLimit(
	ctx context.Context, volume, path string, r api.SetImageLimit,
) (api.ImageLimit, error) {
	if err := r.Check(); err != nil {
		return api.ImageLimit{}, err
	}
	if r.Exempt != (r.IOLimit == api.IOLimit{}) {
		return api.ImageLimit{}, api.Errorf(api.Invalid, "specify IOPS, a bandwidth or both, or else an exemption")
	}
	v, err := svc.deps.Volumes.ByName(volume)
	if err == nil {
		err = svc.checkLimitable(ctx, volume, path)
	}
	if err != nil {
		return api.ImageLimit{}, operation.APIError(err)
	}
	limit := records.IOLimit{IOPS: r.IOPS, Bandwidth: r.Bandwidth, Burst: time.Duration(r.BurstNS)}
	return svc.changeLimit(ctx, v, path, func(record *records.Volume) error {
		return record.SetIOLimits(map[string]records.IOLimit{path: limit})
	})
}

// ClearImageLimit serves DELETE /v1/limits/{volume}. It also clears the limit of an image that is gone.
func (svc *Service) ClearImageLimit(ctx context.Context, volume, path string) (api.ImageLimit, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return api.ImageLimit{}, err
	}
	r := svc.deps.Settings.latestRecord(ctx, v)
	if _, set := r.OwnIOLimit(path); !set {
		if err := svc.checkLimitable(ctx, volume, path); err != nil {
			return api.ImageLimit{}, err
		}
	}
	return svc.changeLimit(ctx, v, path, func(record *records.Volume) error { record.ClearIOLimit(path); return nil })
}

// changeLimit stores a change of the limit at path, and records an event if it has changed anything.
func (svc *Service) changeLimit(
	ctx context.Context, v *volumes.Volume, path string, change func(*records.Volume) error,
) (out api.ImageLimit, err error) {
	var changed bool
	err = svc.deps.Settings.update(ctx, v, func(record *records.Volume) error {
		before, had := record.OwnIOLimit(path)
		err := change(record)
		after, has := record.OwnIOLimit(path)
		changed = before != after || had != has
		out, _ = describeLimit(record, path)
		return err
	})
	if err != nil || !changed {
		return out, err
	}
	subject := "image "
	if records.IsFolderPath(path) {
		subject = "each image in "
	}
	text := subject + out.Name() + " now has " + out.Summary()
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.limit", Volume: out.Volume, Text: text})
	return out, nil
}
