package backup

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/problemkind"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/protocol"
)

// Limits of a run.
const (
	maxSeriesName = 128
	pendingLife   = 7 * 24 * time.Hour // then another series drops a point that nobody continues
)

// backupRun is one `backup run`. Its snapshots are named backup-to-DESTINATION-ID. The one of the
// last point stays on the volume: the next run finds the changes by comparing their extents.
type backupRun struct {
	*activeBackup
	source  runSource
	order   api.RunBackup
	options destination.Options
	policy  retention.Policy
	zone    *time.Location
	job     *operation.Job
	writer  *archive.Writer

	raised   []string        // the keys of all alerts when the run began
	instant  *takenSnapshot  // nil until the run has its snapshot
	refused  bool            // the volume has refused that snapshot
	retrying bool            // an earlier run has failed to write its point
	fresh    map[string]bool // the files of a full point that this run has completed

	bases archive.BaseIndex // for the point that is being written

	read   atomic.Int64
	total  int64 // bytes to read of the images that were begun
	result api.BackupRun
}

// CheckDestination refuses a destination that no run could use.
func CheckDestination(to string) error { return destination.Check(to) }

func (svc *Service) destinationOptions(location, envFile string, timeoutNS int64) (destination.Options, error) {
	o := destination.Options{Location: location, EnvFile: envFile, Home: filepath.Join(svc.deps.StateDir, "backup"),
		Timeout: cmp.Or(time.Duration(timeoutNS), api.BackupTimeout), Named: svc.deps.Named}
	if o.Timeout < time.Second || o.Timeout > api.BackupLimit {
		return o, api.Errorf(api.Invalid, "%v is not a valid timeout", o.Timeout).
			WithHint("use 1s to %v", api.BackupLimit)
	}
	return o, destination.Check(location)
}

func shortHash(text string) string { return fmt.Sprintf("%.4x", sha256.Sum256([]byte(text))) }

func hashOfImages(images []string) string {
	_, paths, _ := snapshot.ImagesOfOneVolume(images) // imagePaths reports the error
	slices.Sort(paths)
	return shortHash(strings.Join(paths, "\x00"))
}

func parseKeep(keep, zoneName string) (policy retention.Policy, zone *time.Location, err error) {
	zone = time.Local
	if policy, err = retention.Parse(keep); err == nil && zoneName != "" {
		zone, err = time.LoadLocation(zoneName)
	}
	if err != nil {
		err = api.Errorf(api.Invalid, "%v", err)
	}
	return policy, zone, err
}

// newRun validates a request.
func (svc *Service) newRun(order api.RunBackup) (r *backupRun, err error) {
	r = &backupRun{order: order}
	if r.options, err = svc.destinationOptions(order.To, order.EnvFile, order.TimeoutNS); err != nil {
		return nil, err
	}
	r.options.Encrypt, r.order.Compress = order.Encrypt, order.Compress && !r.options.Compresses()
	switch r.policy, r.zone, err = parseKeep(order.Keep, order.Zone); {
	case err != nil:
		return nil, err
	case len(order.Series) > maxSeriesName:
		return nil, api.Errorf(api.Invalid, "the name of a series must not exceed %d bytes", maxSeriesName)
	case len(order.Images) == 0:
		r.order.Series = cmp.Or(order.Series, "volume")
	default:
		r.order.Series = cmp.Or(order.Series, "images-"+hashOfImages(order.Images))
	}
	r.activeBackup, err = svc.newBackup(api.BeginBackup{
		Volume: order.Volume, Images: order.Images, NoHooks: order.NoHooks, LimitNS: int64(api.MaxBackupLimit),
		Bandwidth: order.Bandwidth,
	})
	if err != nil {
		return nil, err
	}
	if record := r.v.Record(); !record.Abilities().Snapshots {
		return nil, api.Errorf(api.Invalid,
			"volume %s uses %s, which does not support the snapshots that backups require",
			order.Volume, record.FileSystem).
			WithHint("move the images to a volume with XFS, or stop their VMs and use `lunarctl image export`")
	}
	r.source = r.activeBackup
	r.record.To, r.record.Snapshot, r.socket = order.To, r.snapshotPrefix()+r.record.ID, ""
	return r, nil
}

