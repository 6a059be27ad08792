package reconcile

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

// Restore brings the recorded volumes and targets on line at the daemon's start. An unavailable
// volume or LUN is no error: it is logged and left to RetryVolumes.
func (rec *Reconciler) Restore(ctx context.Context) error {
	end, err := rec.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	if rec.deps.Witness {
		return nil
	}
	if err := rec.deps.DB.SweepReservations(ctx); err != nil {
		return err
	}
	volumes, err := rec.deps.DB.Volumes(ctx)
	if err != nil {
		return err
	}
	for _, r := range volumes {
		rec.deps.Volumes.Add(r)
	}
	rec.bringAllOnline(ctx, rec.logUnavailable)
	rec.deps.Failover.AwaitCoordinators(ctx)
	targets, err := rec.deps.DB.SharedTargets(ctx)
	if err != nil {
		return err
	}
	defer rec.deps.Exports.AnnounceLUNs(targets)()
	for _, r := range targets {
		if err := rec.deps.Exports.Export(ctx, *r); err != nil {
			return fmt.Errorf("restore target %s: %w", r.Name, err)
		}
	}
	return nil
}

// maxParallelAttach bounds the volumes that are brought online at the same time.
const maxParallelAttach = 32

// bringAllOnline tries the offline volumes in parallel, so that a disk that does not answer delays no other. It calls
// done with each result, concurrently. The caller holds the change lock.
func (rec *Reconciler) bringAllOnline(ctx context.Context, done func(*volumes.Volume, error)) {
	var all sync.WaitGroup
	slots := make(chan struct{}, maxParallelAttach)
	for _, v := range rec.deps.Volumes.All() {
		if rec.deps.Failover.Participant(v) != nil {
			continue
		}
		slots <- struct{}{}
		all.Go(func() {
			defer func() { <-slots }()
			done(v, rec.deps.Failover.BringOnline(ctx, v))
		})
	}
	all.Wait()
}

func (rec *Reconciler) logUnavailable(v *volumes.Volume, err error) {
	if err != nil {
		rec.deps.Log.Error("a volume is not available", "volume", v.Name(), "wwid", v.Record().WWID, "error", err)
	}
}

// RetryVolumes retries the unavailable volumes and LUNs periodically until ctx ends. It also retries a LUN as soon as
// its volume gets a coordinator. It calls changed when a volume or LUN has recovered.
func (rec *Reconciler) RetryVolumes(ctx context.Context, changed func()) {
	tick := time.NewTicker(volumes.RetryInterval)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			if rec.retry(ctx) {
				changed()
			}
		case <-rec.deps.Failover.Followed():
			if rec.retryFollowed(ctx) {
				changed()
			}
		case <-ctx.Done():
			return
		}
	}
}

// retryFollowed tries the unavailable LUNs of the volumes that have just got a coordinator, and reports whether any
// has recovered. The LUNs of other volumes could make it wait for their coordinators.
func (rec *Reconciler) retryFollowed(ctx context.Context) bool {
	end, err := rec.deps.Changes.Acquire(ctx)
	if err != nil {
		return false
	}
	defer end()
	followed := rec.deps.Failover.TakeFollowed()
	return rec.deps.Exports.RetryLUNsOf(ctx, func(volumeID string) bool { return followed[volumeID] })
}

// retry tries each unavailable volume and LUN once, and reports whether any has recovered.
func (rec *Reconciler) retry(ctx context.Context) bool {
	end, err := rec.deps.Changes.Acquire(ctx)
	if err != nil {
		return false
	}
	defer end()
	var recovered atomic.Int64
	rec.bringAllOnline(ctx, func(v *volumes.Volume, err error) {
		if err != nil {
			return
		}
		record := rec.deps.Events.Record
		if recovered.Add(1) > burstVolumes { // the Monitor summarizes their states
			record = rec.deps.Events.LogOnly
		}
		record(ctx, records.Event{Kind: "volume.online", Volume: v.Name(),
			Text: fmt.Sprintf("volume %s is available again on %s", v.Name(), v.Record().Device)})
	})
	return rec.deps.Exports.RetryLUNs(ctx) || recovered.Load() > 0
}

