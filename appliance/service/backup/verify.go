package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/dbsave"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/problemkind"
	"lunar/datapath/protocol"
	"lunar/internal/pace"
)

// maxFileAlerts bounds the alerts that one verification raises for a volume's files that it cannot mark.
const maxFileAlerts = 32

// verifyRun is one `backup verify`. It holds nothing, so backups go on.
type verifyRun struct {
	svc     *Service
	order   api.VerifyBackup
	options destination.Options
	job     *operation.Job
	result  archive.Verification
}

// VerifyBackup serves POST /v1/backup-points/verify.
func (svc *Service) VerifyBackup(ctx context.Context, order api.VerifyBackup) (api.BackupVerification, error) {
	if order.ReadPercent < 0 || order.ReadPercent > 100 {
		return api.BackupVerification{}, api.Errorf(api.Invalid, "%d%% is not a valid percentage of files to read",
			order.ReadPercent).
			WithHint("use 0 to 100")
	}
	if err := api.CheckBandwidth(order.Bandwidth); err != nil {
		return api.BackupVerification{}, err
	}
	r := &verifyRun{svc: svc, order: order, options: destination.Options{Location: order.From, EnvFile: order.EnvFile}}
	ctx, r.job = svc.deps.Jobs.Start(ctx, "backup.verify", cmp.Or(order.Volume, order.From), 0)
	defer svc.deps.Jobs.End(r.job)
	err := svc.withDestination(ctx, order.From, order.EnvFile, order.TimeoutNS, r.verify)
	if api.CodeOf(err) != api.Invalid {
		r.record(ctx, cmp.Or(err, r.result.Err()))
	}
	if err == nil && !order.Report {
		err = r.result.Err()
	}
	return r.result.BackupVerification, err
}

func (r *verifyRun) record(ctx context.Context, failure error) {
	event := records.Event{Kind: "backup.verify", Text: "the backups at " + r.order.From + " were verified"}
	if v := r.namedVolume(); v != nil {
		event.Volume = v.Name()
	}
	if failure != nil {
		event.Severity = records.SeverityError
		event.Text = fmt.Sprintf("the verification of the backups at %s has failed: %v", r.order.From, failure)
	}
	r.svc.deps.Events.Record(context.WithoutCancel(ctx), event)
}

// namedVolume returns the cluster's volume that the order names, or nil.
func (r *verifyRun) namedVolume() *volumes.Volume {
	if r.order.VolumeID != "" {
		return r.svc.deps.Volumes.ByID(r.order.VolumeID)
	}
	v, _ := r.svc.deps.Volumes.ByName(r.order.Volume) // it need not exist
	return v
}

func (r *verifyRun) verify(ctx context.Context, s destination.Store) (err error) {
	o := archive.VerifyOptions{Volume: r.order.Volume, VolumeID: r.order.VolumeID, ReadPercent: r.order.ReadPercent}
	o.Progress = func(done, total int64) { r.svc.deps.Jobs.SetTotal(r.job, total); r.job.SetDone(done) }
	if o.VolumeID != "" {
		o.Volume = "" // the folder may have an earlier name
	}
	turns, inTurns := r.svc.deps.DB.ScheduleStore(), o.ReadPercent%100 != 0
	turn := shortHash(r.options.Identity()) + "-" + cmp.Or(o.VolumeID, shortHash(o.Volume))
	if inTurns {
		if o.FirstSlot, err = turns.VerifyTurn(ctx, turn); err != nil {
			return err
		}
	}
	// A volume that gets its first backup meanwhile must not count as lost.
	expected := r.backedUpVolumes(ctx)
	paced := pacedStore{s, pace.New(r.order.Bandwidth)}
	r.result, err = archive.Verify(ctx, r.svc.withAlertedMarks(ctx, paced, r.options), o)
	_, noPoints := errors.AsType[archive.NoPointsError](err)
	if err != nil && !noPoints {
		return err
	}
	if inTurns && len(r.result.Folders) > 0 && !r.result.RepeatShare {
		if err := turns.SetVerifyTurn(ctx, turn, r.result.NextSlot); err != nil {
			r.warnf("the next verification reads the same subset of files again: %v", err)
		}
	}
	for _, f := range r.result.Folders {
		r.reportFolder(ctx, f)
	}
	r.reportPlain(ctx, s)
	if r.order.Volume == "" {
		if err := r.verifyDatabases(ctx, s); err != nil {
			return err
		}
	}
	if noPoints && len(r.result.Volumes) == 0 {
		return err
	} else if noPoints {
		r.warnf("the destination has saved databases, but no restore point")
	}
	r.reportAbsent(expected)
	r.result.OK = len(r.result.Faults) == 0
	return nil
}

// reportPlain fails a folder that a restore would refuse. A schedule does not warn of a password that
// is only set, or it would in every run.
func (r *verifyRun) reportPlain(ctx context.Context, s destination.Store) {
	for _, v := range r.result.Volumes {
		warnings, refusal := r.svc.checkPlain(ctx, s, r.order.From, r.order.EnvFile, v.Folder)
		if refusal != nil {
			r.result.Faults = append(r.result.Faults, api.BackupFault{File: v.Folder, Reason: refusal.Message})
		} else if r.order.VolumeID == "" {
			r.result.Warnings = slices.Compact(append(r.result.Warnings, warnings...))
		}
	}
}

