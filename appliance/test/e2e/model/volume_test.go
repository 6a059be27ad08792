package model

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
)

// This file has the operations that take the whole volume from its hosts. They run between two faults,
// while the other workers wait.

const (
	ejectName   = "eject and add the volume"
	replaceName = "replace, restore the volume"

	ejectInterval = 2 * time.Minute
	scheduleName  = "whole"
	leapDay       = "0 0 29 2 *" // the schedule's time
)

// administer does those of the operations that are due in a run of that duration. The disk is replaced once,
// and late: restored images are all alike, whatever their origins were.
func (w *worker) administer(duration time.Duration) error {
	ran := time.Since(w.began)
	replace := ran >= duration*3/4 && w.tally.successes(replaceName) == 0 && !w.mirrored
	if takesPart(administrator) && (replace || int(ran/ejectInterval) > w.tally.successes(ejectName)) {
		w.perform(operationNamed(ejectName)) // it checks the disk, before that is erased
		if replace && w.ctx.Err() == nil {
			w.perform(operationNamed(replaceName))
		}
	}
	return context.Cause(w.ctx)
}

// takesPart reports whether the run has a role. The short one has no time for the administrator.
func takesPart(as *role) bool { return as != administrator || isLongRun() }

// alone makes an operation of the administrator. Its writes, which are first writes, do not count for the
// share of direct ones.
func alone(do func(*worker) error) func(*worker) error {
	return func(w *worker) error {
		if err := w.checkNodes(); err != nil {
			return err
		}
		w.logOut() // its sessions have been idle, and may have missed a ping
		counted := w.writes
		err := inTurn(func() error { return do(w) }, w.checkNodes)
		w.writes = counted
		return err
	}
}

// volumeSettings is what a volume has beside its files.
type volumeSettings struct {
	autoGrow, paused bool
	hook, to, keep   string
	format           api.SnapshotFormat
}

// wholeBackups is the folder of the schedule, which saves all files, and only on request.
func (r *modelRun) wholeBackups() string { return r.lab.Path("whole-backups") }

// changeSettings gives the volume settings that it has not had before.
func (w *worker) changeSettings() (volumeSettings, error) {
	s := volumeSettings{autoGrow: true, to: w.wholeBackups(), keep: "1 last", format: api.FormatCopyBeforeWrite}
	s.hook = fmt.Sprint("true ", w.nextVersion())
	if err := errors.Join(os.MkdirAll(s.to, 0o700), w.setFormat(lab.ClusterVolume, s.format)); err != nil {
		return s, err
	}
	return s, w.demand("change the settings", func(ctx context.Context, c *api.Client) error {
		_, hookErr := c.SetHook(ctx, api.Hook{Image: fullName(template), Before: s.hook})
		_, scheduleErr := c.CreateSchedule(ctx, api.ScheduleSpec{Name: scheduleName, Task: "backup",
			Sources: []string{lab.ClusterVolume}, When: leapDay, Keep: s.keep, To: s.to})
		return errors.Join(hookErr, scheduleErr, c.SetAutoGrow(ctx, lab.ClusterVolume, s.autoGrow))
	})
}

// checkSettings waits, since a node learns of a change a moment after another has made it.
func (w *worker) checkSettings(want volumeSettings) error {
	return w.query("compare the settings", func(ctx context.Context) error {
		c := w.node().API
		v, volumeErr := c.Volume(ctx, lab.ClusterVolume)
		hook, hookErr := c.Hook(ctx, fullName(template))
		schedule, scheduleErr := c.Schedule(ctx, scheduleName)
		err := errors.Join(volumeErr, hookErr, scheduleErr)
		got := volumeSettings{
			v.AutoGrow, schedule.State == "Paused", hook.Before, schedule.To, schedule.Keep, v.SnapshotFormat,
		}
		if err == nil && got != want {
			err = fmt.Errorf("the volume has %+v, not %+v", got, want)
		}
		return err
	})
}

// ejectAndAdd checks the disk without Lunar in between. The volume must go on with its data, snapshots,
// identities, settings and chain of backups. Every other eject is forced, and so converts no snapshot.
func (w *worker) ejectAndAdd() error {
	settings, err := w.changeSettings()
	if err != nil {
		return err
	}
	add := func(ctx context.Context, c *api.Client) error {
		_, err := c.AddVolume(ctx, w.cluster.AddVolumeRequest())
		return err
	}
	eject := func(ctx context.Context, c *api.Client) error { return c.EjectVolume(ctx, lab.ClusterVolume) }
	checkDisk := w.checkDisk
	if (w.seed+uint64(w.tally.successes(ejectName)))%2 == 1 {
		eject = func(ctx context.Context, c *api.Client) error { return c.ForceEjectVolume(ctx, lab.ClusterVolume) }
		checkDisk = func() error { return w.checkDiskWith(nil) }
	}
	return inTurn(
		w.backUp,
		func() error { return w.eachImage(w.withdraw) },
		func() error { return w.demand("eject the volume", eject, api.NotFound) },
		checkDisk,
		func() error { return w.demand("add the volume", add, api.Exists) },
		w.awaitWhole,
		func() error { return w.eachImage(w.exportAsBefore) },
		w.verifyThroughAllNodes,
		func() error { return w.checkSettings(settings) },
		w.checkSnapshotNames,
		w.checkBackupsGoOn)
}

// diskPath returns the disk's name, which is the same on all nodes.
func (r *modelRun) diskPath() string { return r.nodes[0].Path.Path }

func (r *modelRun) eachImage(do func(*image) error) error {
	for _, im := range r.allImages() {
		if err := do(im); err != nil {
			return err
		}
	}
	return nil
}

