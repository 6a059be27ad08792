package schedule

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/retention"
	"lunar/datapath/protocol"
)

// partSeries names the series of a part of the schedule's images. The retention spares the points of
// other series, so each part keeps all that the schedule promises.
func (a *taskAttempt) partSeries(part int) string {
	name := a.s.Name + "-" + a.s.ID[:8]
	if part > 0 {
		name += "-" + strconv.Itoa(part+1)
	}
	return name
}

// backupParts divides paths into parts that fit into a snapshot; some may be empty. A path stays in
// the part that has its newest copy, so that one retention counts all its copies.
func (a *taskAttempt) backupParts(ctx context.Context, paths []string) ([][]string, error) {
	if len(paths) <= protocol.MaxSnapshotImages {
		return [][]string{paths}, nil
	}
	points, err := a.deps.Backups.VolumePoints(ctx, a.s.To, a.s.EnvFile, a.s.VolumeID)
	if err != nil && api.CodeOf(err) != api.NotFound {
		return nil, err
	}
	slices.SortStableFunc(points, func(p, q api.BackupPoint) int { return p.Taken.Compare(q.Taken) })
	parts, partOf := make([][]string, len(points)+len(paths)/protocol.MaxSnapshotImages+1), map[string]int{}
	numbers := map[string]int{}
	for part := range parts {
		numbers[a.partSeries(part)] = part
	}
	for _, p := range points {
		if part, own := numbers[p.Series]; own {
			for _, file := range p.Images {
				_, path, _ := strings.Cut(file.Image, "/")
				partOf[path] = part
			}
		}
	}
	hasRoom := func(part []string) bool { return len(part) < protocol.MaxSnapshotImages }
	var others []string
	for _, path := range paths {
		if part, known := partOf[archive.StoredPath(path)]; known && hasRoom(parts[part]) {
			parts[part] = append(parts[part], path)
		} else {
			others = append(others, path)
		}
	}
	for _, path := range others {
		part := slices.IndexFunc(parts, hasRoom)
		parts[part] = append(parts[part], path)
	}
	return parts, nil
}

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

// backup writes a point for each part, of the images that the run has not saved yet. One that fails does
// not keep the others from being written.
func (a *taskAttempt) backup(ctx context.Context, paths []string) error {
	policy, err := retention.ParseStored(a.s.Keep)
	if err != nil {
		return err
	}
	var parts [][]string
	saved, failure := a.saved(ctx, paths)
	if failure == nil {
		a.count("images saved earlier in this run: %d", len(saved))
		parts, failure = a.backupParts(ctx, paths)
	}
	skipped := slices.Concat(saved, a.unreadable)
	for i, part := range parts {
		if len(part) == 0 || ctx.Err() != nil {
			continue
		}
		failure = cmp.Or(failure, a.aroundFailedHooks(without(part, skipped), func(some []string) error {
			r := api.RunBackup{Series: a.partSeries(i), Keep: policy.String()}
			if len(a.s.Paths) > 0 || len(some) < len(paths) {
				r.Images = fullNames(a.volume, some)
			}
			return a.writePoint(ctx, r)
		}))
	}
	if api.CodeOf(failure) == api.Unavailable { // a destination that is gone or hangs needs a person
		return api.Errorf(api.Failed, "%v", failure)
	}
	return cmp.Or(failure, a.written.doubt, ctx.Err())
}

// writePoint completes r from the schedule, and runs it.
func (a *taskAttempt) writePoint(ctx context.Context, r api.RunBackup) error {
	r.Volume, r.To, r.EnvFile, r.NoHooks, r.Zone = a.volume, a.s.To, a.s.EnvFile, a.s.NoHooks, a.s.Zone
	r.Scheduled = true
	run, err := a.deps.Backups.RunBackup(ctx, r)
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
