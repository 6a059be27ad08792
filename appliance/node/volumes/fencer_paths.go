package volumes

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence"
	"lunar/datapath/device"
)

// PathLimit bounds the work on the paths of one volume.
const PathLimit = 15 * time.Second

// keySweepInterval is the least time between two sweeps for the keys of absent nodes.
const keySweepInterval = time.Minute

// current returns the fencer of this node's current incarnation, or nil if there is none or it does
// not use reservations.
func (f *Fencer) current() *fence.Fencer {
	if f == nil || f.lun == nil {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	present := f.attacher.deps.Membership.Incarnation()&math.MaxUint32 == uint64(f.options.Self.Incarnation)
	if f.fencer == nil || f.fencer.Method() != fence.Reservations || !present {
		return nil
	}
	return f.fencer
}

// CheckPaths verifies this node's key on each path; see fence.Fencer.Paths. It ignores ErrFenced if
// the incarnation ended during the call, since that does not concern the new one.
func (f *Fencer) CheckPaths(ctx context.Context, idle bool) error {
	fencer := f.current()
	if fencer == nil {
		return nil
	}
	err := fencer.Paths(ctx, idle)
	if errors.Is(err, fence.ErrFenced) && f.current() != fencer {
		return nil
	}
	return err
}

// Reachable reports whether the LUN can be reached by any path.
func (f *Fencer) Reachable(ctx context.Context) bool {
	if f == nil || f.lun == nil {
		return false
	}
	f.rescan()
	_, err := f.lun.ReadKeys(ctx)
	return err == nil || errors.Is(err, device.ErrNoReservations)
}

// rescan refreshes the list of paths. It only logs errors: without any path the next command fails.
func (f *Fencer) rescan() {
	if f.lun == nil {
		return
	}
	if _, err := f.lun.Rescan(); err != nil {
		f.attacher.deps.Log.Warn("cannot open a path", "volume", f.options.Volume, "error", err)
	}
}

// SweepKeys removes the keys of absent nodes from the LUN, at most once per keySweepInterval.
func (f *Fencer) SweepKeys(ctx context.Context) error {
	fencer := f.current()
	if fencer == nil {
		return nil
	}
	f.mu.Lock()
	due := time.Since(f.lastSweep) >= keySweepInterval
	if due {
		f.lastSweep = time.Now()
	}
	f.mu.Unlock()
	if !due {
		return nil
	}
	gone, err := fencer.SweepFunc(ctx, f.attacher.deps.Membership.PresentNodes)
	if len(gone) > 0 {
		f.attacher.deps.Log.Info("removed the reservation keys of departed nodes from a LUN",
			"volume", f.options.Volume, "keys", gone)
	}
	return err
}

// PrepareEject makes close remove the reservation, which frees the LUN for its next user. The
// reservation stays if a member is absent: that machine may be frozen, with pending writes that
// only the reservation blocks.
func (f *Fencer) PrepareEject(ctx context.Context) {
	if f.current() == nil {
		return
	}
	away, err := f.attacher.deps.Membership.AbsentMembers(ctx)
	if err != nil || len(away) > 0 {
		f.attacher.deps.Events.Record(ctx, records.Event{Kind: "volume.reserved", Volume: f.options.Volume, Text: fmt.Sprintf(
			"the reservation of volume %s remains on %s, since %s did not answer: once each such node is "+
				"confirmed to be off, clear it with sg_persist --out --clear (NVMe: nvme resv-release --rrela=1)",
			f.options.Volume, f.options.Device, strings.Join(away, ", "))})
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ejecting = true
}

// CancelEject undoes PrepareEject.
func (f *Fencer) CancelEject() {
	if f == nil {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ejecting = false
}

// leave unregisters this node, or clears the LUN after PrepareEject. The caller holds mu.
func (f *Fencer) leave(ctx context.Context) error {
	if !f.ejecting {
		return f.fencer.Leave(ctx)
	}
	_, err := f.fencer.Sweep(ctx, nil)
	if err == nil {
		err = f.fencer.Eject(ctx)
	}
	if err != nil { // this must not fail the eject
		f.attacher.deps.Log.Error("the reservation stays on the LUN: clear it with sg_persist --out --clear", "volume", f.options.Volume,
			"device", f.options.Device, "error", err)
		return f.fencer.Leave(ctx)
	}
	return nil
}
