package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/words"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
	"lunar/datapath/protocol"
	"lunar/internal/values"
)

// folderCleanup is one `backup delete` or `backup prune`.
type folderCleanup struct {
	svc       *Service
	order     api.DeleteBackup // of a prune: the fields that both have
	selection archive.Cleanup
	options   destination.Options

	folder archive.VolumeFolder // has no Name if the destination lacks it
	run    *backupRun           // holds the volume; nil if the cluster lacks it
	live   *volumeListing       // nil unless the volume can be read
	writer *archive.Writer
	result api.BackupDeletion
}

// execute finds the folder, and cleans it. If the cluster has the volume, it holds it as a run does.
func (c *folderCleanup) execute(ctx context.Context, kind string) (_ api.BackupDeletion, err error) {
	if c.options, err = c.svc.destinationOptions(c.order.From, c.order.EnvFile, c.order.TimeoutNS); err != nil {
		return c.result, err
	}
	ctx, leave, err := c.svc.registry.admit(ctx)
	if err != nil {
		return c.result, err
	}
	defer leave()
	store, err := destination.Open(ctx, c.options)
	var folders []archive.VolumeFolder
	if err == nil {
		defer store.Close()
		folders, err = archive.Folders(ctx, store)
	}
	unreachable := err
	if err = c.findFolder(folders); unreachable != nil && (err != nil || !c.mayGiveUp(unreachable)) {
		err = unreachable
	}
	if err == nil {
		err = c.whileHeld(ctx, func(ctx context.Context) error {
			if c.folder.Name == "" {
				return c.giveUpUnseen(ctx, unreachable)
			}
			return c.clean(ctx, store)
		})
	}
	if !c.order.DryRun && c.writer != nil {
		c.record(ctx, kind, err)
	}
	return c.result, withShellNote(operation.APIError(err), c.options)
}

// mayGiveUp reports whether the order goes on at a destination that has failed so.
func (c *folderCleanup) mayGiveUp(unreachable error) bool {
	return c.order.All && c.order.Force && destination.MayBeLost(unreachable)
}

func (c *folderCleanup) record(ctx context.Context, kind string, err error) {
	outcome := fmt.Sprintf("copies were deleted from %s (%d removed entirely); %s freed",
		words.Count(len(c.result.Points), "point"), len(c.result.Dropped), api.RoundSize(c.result.Freed))
	severity := records.SeverityInfo
	if err != nil {
		severity = records.SeverityError
		outcome = "failed: " + err.Error()
	} else if len(c.result.LastCopies) > 0 {
		severity = records.SeverityWarning
		outcome += "; no good copy is left of " + strings.Join(c.result.LastCopies, ", ")
	}
	c.svc.deps.Events.Record(context.WithoutCancel(ctx), records.Event{Kind: kind, Severity: severity,
		Volume: c.folder.Volume,
		Text:   fmt.Sprintf("cleanup of folder %s at %s: %s", c.folder.Name, c.order.From, outcome)})
}

// findFolder takes the order's volume for one of the cluster, else for a folder, else for a name in a catalog.
func (c *folderCleanup) findFolder(all []archive.VolumeFolder) error {
	name := c.order.Volume
	v, absent := c.svc.deps.Volumes.ByName(name)
	var found []archive.VolumeFolder
	var namesakes []string
	for _, f := range all {
		if f.Volume == name {
			namesakes = append(namesakes, f.Name)
		}
		if absent == nil && f.VolumeID == v.ID || absent != nil && (f.Name == name || f.Volume == name) {
			found = append(found, f)
		}
	}
	switch {
	case len(found) == 1:
		c.folder = found[0]
	case len(found) == 0 && len(namesakes) == 0 && absent == nil:
		c.folder = archive.VolumeFolder{VolumeID: v.ID, Volume: name}
	case len(namesakes) == 0:
		return c.nothingError("volume " + name)
	default:
		return api.Errorf(api.Invalid, "the name %s does not identify a unique folder at %s", name, c.order.From).
			WithHint("specify the folder instead: %s", strings.Join(namesakes, " or "))
	}
	return nil
}

func (c *folderCleanup) nothingError(what string) error {
	return api.Errorf(api.NotFound, "destination %s has no copy of %s", c.order.From, what).
		WithHint("`lunarctl backup points --from DESTINATION` lists the restore points")
}

