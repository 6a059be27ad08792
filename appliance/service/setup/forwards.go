package setup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
)

// Bounds of a forward that comes from elsewhere.
const (
	maxFormerVolumes = 16 // the first, since a handle has the first volume's name
	maxFormerName    = 255
)

func (svc *Service) captureForwards(ctx context.Context, d *Description, volumeID string) error {
	all, err := svc.deps.DB.MoveStore().Forwards(ctx, "")
	for _, f := range all {
		if f.VolumeID != volumeID {
			continue
		}
		if d.Forwards == nil {
			d.Forwards = map[string][]records.FormerVolume{}
		}
		d.Forwards[f.Path] = f.Former[:min(len(f.Former), maxFormerVolumes)]
	}
	return err
}

func (d *Description) checkForwards() error {
	malformed := func(v records.FormerVolume) bool {
		return !idForm.MatchString(v.ID) || v.Name == "" || len(v.Name) > maxFormerName || strings.Contains(v.Name, "/")
	}
	for path, former := range d.Forwards {
		if !fs.ValidPath(path) || len(former) == 0 || len(former) > maxFormerVolumes ||
			slices.ContainsFunc(former, malformed) {
			return fmt.Errorf("the earlier names of %.200q are malformed", path)
		}
	}
	return nil
}

// applyForwards lets Kubernetes find its moved volumes again. A name that leads to an existing image keeps its meaning.
func (svc *Service) applyForwards(ctx context.Context, p *Plan) error {
	if len(p.forwards) == 0 {
		return nil
	}
	moves := svc.deps.DB.MoveStore()
	present, err := moves.Forwards(ctx, "")
	if err != nil {
		return err
	}
	known := map[records.ImagePlace]bool{}
	for _, f := range present {
		known[f.ImagePlace] = true
	}
	stale := func(f *records.Forward) bool {
		v := svc.deps.Volumes.ByID(f.VolumeID)
		return v == nil || api.CodeOf(svc.findImage(ctx, v.Name(), f.Path)) == api.NotFound
	}
	for _, path := range slices.Sorted(maps.Keys(p.forwards)) {
		f := records.Forward{ImagePlace: records.ImagePlace{VolumeID: p.volume.ID, Path: path}, Former: p.forwards[path]}
		taken := func(v records.FormerVolume) bool {
			return v.Name != p.volume.Name && api.CodeOf(svc.findImage(ctx, v.Name, path)) != api.NotFound
		}
		switch {
		case known[f.ImagePlace]:
			continue
		case len(known) >= records.MaxForwards:
			err = store.ErrFull
		case slices.ContainsFunc(f.Former, taken):
			err = store.ErrInUse
		default:
			err = moves.RestoreForward(ctx, f, stale)
			known[f.ImagePlace] = true
		}
		if errors.Is(err, store.ErrInUse) || errors.Is(err, store.ErrFull) {
			p.warn("the Kubernetes handle %s/%s does not resolve to volume %s: %v",
				f.Former[0].Name, path, p.volume.Name, err)
		} else if err != nil {
			return err
		}
	}
	return nil
}

func (svc *Service) findImage(ctx context.Context, volume, path string) error {
	return svc.deps.Volumes.With(volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		_, err := att.IO.File(ctx, path)
		return operation.APIError(err)
	})
}
