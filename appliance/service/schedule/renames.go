package schedule

import (
	"context"
	"fmt"
	"slices"
	"strings"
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
	all, err := svc.deps.Store.List(ctx)
	if err != nil {
		svc.deps.Log.Warn("no schedule follows a rename", "volume", r.Volume.Name(), "from", r.From, "error", err)
	}
	for _, s := range all {
		renamed := func(path string) bool { return images.IsWithin(path, r.From) }
		if !hasPaths(s) || !slices.ContainsFunc(s.Paths, renamed) || !utf8.ValidString(r.To) {
			continue
		}
		_, err := svc.deps.Store.Update(ctx, s.Name, func(s *records.Schedule) error { return follow(s, r) })
		text := fmt.Sprintf("schedule %s was updated for the rename of %s to %s", s.Name, r.From, r.To)
		if err != nil {
			text = fmt.Sprintf("schedule %s could not be updated for the rename of %s to %s: %v",
				s.Name, r.From, r.To, err)
		}
		svc.deps.Events.Record(ctx,
			records.Event{Kind: "schedule.change", Schedule: s.Name, Volume: r.Volume.Name(), Text: text})
	}
}

// follow also remembers the old names: programs and administrators replace an image by renaming it aside.
func follow(s *records.Schedule, r images.Rename) error {
	for i, path := range s.Paths {
		if s.VolumeID == r.Volume.ID && images.IsWithin(path, r.From) {
			s.Paths[i] = r.Apply(path)
			s.FormerPaths = append(slices.DeleteFunc(s.FormerPaths, func(p string) bool { return p == path }), path)
		}
	}
	s.FormerPaths = newestFormerPaths(s.FormerPaths)
	if len(strings.Join(s.Paths, ""))+len(s.To)+len(s.EnvFile) > maxSpecBytes {
		return invalid("its paths would exceed %d bytes", maxSpecBytes)
	}
	return nil
}

// newestFormerPaths drops the oldest names until the rest fits into a schedule's record.
func newestFormerPaths(paths []string) []string {
	size := 0
	for i, path := range slices.Backward(paths) {
		if size += max(len(path), 1); size > maxSpecBytes/4 {
			return paths[i+1:]
		}
	}
	return paths
}