func (c *folderCleanup) whileHeld(ctx context.Context, work func(context.Context) error) (err error) {
	v := c.svc.deps.Volumes.ByID(c.folder.VolumeID)
	if v == nil {
		return work(ctx)
	}
	c.folder.Volume = v.Name()
	c.run, err = c.svc.newRun(api.RunBackup{Volume: v.Name(), To: c.order.From, EnvFile: c.order.EnvFile,
		TimeoutNS: c.order.TimeoutNS})
	if err != nil {
		return err
	}
	return c.run.whileHeld(ctx, work)
}

// open reads the volume, as far as there is one, and opens the folder.
func (c *folderCleanup) open(ctx context.Context, store destination.Store) error {
	var kept []protocol.Snapshot
	if c.run != nil {
		if live, err := c.run.listVolume(ctx); err == nil {
			c.live, kept = &live, live.snapshots
		}
	}
	by, err := c.svc.claimant(kept, c.order.TakeOver)
	if err != nil {
		return err
	}
	by.Folder, by.ReadOnly, by.LostCatalog = c.folder.Name, c.order.DryRun, c.order.All && c.order.Force
	by.DeletesAll = c.order.All
	w, err := by.OpenWriter(ctx, store, c.folder.VolumeID, c.folder.Volume, false)
	if err != nil {
		return err
	}
	if c.writer, c.result.Warnings = w, takeOverWarnings(w); c.live != nil {
		c.live.inform(w)
	}
	if c.run == nil || c.folder.Spare {
		return nil
	}
	c.run.writer = w
	return c.run.markAlertedFiles(ctx)
}

func (c *folderCleanup) clean(ctx context.Context, store destination.Store) error {
	if err := c.open(ctx, store); err != nil {
		return err
	}
	if c.selectsUncataloged() {
		return c.deleteUncataloged(ctx, store)
	}
	c.result.Warnings = append(c.result.Warnings, uncatalogedWarnings(c.writer)...)
	return c.cleanCatalog(ctx, store)
}

func (c *folderCleanup) cleanCatalog(ctx context.Context, store destination.Store) error {
	if err := c.resolveNames(); err != nil {
		return err
	}
	plan := c.writer.Plan(c.selection)
	if err := cmp.Or(c.writer.CheckUnpinned(plan.Points), c.checkDeletion(plan)); err != nil {
		return err
	}
	if c.selection.Keep == nil && !c.order.Force {
		if err := c.writer.CheckNoStandIns(plan); err != nil {
			return err
		}
	}
	orphans := c.announceOrphans()
	if c.order.DryRun {
		c.report(plan)
		c.result.Freed += orphans
		return nil
	}
	done, err := c.writer.Clean(ctx, c.selection)
	c.report(done)
	var unfreed error
	if err == nil || api.CodeOf(err) == api.Full {
		unfreed = destination.Compact(ctx, store)
	}
	switch {
	case errors.Is(err, qcow2.ErrDamaged):
		if c.live != nil && !c.folder.Spare {
			c.run.reportDamage(ctx, *c.live)
		}
		return api.Errorf(api.Failed, "at destination %s, %v", c.order.From, err).
			WithHint("`lunarctl backup points` shows what is left; the next run starts a new chain")
	case api.CodeOf(err) == api.Full && (done.Length == 0 || len(done.Points) < len(plan.Points) || c.order.All):
		return api.Errorf(api.Full, "%d of %d points were removed or trimmed, and %s freed: %v",
			len(done.Points), len(plan.Points), api.RoundSize(done.Length), err).
			WithHint("a merge needs free space for its result, and restic for its lock; free some space, or " +
				"delete a chain with `lunarctl backup delete`, newest point first")
	case api.CodeOf(err) == api.Full:
		c.warn("more will be freed once there is enough free space for a merge", err)
	case err != nil:
		return err
	case c.order.All:
		if err := c.writer.DeleteFolder(ctx); err != nil {
			return err
		}
	}
	if c.result.Freed += orphans; !c.folder.Spare {
		c.tidyVolume(ctx)
		c.svc.deps.PointsSeen(ctx, c.folder.VolumeID, c.options, c.writer.DescribePoints())
	}
	if unfreed != nil {
		return api.Errorf(api.CodeOf(unfreed), "the cleanup removed or trimmed %s, but the space is not freed: %v",
			words.Count(len(done.Points), "point"), unfreed).
			WithHint("fix the cause, then run `restic prune` on the repository")
	}
	return nil
}

// announceOrphans warns of the files that go with a lost catalog, and returns their length.
func (c *folderCleanup) announceOrphans() int64 {
	if !c.writer.CatalogLost {
		return 0
	}
	files, length := c.writer.Orphans()
	c.warn("the folder's catalog is lost",
		fmt.Errorf("the deletion includes all %d of its image files, which qemu-img may still be able to restore",
			files))
	return length
}

