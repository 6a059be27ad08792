package schedule

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/retention"
	"lunar/appliance/service/images"
	"lunar/datapath/protocol"
)

const (
	maxResultText = 500 // characters
	listingTries  = 3   // images may be deleted between their listing and their snapshot
)

// taskAttempt does the work of a schedule's current run.
type taskAttempt struct {
	deps *Deps
	s    *records.Schedule
	zone *time.Location

	written *runPoints // by this attempt and earlier ones

	volume   string // its present name
	done     []string
	warnings []string
	final    bool     // no retry mends its failure
	skipped  bool     // it found no image to save
	listed   []string // paths of the schedule's images

	taken       []string // names of the snapshots of this attempt
	unconfirmed error    // postpones the run, which relies on an unconfirmed snapshot

	leftOut    []string // paths of the images whose hooks failed
	hookCauses []string
	unreadable []string // paths of the images whose inodes are damaged
	noReserve  []string // paths of the thick images whose snapshot reserve does not fit
	notCopied  []string // paths of the images that a point lacks for another reason; warnings has it
}

func (a *taskAttempt) run(ctx context.Context) *attemptResult {
	err := operation.APIError(a.work(ctx))
	if a.s.Task == api.TaskBackup {
		a.recordAges(ctx)
	}
	hopeless := err == nil && len(a.leftOut)+len(a.notCopied)+len(a.noReserve) == 0 // no retry mends inodes
	if err == nil {
		err = a.leftOutError()
	}
	r := &attemptResult{run: a.s.Current.Number, result: api.RunOK, text: strings.Join(slices.Concat(a.warnings, a.done), "; ")}
	switch code := api.CodeOf(err); {
	case code == api.Busy || code == api.Unavailable:
		r.result, r.text = "", err.Error()
	case err != nil:
		r.result, r.text = api.RunFailed, err.Error()
		r.final = hopeless || a.final || pausesIO(a.s.Task)
	case len(a.warnings) > 0:
		r.result = api.RunWarning
	case a.skipped:
		r.result = api.RunSkipped
	}
	r.skipped = a.skipped
	r.text = fmt.Sprintf("%.*s", maxResultText, strings.Join(strings.Fields(r.text), " "))
	return r
}

func (a *taskAttempt) work(ctx context.Context) error {
	v := a.deps.Volumes.ByID(a.s.VolumeID)
	switch {
	case a.s.Node != "" && a.s.Node != a.deps.Node:
		return api.Errorf(api.Unavailable, "it runs only on node %s, which is absent", a.s.Node)
	case a.s.Task == api.TaskDatabase:
		return a.saveDatabase(ctx)
	case v == nil:
		return api.Errorf(api.Unavailable, "its volume is not in the cluster").
			WithHint("add the volume again, or choose another: lunarctl schedule set %s --source VOLUME", a.s.Name)
	}
	a.volume = v.Name()
	switch a.s.Task {
	case api.TaskSnapshot:
		return a.snapshotAndPrune(ctx)
	case api.TaskBackup:
		return a.withImages(ctx, a.backup)
	case api.TaskVerify:
		return a.verify(ctx)
	case api.TaskCheck, api.TaskRepair, api.TaskTrim:
		return a.repair(ctx)
	case api.TaskVerifyMirror:
		return a.verifyMirror(ctx)
	}
	return a.unsupported()
}

func (a *taskAttempt) unsupported() error {
	return fmt.Errorf("node %s does not support the task %q", a.deps.Node, a.s.Task)
}

// selectImages returns the paths of the images at or below the wanted paths, or of all images if
// none are given, and the wanted paths that have no image.
// It adds the images at the optional paths.
func selectImages(all []api.Image, wanted []string, optional ...string) (paths, unmatched []string) {
	unmatched = slices.Clone(wanted)
	for _, image := range all {
		// What is unreadable may be a folder.
		covers := func(p string) bool {
			return images.IsWithin(image.Path, p) || image.Unreadable && images.IsWithin(p, image.Path)
		}
		if len(wanted) == 0 || slices.ContainsFunc(wanted, covers) || slices.ContainsFunc(optional, covers) {
			paths, unmatched = append(paths, image.Path), slices.DeleteFunc(unmatched, covers)
		}
	}
	return paths, unmatched
}

func fullNames(volume string, paths []string) (names []string) {
	for _, p := range paths {
		names = append(names, volume+"/"+p)
	}
	return names
}

func noImageAt(volume string, paths []string) *api.Error {
	return api.Errorf(api.NotFound, "there is no image at %s", strings.Join(fullNames(volume, paths), ", "))
}

