package failover

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/node/fence/guard"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/datapath/volume"
)

// StopIO suspends the I/O of all volumes, and stops this node's term on each one that drains within
// limit. It reports whether all did. I/O that is still in flight is left to the guard.
func (mgr *Manager) StopIO(ctx context.Context, limit time.Duration) (all bool) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	mgr.deps.Log.Error("I/O stops: this node cannot renew its session with the cluster")
	mgr.resumeMu.Lock() // a cancelled ResumeIO may be resuming a volume
	known := mgr.deps.Volumes.All()
	mgr.resumeMu.Unlock()
	var volumes sync.WaitGroup
	var busy atomic.Bool
	for _, v := range known {
		att, release := v.Borrow()
		if att == nil {
			continue
		}
		volumes.Go(func() {
			defer release()
			if err := att.IO.Suspend(ctx, volume.LeaseLost); err != nil {
				busy.Store(true)
				mgr.deps.Log.Error("cannot suspend a volume: I/O is still in flight", "volume", v.Name(), "error", err)
				return
			}
			if pt := mgr.Participant(v); pt != nil {
				pt.stopOwnTerm("the session with the cluster is lost")
			}
		})
	}
	volumes.Wait()
	return !busy.Load()
}

// ResumeIO resumes I/O under the current session, after renewing each volume's right to write to
// its LUN. StopIO may run beside it once ctx has ended, and no volume resumes after that.
func (mgr *Manager) ResumeIO(ctx context.Context) {
	mgr.deps.Log.Info("resuming I/O: this node's cluster session was renewed")
	if err := mgr.deps.Exports.RenewReservations(ctx); err != nil {
		mgr.deps.Log.Error("cannot refresh the SCSI reservation records", "error", err)
	}
	var all sync.WaitGroup
	for _, v := range mgr.deps.Volumes.All() {
		all.Go(func() { mgr.resumeVolume(ctx, v) })
	}
	all.Wait()
}

func (mgr *Manager) resumeVolume(ctx context.Context, v *volumes.Volume) {
	att, release := v.Borrow()
	if att == nil {
		return
	}
	defer release()
	err := att.Fencer.Renew(ctx)
	if err != nil && ctx.Err() == nil {
		mgr.deps.Log.Error("the volume remains suspended: cannot renew this node's write access to its LUN",
			"volume", v.Name(), "error", err)
	}
	mgr.resumeMu.Lock()
	if err == nil && ctx.Err() == nil {
		att.IO.Resume(volume.LeaseLost | volume.Fenced)
	}
	mgr.resumeMu.Unlock()
	if pt := mgr.Participant(v); pt != nil {
		pt.kick() // follow again: the coordinator may have expelled the old incarnation
	}
}

// SuspendIO suspends the I/O of all volumes and waits until none is in flight. It does not wait for
// a volume that is being attached or detached.
func (mgr *Manager) SuspendIO(ctx context.Context, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for _, v := range mgr.deps.Volumes.All() {
		if err := v.SuspendIO(ctx); err != nil {
			return err
		}
	}
	return nil
}

// stopTermOf shuts a volume's file system down, if this node has it mounted.
func (mgr *Manager) stopTermOf(v *volumes.Volume, reason string) {
	if pt := mgr.Participant(v); pt != nil {
		pt.stopOwnTerm(reason)
	}
}

// StopAllTerms shuts down every file system that this node has mounted.
func (mgr *Manager) StopAllTerms(reason string) {
	for _, v := range mgr.deps.Volumes.All() {
		mgr.stopTermOf(v, reason)
	}
}

// HandOverAll hands all volumes over that this node coordinates.
func (mgr *Manager) HandOverAll(ctx context.Context, reason string) {
	for _, v := range mgr.deps.Volumes.All() {
		if pt := mgr.Participant(v); pt != nil {
			mgr.reportPathLost(v)
			if err := pt.HandOverAndWait(ctx, reason); err != nil {
				mgr.deps.Log.Error("a volume was not handed over", "volume", pt.v.Name(), "error", err)
			}
		}
	}
}

// MountedByAnother returns an error if a mount made by any other incarnation of this node may still
// exist.
func (mgr *Manager) MountedByAnother(incarnation uint64) error {
	for _, v := range mgr.deps.Volumes.All() {
		if by := v.MountedBy.Load(); by != 0 && by != incarnation {
			return fmt.Errorf("%w: volume %s is not unmounted yet by incarnation %d", guard.ErrRefused, v.Name(), by)
		}
	}
	return nil
}

// MountsMayWrite reports whether a mount, a mount in progress or a repair may still begin a write to a device.
func (mgr *Manager) MountsMayWrite() bool {
	return slices.ContainsFunc(mgr.deps.Volumes.All(), func(v *volumes.Volume) bool {
		if v.MountedBy.Load() == 0 {
			return false
		}
		pt := mgr.Participant(v)
		if pt == nil {
			return true
		}
		c := pt.mounted.Load()
		return c == nil || c.MayWrite()
	})
}

// AllDetached reports whether this node has neither an attachment nor a mount left.
func (mgr *Manager) AllDetached() bool {
	for _, v := range mgr.deps.Volumes.All() {
		if att, release := v.Borrow(); att != nil {
			release()
			return false
		}
	}
	return mgr.MountedByAnother(0) == nil
}

// MayQueueIO reports whether a volume is still attached through a multipath map. Whether the map queues at this
// moment does not matter, since multipathd may turn that on again.
func (mgr *Manager) MayQueueIO() bool {
	return slices.ContainsFunc(mgr.deps.Volumes.All(), func(v *volumes.Volume) bool {
		att, release := v.Borrow()
		defer release()
		return att != nil && device.UsesMultipath(att.Device.Path)
	})
}

// RegisterWithGuard hands all devices and mounts to a new guard process.
func (mgr *Manager) RegisterWithGuard() error {
	var errs []error
	for _, v := range mgr.deps.Volumes.All() {
		att, release := v.Borrow()
		if att == nil {
			continue
		}
		errs = append(errs, mgr.deps.Membership.GuardDevice(v.ID, att.Device))
		release()
		if pt := mgr.Participant(v); pt != nil {
			pt.guardReplaced.Store(true)
			pt.kick()
		}
	}
	return errors.Join(errs...)
}