// StopAll takes every LUN and volume off line. The caller has ended all iSCSI sessions.
func (rec *Reconciler) StopAll(ctx context.Context) error {
	rec.deps.Shutdown.Drain()
	end, err := rec.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	rec.deps.Failover.PrepareStop()
	errs := []error{rec.deps.Exports.DetachTargets(ctx)}
	for _, v := range rec.deps.Volumes.All() {
		if err := rec.stopVolume(ctx, v); err != nil {
			errs = append(errs, fmt.Errorf("volume %s: %w", v.Name(), err))
		}
	}
	return errors.Join(errs...)
}

// stopVolume takes a volume offline for good. Background work keeps an image open while its read waits for a
// coordinator, as after a disk has failed. Such calls must fail now, or they would outlast the engine.
func (rec *Reconciler) stopVolume(ctx context.Context, v *volumes.Volume) error {
	const reason = "the node is stopping"
	err := rec.deps.Failover.TakeOffline(ctx, v, reason)
	if !errors.Is(err, volume.ErrInUse) {
		return err
	}
	if att, release := v.Borrow(); att != nil {
		rec.awaitClosedImages(ctx, v, att.IO)
		release()
	}
	return rec.deps.Failover.TakeOffline(ctx, v, reason)
}

// How long a stopping node waits for background work to close its images, and how often it checks.
const (
	imageCloseLimit = 2 * time.Second
	imageClosePoll  = 10 * time.Millisecond
)

// awaitClosedImages waits briefly until no image is open. Unless this node coordinates, waiting calls fail.
func (rec *Reconciler) awaitClosedImages(ctx context.Context, v *volumes.Volume, io *volume.Volume) {
	ctx, cancel := context.WithTimeout(ctx, imageCloseLimit)
	defer cancel()
	for offline := false; io.Status().Images > 0; {
		if !offline && !rec.deps.Failover.Coordinates(v) {
			io.GoOffline()
			offline = true
		}
		if clock.Sleep(ctx, imageClosePoll) != nil {
			return
		}
	}
}

// TakeVolumesOffline takes all volumes off line before an init, join or leave. It fails only if a
// volume stays on line.
func (rec *Reconciler) TakeVolumesOffline(ctx context.Context) error {
	for _, v := range rec.deps.Volumes.All() {
		err := rec.deps.Failover.TakeOffline(ctx, v, "the node's cluster membership is changing")
		if err == nil {
			continue
		}
		if att, release := v.Borrow(); att != nil {
			release()
			return err
		}
		rec.deps.Log.Warn("a volume was not taken offline cleanly", "volume", v.Name(), "error", err)
	}
	return nil
}

// Resume brings volumes and LUNs back on line after an init, join or leave, if the new database has
// them. It leaves new records to Run, and unavailable volumes to RetryVolumes.
func (rec *Reconciler) Resume(ctx context.Context) {
	if err := rec.dropUnknown(ctx); err != nil {
		rec.deps.Log.Warn("cannot check volumes and targets against the database yet", "error", err)
	}
	rec.bringAllOnline(ctx, rec.logUnavailable)
	rec.deps.Failover.AwaitCoordinators(ctx)
	rec.deps.Exports.RetryLUNs(ctx)
	rec.deps.Exports.UpdateAccessStates()
	rec.Kick()
}

// dropUnknown drops the targets and volumes that the database does not have, and refreshes the
// records of the other volumes.
func (rec *Reconciler) dropUnknown(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, operation.DatabaseTimeout)
	defer cancel()
	volumes, targets, err := rec.readRecords(ctx)
	if err != nil {
		return err
	}
	err = rec.deps.Exports.RemoveStale(ctx, targets)
	for _, v := range rec.deps.Volumes.All() {
		i := slices.IndexFunc(volumes, func(r records.Volume) bool { return r.ID == v.ID })
		if i < 0 {
			err = errors.Join(err, rec.deps.Volumes.Remove(v.ID))
			continue
		}
		v.SetRecord(volumes[i])
	}
	return err
}