// withImages calls do with the paths of the schedule's images. One that is gone does not keep the
// others from being protected.
func (a *taskAttempt) withImages(ctx context.Context, do func(context.Context, []string) error) error {
	var tried []string
	var failure error
	for range listingTries {
		all, err := a.deps.Images.Images(ctx, a.volume)
		if err != nil {
			return err
		}
		paths, unmatched := selectImages(all, a.s.Paths, a.s.FormerPaths...)
		a.listed, a.unreadable = paths, unreadableAmong(all, paths)
		unmatched, atStandby, err := a.leaveOutStandbys(ctx, unmatched)
		if err != nil {
			return err
		}
		gone := noImageAt(a.volume, unmatched).
			WithHint("choose other images: lunarctl schedule set %s --source VOLUME/PATH", a.s.Name)
		switch {
		case len(paths) == 0 && len(unmatched) > 0:
			return gone
		case len(paths) == 0 && atStandby:
			a.skipped = true
			return nil
		case len(paths) == 0:
			return a.withoutImages(ctx)
		case slices.Equal(paths, tried):
			return failure
		case len(unmatched) > 0:
			a.warnings = append(a.warnings, gone.Error())
		}
		if tried, failure = paths, do(ctx, paths); api.CodeOf(failure) != api.NotFound {
			break
		}
	}
	return failure
}

// withoutImages ends the run of a volume that has no images.
func (a *taskAttempt) withoutImages(ctx context.Context) (err error) {
	a.done = append(a.done, "the volume has no images")
	if a.s.Task == api.TaskBackup {
		err = a.backupEmpty(ctx)
	}
	a.skipped = len(a.written.names) == 0
	return err
}

// leaveOutStandbys notes the replicas that have images of the schedule at the other site, and reports whether there
// are any. It returns the unmatched paths that no such replica explains.
func (a *taskAttempt) leaveOutStandbys(ctx context.Context, unmatched []string) (_ []string, found bool, _ error) {
	replicas, err := a.deps.Images.StandbyReplicas(ctx, a.volume)
	for i := range replicas {
		r := &replicas[i]
		overlaps := func(p string) bool {
			below := func(source string) bool { return images.IsWithin(path.Join(r.Folder, source), p) }
			return r.Covers(p) || below("") || slices.ContainsFunc(r.Sources, below)
		}
		if len(a.s.Paths) > 0 && !slices.ContainsFunc(a.s.Paths, overlaps) {
			continue
		}
		found = true
		unmatched = slices.DeleteFunc(unmatched, overlaps)
		note := fmt.Sprintf("this site is the standby of replica %s, whose images are at site %s", r.Name, r.Site)
		if !slices.Contains(a.done, note) {
			a.done = append(a.done, note)
		}
	}
	return unmatched, found, err
}

func unreadableAmong(all []api.Image, paths []string) (unreadable []string) {
	for i := range all {
		if all[i].Unreadable && slices.Contains(paths, all[i].Path) {
			unreadable = append(unreadable, all[i].Path)
		}
	}
	return unreadable
}

// without returns the paths that are not among others.
func without(paths, others []string) []string {
	isOther := map[string]bool{}
	for _, p := range others {
		isOther[p] = true
	}
	return slices.DeleteFunc(slices.Clone(paths), func(p string) bool { return isOther[p] })
}

func (a *taskAttempt) snapshotAndPrune(ctx context.Context) error {
	err := a.withImages(ctx, a.snapshot)
	if err == nil || api.CodeOf(err) == api.Full { // a shorter retention must free a full volume
		return cmp.Or(err, a.prune(ctx), a.unconfirmed)
	}
	return err
}

// series lists the schedule's snapshots. The caller confirms the claim afterwards, and before it acts. A node that then
// stalls acts on this list, and so does only what the next owner does too.
func (a *taskAttempt) series(ctx context.Context) (series snapshotSeries, err error) {
	err = a.deps.Volumes.With(a.volume, func(_ *volumes.Volume, att *volumes.Attachment) error {
		all, err := att.IO.SnapshotEntries(ctx)
		series = seriesOf(a.s, all, a.taken...)
		return err
	})
	return series, err
}

// confirmClaim fails unless the stored record still entitles this attempt to work.
func (a *taskAttempt) confirmClaim(stored *records.Schedule) error {
	if stored.ID != a.s.ID || stored.Keep != a.s.Keep || !isClaimed(stored, a.s.Owner, a.s.Current.Number) {
		return api.Errorf(api.Busy, "the schedule changed during its run")
	}
	return nil
}

func (a *taskAttempt) snapshot(ctx context.Context, paths []string) error {
	if paths = without(paths, a.unreadable); len(paths) == 0 {
		return nil
	}
	series, err := a.series(ctx)
	if err != nil {
		return err
	}
	var missing snapshotSeries
	_, err = a.deps.Store.Update(ctx, a.s.Name, func(s *records.Schedule) error {
		missing = series.reserveMissing(s, paths)
		return a.confirmClaim(s)
	})
	if err != nil {
		return err
	}
	a.unconfirmed = series.checkConfirmed(a.s)
	if len(missing) == 0 {
		a.done = append(a.done, "took "+series[len(series)-1].name)
	}
	for _, one := range missing {
		err := a.aroundFailedHooks(one.paths, func(paths []string) error { return a.takeFitting(ctx, one.name, paths) })
		if err != nil {
			return err
		}
	}
	return nil
}