func (c *folderCleanup) report(r archive.CopyRemoval) {
	c.result.Folder, c.result.Points, c.result.Dropped, c.result.Freed = c.folder.Name, r.Points, r.Dropped, r.Length
	c.result.LastCopies = imageNames(c.folder.Volume, r.LastGood)
	c.result.Spared = imageNames(c.folder.Volume, r.Spared)
}

func (c *folderCleanup) warn(consequence string, err error) {
	if err != nil {
		c.result.Warnings = append(c.result.Warnings, fmt.Sprintf("%s: %v", consequence, err))
	}
}

// resolveNames refuses series and points that the folder lacks, and completes the names of the points.
func (c *folderCleanup) resolveNames() error {
	var series []string
	for _, p := range c.writer.Points {
		series = append(series, p.Series)
	}
	slices.Sort(series)
	for _, name := range c.selection.Series {
		if !slices.Contains(series, name) {
			return api.Errorf(api.NotFound, "folder %s has no series %q", c.folder.Name, name).
				WithHint("it has: %s", strings.Join(slices.Compact(series), ", "))
		}
	}
	for _, start := range c.order.Points {
		var found []string
		matches := func(name string) bool { return strings.HasPrefix(name, start) }
		if period, err := values.ParseTime(start, time.UTC); err == nil && (period.Zoned || period.Length == time.Second) {
			matches = archive.PointMatcher(start) // a vaguer time could delete another night's point
		}
		for _, p := range c.writer.Points {
			if !p.Pending && matches(p.Name) {
				found = append(found, p.Name)
			}
		}
		if len(found) == 0 {
			return c.nothingError(fmt.Sprintf("volume %s in a point %q", c.folder.Volume, start))
		}
		if len(found) > 1 {
			return api.Errorf(api.Invalid, "the names of %d points start with %q", len(found), start).
				WithHint("specify each name in full, such as %s", found[0])
		}
		c.selection.Points = append(c.selection.Points, found[0])
	}
	return nil
}

// tidyVolume deletes the snapshots that are the base of no copy any more, and updates the alerts.
func (c *folderCleanup) tidyVolume(ctx context.Context) {
	if len(c.writer.Points) == 0 {
		c.resolveAlerts(ctx)
	} else if c.live != nil {
		c.run.reportDamage(ctx, *c.live)
	}
	const stays = "the volume keeps its snapshots for this destination"
	if c.live != nil {
		c.warn(stays, c.run.deleteOldSnapshots(ctx, *c.live))
	} else if c.run != nil && len(c.writer.Points) == 0 {
		c.warn(stays, errors.New("it cannot be read; repeat the command with --all when it is online"))
	}
}

// alertKeys returns the keys of all alerts about the volume's backups at the destination.
func (c *folderCleanup) alertKeys(ctx context.Context) []string {
	keys, err := c.svc.deps.Alerts.Keys(ctx)
	c.warn("its alerts may remain active", err)
	subject := subjectID(c.folder.VolumeID, c.options)
	return slices.DeleteFunc(keys, func(key string) bool { return !strings.Contains(key, subject) })
}

func (c *folderCleanup) resolveAlerts(ctx context.Context) {
	for _, key := range c.alertKeys(ctx) {
		c.svc.deps.Alerts.Resolve(ctx, key)
	}
}

// giveUpUnseen gives up a destination that lacks the volume's folder, or cannot be reached. It may be a disk
// that is only not mounted, so that needs Force.
func (c *folderCleanup) giveUpUnseen(ctx context.Context, unreachable error) error {
	nothing := c.nothingError("volume " + c.folder.Volume)
	if !c.order.All || !c.order.Force || c.run == nil {
		return nothing
	}
	live, err := c.run.listVolume(ctx)
	if err != nil {
		return err
	}
	if len(c.alertKeys(ctx))+len(live.snapshots) == 0 {
		return cmp.Or(unreachable, nothing)
	}
	if !c.order.DryRun {
		c.resolveAlerts(ctx)
		c.run.writer = &archive.Writer{Catalog: &archive.Catalog{}}
		c.svc.deps.PointsSeen(ctx, c.folder.VolumeID, c.options, nil)
		err = c.run.deleteOldSnapshots(ctx, live)
	}
	c.warn("only the volume's snapshots and alerts for the destination are deleted", cmp.Or(unreachable, nothing))
	c.result.Unreached = unreachable != nil
	return err
}
