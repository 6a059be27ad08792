package setup

import (
	"context"
	"fmt"

	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/volumesetting"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/layout"
)

// Apply carries out a plan; its images must exist by now. After a failure, a new plan of the same
// description does the rest. Targets come last, so that no host sees a disk before all else is done.
func (svc *Service) Apply(ctx context.Context, p *Plan) error {
	for _, im := range p.images {
		if err := svc.deps.Targets.StoreDiskID(ctx, p.volume.Name, im.Path, im.diskID()); err != nil {
			return operation.APIError(fmt.Errorf("store the identity of %s: %w", im.Path, err))
		}
	}
	if err := svc.applySettings(ctx, p); err != nil {
		return operation.APIError(err)
	}
	if err := svc.applyLimits(ctx, p); err != nil {
		return operation.APIError(err)
	}
	if err := svc.applyForwards(ctx, p); err != nil {
		return operation.APIError(err)
	}
	for i := range p.targets {
		if err := svc.padDisks(ctx, p, p.targets[i].LUNs); err != nil {
			return err
		}
		if err := svc.applyTarget(ctx, &p.volume, &p.targets[i]); err != nil {
			return operation.APIError(err)
		}
	}
	return nil
}

// padDisks extends images to whole sectors of the volume, without which no LUN can serve them.
func (svc *Service) padDisks(ctx context.Context, p *Plan, luns []records.LUN) error {
	if !p.largerSectors {
		return nil
	}
	return svc.deps.Volumes.With(p.volume.Name, func(_ *volumes.Volume, att *volumes.Attachment) error {
		for _, l := range luns {
			f, err := att.IO.File(ctx, l.Path)
			if size := PaddedSize(att, f.Size); err == nil && size != f.Size {
				err = att.IO.Resize(ctx, l.Path, size, false)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// PaddedSize returns the size that Apply may give a disk on the volume.
func PaddedSize(att *volumes.Attachment, size int64) int64 {
	return layout.Range{Len: size}.Align(int64(sectorSize(att))).Len
}

func (svc *Service) applySettings(ctx context.Context, p *Plan) error {
	if p.settings != (records.VolumeSettings{}) || len(p.exempt) > 0 {
		_, err := svc.deps.DB.UpdateVolume(ctx, p.volume.ID, func(v *records.Volume) error {
			for _, setting := range volumesetting.All {
				setting.Fill(&v.VolumeSettings, p.settings)
			}
			for _, path := range p.exempt {
				if err := v.RestoreExemption(path); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	if p.waiting.Empty() {
		return nil
	}
	err := svc.deps.DB.WaitingStore().Update(ctx, p.volume.ID, func(w *records.WaitingSetup) error {
		p.addTo(w)
		return nil
	})
	if err == nil {
		svc.deps.Events.Record(ctx, records.Event{Kind: "volume.waiting", Volume: p.volume.Name,
			Text: fmt.Sprintf("hooks, schedules or tokens were imported with volume %s, and are disabled until "+
				"approved", p.volume.Name)})
	}
	return err
}

func (svc *Service) applyTarget(ctx context.Context, v *records.Volume, wanted *records.Target) error {
	err := svc.deps.DB.MergeTarget(ctx, wanted.Name, v.ID, func(all []records.Target) (records.Target, error) {
		return mergeTarget(all, wanted)
	})
	if err != nil {
		return err
	}
	var numbers []uint16
	for _, l := range wanted.LUNs {
		numbers = append(numbers, l.Number)
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "target.restore", Target: wanted.Name, Volume: v.Name,
		Text: fmt.Sprintf("target %s: LUNs %v of volume %s were restored", wanted.Name, numbers, v.Name)})
	return svc.deps.Targets.Serve(ctx, wanted.Name, numbers)
}