func (r *backupRun) snapshotPrefix() string {
	return SnapshotPrefix(r.options.Location, r.options.EnvFile)
}

// RunBackup serves POST /v1/backup-points.
func (svc *Service) RunBackup(ctx context.Context, order api.RunBackup) (api.BackupRun, error) {
	order.Extra = order.Extra || api.TokenOf(ctx) != nil // its series may be one that root prunes
	r, err := svc.newRun(order)
	if err == nil {
		err = r.encryptAsScheduled(ctx)
	}
	if err == nil {
		err = r.encryptWithPassphrase(ctx)
	}
	if err != nil {
		return api.BackupRun{}, err
	}
	ctx, leave, err := svc.registry.admit(ctx)
	if err != nil {
		return api.BackupRun{}, err
	}
	defer leave()
	ctx, r.job = svc.deps.Jobs.Start(ctx, "backup.run", order.Volume, 0)
	defer svc.deps.Jobs.End(r.job)
	write := func(ctx context.Context) error { return r.options.OutwaitLock(ctx, r.write) }
	err = operation.APIError(r.whileHeld(ctx, write))
	if order.Scheduled && api.CodeOf(err) == api.NotFound && r.writer == nil {
		return r.result, err // a volume without images is no news
	}
	r.result.Read = r.read.Load()
	if r.result.Point.Name != "" && !order.Scheduled {
		svc.deps.PointsSeen(ctx, r.v.ID, r.options, r.writer.DescribePoints())
	}
	_ = r.recordDestination(ctx) // the next run tries again
	outcome := fmt.Sprintf("has written point %s: %s, %s read, %s expired",
		r.result.Point.Name, words.Count(len(r.result.Point.Images), "image"), api.RoundSize(r.result.Read),
		words.Count(len(r.result.Expired), "point"))
	severity := records.SeverityInfo
	if len(r.result.LeftOut) > 0 {
		severity = records.SeverityWarning
		outcome += "; it lacks " + strings.Join(r.result.LeftOut, ", ")
	}
	if err != nil {
		severity = records.SeverityError
		outcome = "has failed: " + err.Error()
	}
	svc.deps.Events.Record(context.WithoutCancel(ctx), records.Event{Kind: "backup.run", Volume: r.v.Name(),
		Severity: severity,
		Text:     fmt.Sprintf("backup %s of volume %s to %s %s", r.record.ID, r.v.Name(), order.To, outcome)})
	if err == nil {
		r.reportLeftOut(ctx)
	}
	return r.result, err
}

// problemSubject stands for the backups of a volume at a destination.
func problemSubject(v *volumes.Volume, o destination.Options) problemkind.Subject {
	return problemkind.Subject{Name: v.Name(), ID: subjectID(v.ID, o)}
}

func subjectID(volumeID string, o destination.Options) string {
	return volumeID + "-" + shortHash(o.Identity())
}

// fileInfix begins the part of a subject's ID that stands for a file.
const fileInfix = "-file-"

// fileSubject stands for a damaged file that a restore could not mark at the destination. Its alert is
// the only record of that until a run has written it into the catalog.
func fileSubject(s problemkind.Subject, file string) problemkind.Subject {
	s.ID += fmt.Sprintf("%s%.8x", fileInfix, sha256.Sum256([]byte(file)))
	return s
}

// markAlertedFiles marks the files that have such an alert.
func (r *backupRun) markAlertedFiles(ctx context.Context) (err error) {
	if r.raised, err = r.svc.deps.Alerts.Keys(ctx); err != nil {
		return fmt.Errorf("look for alerts about damaged backups: %w", err)
	}
	subject := problemSubject(r.v, r.options)
	r.writer.MarkDamaged(func(file string) bool {
		return slices.Contains(r.raised, problemkind.BackupDamaged.Key(fileSubject(subject, file)))
	})
	return nil
}

