package schedule

import (
	"context"
	"fmt"
	"slices"
	"unicode/utf8"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/images"
)

// Renamed keeps an image or a folder in the schedules that name it, as one of the images.Followers. A schedule that
// does not follow reports the missing source at its next run.
func (svc *Service) Renamed(ctx context.Context, r images.Rename) {
	hasPaths := func(s records.Schedule) bool { return s.VolumeID == r.Volume.ID && len(s.Paths) > 0 }
	if known := svc.known.Load(); r.ByProgram && known != nil && !slices.ContainsFunc(*known, hasPaths) {
		return
	}
	all, _ := svc.deps.Store.List(ctx)
	for _, s := range all {
		renamed := func(path string) bool { return images.IsWithin(path, r.From) }
		if !hasPaths(s) || !slices.ContainsFunc(s.Paths, renamed) || !utf8.ValidString(r.To) {
			continue
		}
		_, err := svc.deps.Store.Update(ctx, s.Name, func(s *records.Schedule) error {
			for i := 0; hasPaths(*s) && i < len(s.Paths); i++ {
				s.Paths[i] = r.Apply(s.Paths[i])
			}
			return nil
		})
		text := fmt.Sprintf("schedule %s follows %s to %s", s.Name, r.From, r.To)
		if err != nil {
			text = fmt.Sprintf("schedule %s does not follow %s to %s: %v", s.Name, r.From, r.To, err)
		}
		svc.deps.Events.Record(ctx, records.Event{Kind: "schedule.change", Volume: r.Volume.Name(), Text: text})
	}
}