func (w *worker) exportAsBefore(im *image) error {
	was := im.designator()
	if err := w.export(im); err != nil {
		return err
	}
	im.note("volume ejected and added", time.Now())
	if now := im.designator(); !bytes.Equal(now, was) {
		return fmt.Errorf("%s had the NAA %x, and has %x", im.name, was, now)
	}
	return nil
}

// checkSnapshotNames checks that the volume lists each snapshot that the model has.
func (w *worker) checkSnapshotNames() error {
	listed, err := w.listSnapshots()
	for _, s := range w.snapshots.list() {
		if err == nil && !slices.ContainsFunc(listed, func(l api.Snapshot) bool { return l.Name == s.name }) {
			err = fmt.Errorf("snapshot %s is not among %+v", s.name, listed)
		}
	}
	return err
}

// checkBackupsGoOn demands that the next backup of the chain, whose files nothing replaces, be an increment.
func (w *worker) checkBackupsGoOn() error {
	if err := inTurn(func() error { return w.eachImage(w.writeSomewhere) }, w.backUp); err != nil {
		return err
	}
	listed, err := w.listPoints(w.backups)
	if err != nil {
		return err
	}
	newest := slices.MaxFunc(listed, func(a, b api.BackupPoint) int { return a.Taken.Compare(b.Taken) })
	for _, f := range newest.Images {
		if f.Full && slices.Contains(namesOf(w.chain[:]), f.Image) {
			return fmt.Errorf("the chain of backups has begun anew: %+v", listed)
		}
	}
	return nil
}

func (w *worker) writeSomewhere(im *image) error {
	s := sectorRange{w.random.IntN(im.all().count/blockSectors) * blockSectors, blockSectors}
	return w.insist("write to "+im.name, func() error { return w.write(w.node(), im, s) })
}

// replaceAndRestore gives the volume a blank disk and restores all of it. The blank disk is the old one,
// erased: what a node still knows of the old file system would then lead into the new one. The LUNs stay mapped.
func (w *worker) replaceAndRestore() error {
	settings, err := w.changeSettings()
	if err != nil {
		return err
	}
	point, err := w.backUpVolume()
	if err != nil {
		return err
	}
	paused := settings
	paused.paused = true
	replace := func(ctx context.Context, c *api.Client) error {
		r := api.ReplaceVolume{Device: w.diskPath(), Erase: true, Force: true}
		_, err := c.ReplaceVolume(ctx, lab.ClusterVolume, r)
		return err
	}
	resume := func(ctx context.Context, c *api.Client) error {
		_, err := c.ChangeSchedule(ctx, scheduleName, api.ChangeSchedule{Paused: new(false)})
		return err
	}
	return inTurn(
		func() error { return w.eachImage(w.writeSomewhere) }, // which the restore must undo
		func() error { return w.demand("replace the disk", replace) },
		w.awaitWhole,
		func() error { return w.eachImage(w.checkNotReady) },
		func() error { return w.restoreVolume(point) },
		w.verifyThroughAllNodes,
		func() error { return w.checkSettings(paused) },
		func() error { return w.demand("resume the schedule", resume) },
		func() error { return w.checkSettings(settings) },
		func() error { return w.eachImage(w.writeSomewhere) })
}

// backUpVolume runs the schedule, and compares its point with the model.
func (w *worker) backUpVolume() (*snapshot, error) {
	images := w.allImages()
	var listed []api.BackupPoint
	c, err := w.capture("backup of the volume", images, func(ctx context.Context, c *api.Client) error {
		run, err := c.RunSchedule(ctx, scheduleName)
		if err == nil && run.Result == "failed" {
			err = errors.New(run.Text)
		}
		if err == nil {
			listed, err = c.BackupPoints(ctx, w.wholeBackups(), "", lab.ClusterVolume)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	if len(listed) == 0 {
		return nil, errors.New("the schedule has left no point")
	}
	point, err := w.readPoint(w.wholeBackups(), listed[len(listed)-1], images)
	if err != nil {
		return nil, err
	}
	return point, c.check(point.data)
}

// checkNotReady checks that no node serves an image that the new disk lacks.
func (w *worker) checkNotReady(im *image) error {
	for _, n := range w.nodes {
		err := w.insist("read "+im.name+" from the blank disk", func() error {
			switch _, err := w.send(n, im.lun, readCommand(sector0)); {
			case err == nil:
				return fmt.Errorf("%s serves it", n.Name)
			case !errors.Is(err, errUnavailable):
				return err
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// restoreVolume gives each image the content of the point, under the NAA that it had. Snapshots are in no backup.
func (w *worker) restoreVolume(point *snapshot) error {
	for _, s := range w.snapshots.list() {
		w.snapshots.take(s)
	}
	var result api.VolumeRestore
	err := w.demand("restore the volume", func(ctx context.Context, c *api.Client) (err error) {
		result, err = c.RestoreVolume(ctx, api.RestoreVolume{Volume: lab.ClusterVolume, From: w.wholeBackups()})
		return err
	})
	if err != nil {
		return err
	}
	for k, im := range point.images {
		im.begin("restore of the volume from "+point.name, 0, sectorsOf(point.data[k])).finish(nil)
		same := func(r api.RestoredImage) bool {
			return r.Image == fullName(im.name) && r.NAA == fmt.Sprintf("%x", im.designator())
		}
		if !slices.ContainsFunc(result.Images, same) {
			return fmt.Errorf("%s with the NAA %x is not among %+v", im.name, im.designator(), result.Images)
		}
	}
	return nil
}