// resolveAll resolves the alerts that the run has found raised, and whose subject's ID goes on with infix.
func (r *backupRun) resolveAll(ctx context.Context, infix string) {
	for _, key := range r.raised {
		if strings.Contains(key, problemSubject(r.v, r.options).ID+infix) {
			r.svc.deps.Alerts.Resolve(ctx, key)
		}
	}
}

func (r *backupRun) reportDamage(ctx context.Context, live volumeListing) {
	exists := func(path string) bool { _, ok := live.liveIDs[path]; return ok }
	r.svc.alertUnprotected(ctx, r.v, r.options, r.writer.Catalog, exists)
}

// alertUnprotected raises an alert while the newest copy of an image that exists is damaged.
func (svc *Service) alertUnprotected(
	ctx context.Context, v *volumes.Volume, at destination.Options, c *archive.Catalog, exists func(path string) bool,
) {
	var paths []string
	for _, im := range c.Unprotected() {
		if exists(im.Path) {
			paths = append(paths, im.Path)
		}
	}
	subject := problemSubject(v, at)
	if len(paths) == 0 {
		svc.deps.Alerts.Resolve(ctx, problemkind.BackupDamaged.Key(subject))
		return
	}
	svc.deps.Alerts.Raise(ctx, problemkind.BackupDamaged.Newf(subject, "at %s, the newest backup of %s is damaged",
		at.Location, strings.Join(paths, ", ")))
}

// imagesInfix begins the part of a subject's ID that stands for a choice of images.
const imagesInfix = "-images-"

// reportLeftOut raises an alert for an incomplete point. A complete one of the same images resolves it,
// and so does one of the whole volume.
func (r *backupRun) reportLeftOut(ctx context.Context) {
	subject := problemSubject(r.v, r.options)
	if len(r.order.Images) > 0 {
		subject.ID += imagesInfix + hashOfImages(r.order.Images)
	}
	switch {
	case len(r.result.LeftOut) == 0:
		r.svc.deps.Alerts.Resolve(ctx, problemkind.BackupIncomplete.Key(subject))
		if len(r.order.Images) == 0 {
			r.resolveAll(ctx, imagesInfix)
		}
	case !r.order.Scheduled:
		r.svc.deps.Alerts.Raise(ctx, problemkind.BackupIncomplete.Newf(subject, "the backup to %s does not include %s",
			r.order.To, strings.Join(r.result.LeftOut, ", ")))
	}
}

// whileHeld runs work as a backup that is listed and can be ended. Its hold excludes other runs of
// the volume to the destination, on all nodes.
func (r *backupRun) whileHeld(ctx context.Context, work func(context.Context) error) error {
	defer func() { //nolint:contextcheck // it must not end early
		r.cleanupErr = r.cleanUp(false)
		r.svc.registry.remove(r.record.ID, endReason{Reason: "its run has ended"})
		close(r.done)
	}()
	limited, cancel := context.WithTimeout(ctx, backupBeginLimit)
	defer cancel()
	if err := r.holdAs(limited, ".to-"+shortHash(r.options.Identity())); err != nil {
		return err
	}
	if err := r.svc.registry.add(r.activeBackup); err != nil {
		return err
	}
	ctx, interrupt := context.WithCancelCause(ctx)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		interrupt(api.Errorf(api.Failed, "the backup was ended: %s", r.awaitEnd().Reason).
			WithHint("the next run resumes the backup"))
	}()
	defer func() { r.requestEnd(endReason{}); <-watched }()
	err := work(ctx)
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// write is the work of a run.
func (r *backupRun) write(ctx context.Context) error {
	if _, err := r.source.imagePaths(ctx); api.CodeOf(err) == api.NotFound {
		return r.writeEmpty(ctx, err)
	} else if err != nil {
		return err
	}
	store, err := destination.Open(ctx, r.options)
	if err != nil {
		return err
	}
	defer store.Close()
	return r.writeTo(ctx, store)
}

