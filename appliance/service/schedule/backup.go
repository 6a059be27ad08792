package schedule

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/retention"
)

// backupSeries names the series of the schedule's points.
func backupSeries(s *records.Schedule) string { return s.Name + "-" + s.ID[:8] }

// runPoints names the points that a node has written for one run. Their times would not tell, since they
// come from another clock than the run's start.
type runPoints struct {
	number  int64
	started time.Time
	names   []string
	doubt   error // of a point that may not restore, and that a retry would skip
}

// begin forgets the points of any other run.
func (p *runPoints) begin(run *records.ScheduleRun) *runPoints {
	if p.number != run.Number || !p.started.Equal(run.Started) {
		*p = runPoints{number: run.Number, started: run.Started}
	}
	return p
}

// saved returns the paths of which this run has left a good copy at the destination. Another copy would
// displace an older one.
func (a *taskAttempt) saved(ctx context.Context, paths []string) ([]string, error) {
	if len(a.written.names) == 0 {
		return nil, nil
	}
	points, err := a.deps.Backups.VolumePoints(ctx, a.s.To, a.s.EnvFile, a.s.VolumeID)
	good := map[string]bool{}
	for _, p := range points {
		if slices.Contains(a.written.names, p.Name) {
			for _, file := range p.Images {
				_, path, _ := strings.Cut(file.Image, "/")
				good[path] = good[path] || !file.Damaged
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return !good[archive.StoredPath(p)] }), err
}

// backup writes a point of the images that the run has not saved yet.
func (a *taskAttempt) backup(ctx context.Context, paths []string) error {
	policy, err := retention.Parse(a.s.Keep)
	if err != nil {
		return err
	}
	saved, failure := a.saved(ctx, paths)
	if failure == nil {
		a.count("images saved earlier in this run: %d", len(saved))
		if some := without(paths, slices.Concat(saved, a.unreadable)); len(some) > 0 {
			r := api.RunBackup{Series: backupSeries(a.s), Keep: policy.String()}
			if len(a.s.Paths) > 0 || len(some) < len(paths) {
				r.Images = fullNames(a.volume, some)
			}
			failure = a.writePoint(ctx, r, len(some))
		}
	}
	if api.CodeOf(failure) == api.Unavailable { // a destination that is gone or hangs needs a person
		return api.Errorf(api.Failed, "%v", failure)
	}
	return cmp.Or(failure, a.written.doubt, ctx.Err())
}

// backupEmpty writes a point without images, unless the volume has no points that it would supersede.
func (a *taskAttempt) backupEmpty(ctx context.Context) error {
	switch err := a.writePoint(ctx, api.RunBackup{Series: backupSeries(a.s)}, 0); api.CodeOf(err) {
	case api.NotFound:
		return nil
	case api.Unavailable:
		return api.Errorf(api.Failed, "%v", err)
	default:
		return err
	}
}

// writePoint completes r from the schedule, and runs it for that many images.
func (a *taskAttempt) writePoint(ctx context.Context, r api.RunBackup, images int) error {
	r.Volume, r.To, r.EnvFile, r.NoHooks, r.Zone = a.volume, a.s.To, a.s.EnvFile, a.s.NoHooks, a.s.Zone
	r.Compress, r.Encrypt, r.Bandwidth, r.Scheduled = a.s.Compress, a.s.Encrypt, a.s.Bandwidth, true
	if r.Extra = a.s.Current.Extra; r.Extra {
		r.Keep = ""
	}
	run, err := a.deps.Backups.RunBackup(ctx, r)
	if a.takeFailedHooks(&run); err != nil && run.Point.Name == "" && images > 0 && len(run.FailedHooks) == images {
		return nil // leftOutError has all there is to say
	}
	if run.Point.Name != "" { // also that of a run which has then found damage
		a.written.names = append(a.written.names, run.Point.Name)
		if !slices.ContainsFunc(run.Point.Images, func(f api.BackupFile) bool { return f.Damaged }) {
			a.written.doubt = cmp.Or(a.written.doubt, err)
		}
	}
	if err != nil {
		return err
	}
	a.warnings = append(a.warnings, run.Warnings...)
	for _, image := range run.LeftOut {
		a.notCopied = append(a.notCopied, strings.TrimPrefix(image, a.volume+"/"))
	}
	a.done = append(a.done, fmt.Sprintf("wrote %s; read %s", run.Point.Name, api.RoundSize(run.Read)))
	a.count("deleted %d", len(run.Expired))
	if len(run.Spared) > 0 {
		a.done = append(a.done, "kept older copies of "+strings.Join(run.Spared, ", "))
	}
	return nil
}
