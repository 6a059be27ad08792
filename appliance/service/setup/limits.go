package setup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/internal/words"
	"lunar/appliance/service/images"
)

// maxLimits bounds the limits of a Description. That of a replica has one more than its volume: the inherited one.
const maxLimits = records.MaxImageLimits + records.MaxFolderLimits + 1

// missingLimits returns the valid limits of d at whose paths the volume has none. It warns of those that differ.
func (p *Plan) missingLimits(d *Description) map[string]records.IOLimit {
	missing := map[string]records.IOLimit{}
	var invalid, differing []string
	for _, path := range slices.Sorted(maps.Keys(d.Limits)) {
		switch has, set := p.volume.OwnIOLimit(path); {
		case images.CheckLimit(path, d.Limits[path]) != nil:
			invalid = append(invalid, p.volume.Name+"/"+path)
		case !set:
			missing[path] = d.Limits[path]
		case has != d.Limits[path]:
			differing = append(differing, p.volume.Name+"/"+path)
		}
	}
	if len(invalid) > 0 {
		p.warn("invalid QoS limits are skipped: %d, starting with %.200q", len(invalid), invalid[0])
	}
	if len(differing) > 0 {
		p.warn("existing QoS limits that differ from the saved limits are kept: %d, starting with %.200q",
			len(differing), differing[0])
	}
	return missing
}

// applyLimits only logs that the volume has no room for the limits: its disks matter more.
func (svc *Service) applyLimits(ctx context.Context, p *Plan) error {
	if len(p.limits) == 0 {
		return nil
	}
	_, err := svc.deps.DB.UpdateVolume(ctx, p.volume.ID, func(v *records.Volume) error {
		missing := maps.Clone(p.limits)
		maps.DeleteFunc(missing, func(path string, _ records.IOLimit) bool { _, set := v.OwnIOLimit(path); return set })
		return v.SetIOLimits(missing)
	})
	text := fmt.Sprintf("volume %s: restored %s from its setup", p.volume.Name, words.Count(len(p.limits), "limit"))
	if errors.Is(err, store.ErrFull) {
		text = fmt.Sprintf("the QoS limits in the setup of volume %s are skipped: %v", p.volume.Name, err)
	} else if err != nil {
		return err
	}
	svc.deps.Events.Record(ctx, records.Event{Kind: "image.limit", Volume: p.volume.Name, Text: text})
	return nil
}