// writeTo adds a point. If the destination is full, it applies the retention first, and tries once more.
func (r *backupRun) writeTo(ctx context.Context, store destination.Store) error {
	err := r.addPoint(ctx, store)
	if api.CodeOf(err) != api.Full || r.refused || r.policy.KeepsAll() || r.writer == nil {
		return err
	}
	freed, failed := r.makeRoom(ctx, store)
	if failed != nil || !freed {
		return errors.Join(err, failed)
	}
	return r.addPoint(ctx, store)
}

// addPoint completes an interrupted point, adds a new one, and applies the retention.
func (r *backupRun) addPoint(ctx context.Context, store destination.Store) error {
	interrupted, err := r.openArchive(ctx, store)
	if err != nil {
		return err
	}
	var p *archive.Point
	if r.instant != nil && interrupted != nil && interrupted.Snapshot == r.record.Snapshot { // of this run's first try
		p = interrupted
	} else if p, err = r.beginPoint(ctx, interrupted); err != nil {
		return err
	}
	if err := r.writePoint(ctx, p, *r.instant); err != nil {
		return err
	}
	return r.expire(ctx, p)
}

// beginPoint completes the interrupted point unless that is nil, and begins a new one with its snapshot.
func (r *backupRun) beginPoint(ctx context.Context, interrupted *archive.Point) (*archive.Point, error) {
	if r.retrying = interrupted != nil; r.retrying {
		if err := r.continuePoint(ctx, interrupted); err != nil {
			return nil, err
		}
	}
	// The catalog comes first: a snapshot without one means that the destination has gone.
	p := &archive.Point{Series: r.order.Series, Snapshot: r.record.Snapshot, Taken: time.Now().UTC()}
	p.Extra = r.order.Extra
	p.Full = r.order.Full || interrupted != nil && interrupted.Full
	if err := r.writer.Begin(ctx, p); err != nil || r.instant != nil {
		return p, err
	}
	taken, err := r.source.takeSnapshot(ctx)
	if r.result.FailedHooks = taken.failedHooks; err != nil {
		r.refused = true
		return nil, err
	}
	r.instant = &taken
	r.result.HoldNS, r.result.Warnings = taken.holdNS, append(r.result.Warnings, taken.warnings...)
	return p, nil
}

// expire deletes the snapshots and copies that the new point p has made needless, and judges the run.
func (r *backupRun) expire(ctx context.Context, p *archive.Point) error {
	live, err := r.listVolume(ctx)
	if err != nil {
		return err
	}
	r.warn("older snapshots for this destination are kept until the next run", r.deleteOldSnapshots(ctx, live))
	live.inform(r.writer)
	expired, err := r.writer.Prune(ctx, p.Series, r.policy, r.zone)
	if r.writer.MayHaveLost(ctx, p, err) {
		return err
	}
	r.result.Expired = append(r.result.Expired, expired...)
	r.result.Spared = r.fullNames(r.writer.Spared)
	r.result.Point = r.writer.Describe(p)
	r.reportDamage(ctx, live)
	r.resolveAll(ctx, fileInfix) // the stored catalog has those marks
	if i := slices.IndexFunc(r.result.Point.Images, func(f api.BackupFile) bool { return f.Damaged }); i >= 0 {
		if !errors.Is(err, qcow2.ErrDamaged) {
			err = fmt.Errorf("a file that %s needs %w", r.result.Point.Images[i].Image, qcow2.ErrDamaged)
		}
	}
	return r.judgePrune(err)
}

// judgePrune returns the run's error for one of Prune. A file that cannot be read may be one that the
// new point needs; all else only leaves space in use.
func (r *backupRun) judgePrune(err error) error {
	if errors.Is(err, qcow2.ErrDamaged) {
		return api.Errorf(api.Failed, "at destination %s, %v", r.order.To, err).
			WithHint("the points that depend on it cannot be restored; check the disk and run the backup again, which starts a new chain")
	}
	if file := archive.Unreadable(err); file != "" {
		return api.Errorf(api.Failed, "at destination %s, %s cannot be read: %v", r.order.To, file, err).
			WithHint("the points that depend on it may not restore; check the destination and run the backup again, " +
				"or move that file away to start a new chain")
	}
	r.warn("the space of expired points is not freed yet", err)
	return nil
}