// verifyDatabases adds the folders of saved databases to the result.
func (r *verifyRun) verifyDatabases(ctx context.Context, s destination.Store) error {
	o := r.options
	o.Named = r.svc.deps.Named
	if err := o.LoadPassphrase(ctx); err != nil {
		return err
	}
	folders, faults, err := dbsave.Destination{Store: s, Options: o}.Verify(ctx, r.order.ReadPercent > 0)
	if err != nil && ctx.Err() == nil && len(r.result.Faults) > 0 {
		return nil // the faults tell more, and it has failed anyway
	}
	r.result.Volumes, r.result.Faults = append(r.result.Volumes, folders...), append(r.result.Faults, faults...)
	return err
}

func (r *verifyRun) warnf(format string, args ...any) {
	r.result.Warnings = append(r.result.Warnings, fmt.Sprintf(format, args...))
}

// backedUpVolumes returns the wanted volumes of this cluster whose snapshots show a backup to the destination.
func (r *verifyRun) backedUpVolumes(ctx context.Context) (found []*volumes.Volume) {
	ctx, cancel := context.WithTimeout(ctx, backupEndLimit)
	defer cancel()
	prefix, named := SnapshotPrefix(r.order.From, r.order.EnvFile), r.namedVolume()
	isBase := func(s protocol.Snapshot) bool { return strings.HasPrefix(s.Name, prefix) }
	for _, v := range r.svc.deps.Volumes.All() {
		if r.order.Volume != "" && v != named {
			continue
		}
		// The volume may be offline.
		_ = r.svc.deps.Volumes.With(v.Name(), func(_ *volumes.Volume, att *volumes.Attachment) error {
			all, err := att.IO.SnapshotEntries(ctx)
			if slices.ContainsFunc(all, isBase) {
				found = append(found, v)
			}
			return err
		})
	}
	return found
}

// reportAbsent keeps the points of other volumes from passing for those that this cluster has written.
func (r *verifyRun) reportAbsent(expected []*volumes.Volume) {
	absent := func(v *volumes.Volume) bool {
		isIt := func(f api.VerifiedVolume) bool { return strings.HasSuffix(f.Folder, "-"+v.ID) }
		unread := func(f api.BackupFault) bool { return strings.HasSuffix(f.File, "-"+v.ID) }
		return !slices.ContainsFunc(r.result.Volumes, isIt) && !slices.ContainsFunc(r.result.Faults, unread)
	}
	for _, v := range expected {
		isIts := func(folder string) bool { return strings.HasSuffix(folder, "-"+v.ID) }
		if slices.ContainsFunc(r.result.Begun, isIts) {
			r.warnf("volume %s has no restore point yet: its first backup is in progress, or was interrupted", v.Name())
		} else if absent(v) {
			r.result.Faults = append(r.result.Faults, api.BackupFault{File: v.Name() + "-" + v.ID,
				Reason: "volume " + v.Name() + " was backed up to this destination, but has no restore point " +
					"there; if that is intended, delete its " +
					"snapshot " + SnapshotPrefix(r.order.From, r.order.EnvFile) + "…"})
		}
	}
	// A destination that is itself a volume's folder does not tell the ID.
	if v := r.namedVolume(); v != nil && absent(v) && r.result.Volumes[0].Folder != "." {
		r.warnf("these backups belong to a different volume than this cluster's %s", v.Name())
	}
}

// reportFolder raises the alerts that a restore would, if a run of this cluster can mend the damage.
func (r *verifyRun) reportFolder(ctx context.Context, f archive.VerifiedFolder) {
	v := r.svc.deps.Volumes.ByID(f.VolumeID)
	if n := len(f.Unmarked); n > maxFileAlerts || n > 0 && v == nil {
		r.warnf("the destination cannot record %d damaged files of %s: use --full for its next backup", n, f.Volume)
	} else if n > 0 {
		r.warnf("the damage cannot be recorded at the destination, so use --full for the next backup of %s if it "+
			"runs on another cluster or uses another name for the destination", f.Volume)
	}
	if v == nil {
		return
	}
	subject := problemSubject(v, r.options)
	for _, file := range f.Unmarked[:min(len(f.Unmarked), maxFileAlerts)] {
		r.svc.deps.Alerts.Raise(ctx, problemkind.BackupDamaged.Newf(fileSubject(subject, file),
			"at %s, %s is damaged", r.order.From, file))
	}
	live, offline := r.svc.deps.Images.Images(ctx, v.Name())
	exists := map[string]bool{}
	for i := range live {
		exists[archive.StoredPath(live[i].Path)] = true
	}
	mayExist := func(path string) bool { return exists[path] || offline != nil }
	r.svc.alertUnprotected(ctx, v, r.options, f.Catalog, mayExist)
	r.svc.deps.PointsSeen(ctx, v.ID, r.options, f.DescribePoints())
}