// takeFitting is take without the thick images whose reserve does not fit. leftOutError reports them.
func (a *taskAttempt) takeFitting(ctx context.Context, name string, paths []string) error {
	rest, err := withoutRefused(paths, func(paths []string) error { return a.take(ctx, name, paths) })
	a.noReserve = append(a.noReserve, without(paths, slices.Concat(rest, a.noReserve))...)
	return err
}

// withoutRefused calls take with paths, and again without each thick image that it refuses. It returns the last paths.
func withoutRefused(paths []string, take func([]string) error) (rest []string, err error) {
	for {
		err = take(paths)
		refusal, ok := errors.AsType[*api.Error](err)
		if !ok || refusal.Reason != api.NoReserve || len(paths) == 1 {
			return paths, err
		}
		i := slices.Index(paths, refusal.Subject)
		if i < 0 {
			return paths, err
		}
		paths = without(paths, paths[i:i+1])
	}
}

func (a *taskAttempt) take(ctx context.Context, name string, paths []string) error {
	r := api.CreateSnapshot{Name: name, Images: fullNames(a.volume, paths), NoHooks: a.s.NoHooks}
	set, err := a.deps.Snapshots.CreateSnapshot(ctx, r)
	if api.CodeOf(err) == api.Exists {
		return api.Errorf(api.Busy, "an interrupted attempt has just created %s", name)
	}
	if err == nil {
		a.taken = append(a.taken, name)
		a.done, a.warnings = append(a.done, "took "+name), append(a.warnings, set.Warnings...)
	}
	return err
}

// maybeRecovered returns the paths of the series that have no image now, unless the volume is known to have no
// recovered image. Any of these may be in lost+found, since an origin can be missing or outdated.
func (a *taskAttempt) maybeRecovered(ctx context.Context, series snapshotSeries) (paths []string) {
	var recovered []protocol.RecoveredImage
	err := a.deps.Volumes.With(a.volume, func(_ *volumes.Volume, att *volumes.Attachment) (err error) {
		recovered, err = att.IO.Recovered(ctx)
		return err
	})
	if err == nil && len(recovered) == 0 {
		return nil
	}
	for _, one := range series {
		paths = append(paths, one.paths...)
	}
	slices.Sort(paths)
	return without(slices.Compact(paths), a.listed)
}

// prune deletes the expired snapshots. Those in use stay for a later run.
func (a *taskAttempt) prune(ctx context.Context) error {
	if a.s.Current.Extra {
		return nil
	}
	policy, err := retention.Parse(a.s.Keep)
	if err != nil {
		return err
	}
	series, err := a.series(ctx)
	if err != nil {
		return err
	}
	stored, err := a.deps.Store.Get(ctx, a.s.Name)
	if err == nil {
		err = a.confirmClaim(&stored)
	}
	if err != nil {
		return err
	}
	spared := slices.Concat(a.leftOut, a.noReserve, a.unreadable, a.maybeRecovered(ctx, series))
	expired, lastCopies := series.expired(policy, a.zone, spared...)
	deleted, inUse := 0, 0
	for _, one := range expired {
		if err = a.deps.Exports.CheckSnapshotNotMapped(a.volume, one.snapshot, ""); err == nil {
			err = a.deps.Snapshots.DeleteSnapshot(ctx, a.volume, one.path, one.snapshot, true)
		}
		switch code := api.CodeOf(err); {
		case err == nil || code == api.NotFound:
			deleted++
		case code == api.Busy:
			inUse++
		case code == api.Unavailable || ctx.Err() != nil:
			return err
		default:
			a.warnings = append(a.warnings, fmt.Sprintf("%s was not deleted: %v", one.snapshot, err))
		}
	}
	a.count("deleted %d", deleted)
	a.count("kept %d in use", inUse)
	a.count("last copies kept of images that no longer exist: %d", lastCopies)
	return nil
}

func (a *taskAttempt) count(format string, n int) {
	if n > 0 {
		a.done = append(a.done, fmt.Sprintf(format, n))
	}
}

func (a *taskAttempt) repair(ctx context.Context) error {
	trim := a.s.Task == api.TaskTrim
	r := api.Repair{CheckOnly: a.s.Task == api.TaskCheck, NoCheck: trim, Trim: trim, Bandwidth: a.s.Bandwidth}
	result, err := a.deps.Repairs.RepairVolume(ctx, a.volume, r, func(api.RepairStep) error { return nil })
	switch {
	case trim:
		a.done = append(a.done, "trimmed "+api.RoundSize(result.Trimmed))
	case result.Repaired:
		a.warnings = append(a.warnings, "damage was found and repaired; see: lunarctl log --volume "+a.volume)
	case result.Damaged:
		a.warnings = append(a.warnings, "damage was found; repair it: lunarctl volume repair "+a.volume)
	case err == nil:
		a.done = append(a.done, "no damage was found")
	}
	a.warnings = append(a.warnings, result.Aftermath()...)
	return err
}