func (r *backupRun) fullNames(paths []string) []string { return imageNames(r.v.Name(), paths) }

func imageNames(volume string, paths []string) (names []string) {
	for _, path := range paths {
		names = append(names, volume+"/"+path)
	}
	return names
}

func (r *backupRun) warn(consequence string, err error) {
	if err != nil {
		r.result.Warnings = append(r.result.Warnings, fmt.Sprintf("%s: %v", consequence, err))
	}
}

// continuePoint completes an interrupted point. It gives up one of which no image can be written, since
// that would block all later points.
func (r *backupRun) continuePoint(ctx context.Context, p *archive.Point) error {
	err := r.writePoint(ctx, p, takenSnapshot{})
	if err == nil {
		if r.result.Continued = p.Name; p.Full {
			r.fresh = map[string]bool{}
			for _, im := range p.Images {
				r.fresh[im.File] = true
			}
		}
	} else if _, ok := errors.AsType[*emptyPointError](err); ok {
		r.writer.Abandon(func(other *archive.Point) bool { return other == p })
		return nil
	}
	return err
}

// openArchive opens the volume's folder at the destination, and returns the point to continue, or
// nil.
func (r *backupRun) openArchive(ctx context.Context, store destination.Store) (*archive.Point, error) {
	kept, err := r.source.snapshots(ctx, r.isOwnSnapshot)
	if err != nil {
		return nil, err
	}
	by, err := r.svc.claimant(kept, r.order.TakeOver)
	if err != nil {
		return nil, err
	}
	r.writer, err = by.OpenWriter(ctx, store, r.v.ID, r.v.Name(), len(kept) > 0 && !r.order.Full)
	if errors.Is(err, archive.ErrEmpty) {
		return nil, api.Errorf(api.Unavailable, "destination %s is empty, but volume %s was backed up there", r.order.To, r.v.Name()).
			WithHint("check that it is mounted on node %s; `lunarctl backup run --full` starts over%s",
				r.svc.deps.Node, r.options.ShellNote())
	}
	if err != nil {
		return nil, err
	}
	if err := r.markAlertedFiles(ctx); err != nil {
		return nil, err
	}
	r.result.Warnings = append(r.result.Warnings, takeOverWarnings(r.writer)...)
	if len(kept) > 0 && len(r.writer.Points) == 0 && !r.order.Full {
		r.warn("all images are copied in full", errors.New("the destination lacks this volume's earlier points"))
	}
	if len(r.writer.Points) == 0 && !r.writer.Encrypted() && r.options.HasPassword() {
		r.warn("these backups are not encrypted", errors.New("a password is set, but --encrypt was not given"))
	}
	if r.writer.Encrypted() {
		r.result.Warnings = append(r.result.Warnings, r.options.PasswordWarnings()...)
	}
	r.writer.Abandon(func(p *archive.Point) bool {
		switch {
		case !slices.ContainsFunc(kept, func(s protocol.Snapshot) bool { return s.Name == p.Snapshot && s.Damaged == "" }):
			return true
		case p.Series == r.order.Series:
			return r.order.Full && !p.Full
		}
		return time.Since(p.Taken) > pendingLife
	})
	if err := r.writer.Sweep(ctx); err != nil {
		return nil, err
	}
	r.result.Warnings = append(r.result.Warnings, uncatalogedWarnings(r.writer)...)
	for _, p := range r.writer.Points {
		if p.Pending && p.Series == r.order.Series {
			return p, nil
		}
	}
	return nil, nil
}

func (r *backupRun) isOwnSnapshot(name string) bool {
	return strings.HasPrefix(name, r.snapshotPrefix())
}
