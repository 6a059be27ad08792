package reconcile

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/throttle"
	"lunar/appliance/node/volumes"
)

// Deps holds the arguments of NewReconciler.
type Deps struct {
	Node     string // this node's name
	Log      *slog.Logger
	DB       *cluster.DB
	Shutdown *operation.Shutdown
	Witness  bool // the node only votes: no volume, no target
	Changes  *operation.ChangeLock
	Events   *events.Recorder
	Volumes  *volumes.Table
	Exports  *export.Table
	Failover *failover.Manager
	Limits   *throttle.Limiter
}

// Reconciler makes this node's volumes and targets match the database.
type Reconciler struct {
	deps Deps

	wake   chan struct{}
	kicked atomic.Bool // the next pass also searches for gone images
}

// NewReconciler returns a Reconciler. It starts no goroutine.
func NewReconciler(d Deps) *Reconciler {
	return &Reconciler{
		deps: d,
		wake: make(chan struct{}, 1),
	}
}

// Kick requests a reconciliation. It does not block.
func (rec *Reconciler) Kick() {
	rec.kicked.Store(true)
	rec.RecordsChanged()
}

// RecordsChanged is Kick without the search of all units for gone images, which the Monitor requests when needed.
func (rec *Reconciler) RecordsChanged() {
	select {
	case rec.wake <- struct{}{}:
	default:
	}
}

// Run reconciles at once, after each Kick, and again after a failure, until ctx ends.
func (rec *Reconciler) Run(ctx context.Context) {
	again := time.NewTimer(0)
	defer again.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-rec.wake:
		case <-again.C:
		}
		if err := rec.reconcile(ctx, rec.kicked.Swap(false)); err != nil && ctx.Err() == nil {
			rec.deps.Log.Warn("cannot apply the cluster configuration to this node; retrying", "error", err)
			again.Reset(volumes.RetryInterval)
		}
	}
}

// Reconcile reads the database and applies it once, under the change lock.
func (rec *Reconciler) Reconcile(ctx context.Context) error { return rec.reconcile(ctx, true) }

func (rec *Reconciler) reconcile(ctx context.Context, reopenGone bool) error {
	if rec.deps.Witness {
		return nil
	}
	end, err := rec.deps.Changes.Acquire(ctx)
	if err != nil {
		return err
	}
	defer end()
	rec.deps.Exports.Gate.Lift()
	version := rec.deps.Volumes.RecordVersion()
	volumes, targets, err := rec.readRecords(ctx)
	if err != nil {
		return err
	}
	err = rec.deps.Exports.RemoveStale(ctx, targets)
	if reopenGone {
		err = errors.Join(err, rec.deps.Exports.ReopenGoneImages(ctx))
	}
	err = errors.Join(err, rec.reconcileVolumes(ctx, volumes, version), rec.deps.Exports.Apply(ctx, targets))
	rec.deps.Exports.UpdateAccessStates()
	rec.deps.Limits.Refresh()
	return err
}

// readRecords reads all volumes and targets from the database.
func (rec *Reconciler) readRecords(ctx context.Context) (volumes []records.Volume, targets []*records.Target, err error) {
	if volumes, err = rec.deps.DB.Volumes(ctx); err == nil {
		targets, err = rec.deps.DB.SharedTargets(ctx)
	}
	return volumes, targets, err
}

func (rec *Reconciler) reconcileVolumes(ctx context.Context, stored []records.Volume, version uint64) error {
	var errs []error
	for _, v := range rec.deps.Volumes.All() {
		if !slices.ContainsFunc(stored, func(r records.Volume) bool { return r.ID == v.ID }) {
			errs = append(errs, rec.detach(ctx, v, volumes.ReasonEjected))
			if rec.deps.Failover.Participant(v) == nil { // or its return would attach it twice
				errs = append(errs, rec.deps.Volumes.Remove(v.ID))
			}
		}
	}
	for _, r := range stored {
		if v := rec.deps.Volumes.ByID(r.ID); v == nil {
			rec.addVolume(ctx, r)
		} else {
			errs = append(errs, rec.updateVolume(ctx, v, r, version))
		}
	}
	histories, err := rec.deps.DB.VolumeHistories(ctx)
	if err == nil {
		rec.deps.Volumes.SetHistories(histories)
	}
	return errors.Join(append(errs, err)...)
}

// detach takes a volume and its LUNs off line.
func (rec *Reconciler) detach(ctx context.Context, v *volumes.Volume, reason string) error {
	if rec.deps.Failover.Participant(v) == nil {
		return nil
	}
	return errors.Join(rec.deps.Exports.DetachVolume(ctx, v, reason), rec.deps.Failover.TakeOffline(ctx, v, reason))
}

// addVolume brings a volume on line that another node has added. Without a path to its LUN it stays
// off line until RetryVolumes succeeds.
func (rec *Reconciler) addVolume(ctx context.Context, r records.Volume) {
	v := rec.deps.Volumes.Add(r)
	err := rec.deps.Failover.BringOnline(ctx, v)
	if err == nil {
		err = rec.deps.Failover.AwaitCoordinator(ctx, v)
	}
	if err != nil {
		rec.deps.Log.Warn("a volume is not available on this node", "volume", r.Name, "wwid", r.WWID, "error", err)
	}
}

// UpdateVolume applies a volume's new record. The caller holds the change lock.
func (rec *Reconciler) UpdateVolume(ctx context.Context, v *volumes.Volume, r records.Volume) error {
	return rec.updateVolume(ctx, v, r, math.MaxUint64)
}

// updateVolume is UpdateVolume for a record that was read at that RecordVersion of the table.
func (rec *Reconciler) updateVolume(ctx context.Context, v *volumes.Volume, r records.Volume, version uint64) error {
	att, release := v.Borrow()
	outdated := att != nil && att.Outdated(&r)
	release()
	if r.Ejecting || outdated {
		reason := "it is being ejected or replaced"
		if outdated {
			reason = volumes.ReasonOutdated
		}
		if err := rec.detach(ctx, v, reason); err != nil {
			return err
		}
	}
	was := v.Record()
	if err := rec.storeRecord(ctx, v, r, version); err != nil {
		return err
	}
	mayOpenNow := outdated || !was.Created.Equal(r.Created) || was.AllowUnfenced != r.AllowUnfenced
	// A failure becomes the volume's reason, and RetryVolumes tries again.
	if mayOpenNow && rec.deps.Failover.Participant(v) == nil && rec.deps.Failover.BringOnline(ctx, v) == nil {
		if rec.deps.Failover.AwaitCoordinator(ctx, v) == nil {
			rec.deps.Exports.RetryLUNs(ctx)
		}
	}
	if att, release = v.Borrow(); att == nil {
		return nil
	}
	defer release()
	att.SelectCachedBlocks(v)
	return errors.Join(att.Fencer.Follow(ctx, &r), att.Redirect(ctx, r.RedirectedOn(rec.deps.Node)))
}

// storeRecord replaces this node's copy of a record, but never by an older record. Settings of images are stored
// without the change lock, so the copy may have changed since r was read.
func (rec *Reconciler) storeRecord(ctx context.Context, v *volumes.Volume, r records.Volume, version uint64) (err error) {
	const maxReads = 8
	for range maxReads {
		if v.SetRecordReadAt(r, version) {
			return nil
		}
		version = rec.deps.Volumes.RecordVersion()
		if r, err = rec.deps.DB.Volume(ctx, v.ID); err != nil {
			return err
		}
	}
	rec.Kick() // this node keeps storing newer records
	return nil
}
