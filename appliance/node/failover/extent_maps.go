package failover

import (
	"context"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
)

// An unmount has to wait for XFS's reads of extent maps, or interrupt them by a shutdown, after which the successor
// replays the log. So a planned handover waits for those reads first, while the volume still serves I/O. The
// same holds for the current step of an online check.

// offlineMapWait bounds that wait for a volume that goes offline, since the node's change lock is held meanwhile.
const offlineMapWait = 10 * time.Second

// isPlanned reports whether the handover can wait: it is a move, a drain or a check, on a node with a working disk.
func (req *handOverRequest) isPlanned() bool {
	return req.next != "" && req.reason != elections.LeaveNoPath
}

// mapWaitState is a term's wait for extent maps. Participant.mu guards it.
type mapWaitState struct {
	cancel    context.CancelFunc // ends the wait of a postponed handover; nil unless one is postponed
	awaited   bool               // that wait is over. The handover is not postponed again for short reads begun since.
	offlineBy time.Time          // when a volume that goes offline stops waiting; zero unless it does
}

// plannedHandOver returns the planned handover that is still wanted, or nil. The caller holds mu.
func (pt *Participant) plannedHandOver(own *mountedTerm) *handOverRequest {
	switch {
	case pt.repair != nil:
		return pt.handOverForCheck(own)
	case pt.ordered != nil && pt.ordered.term == own.term:
		return pt.ordered
	case pt.restart != nil && pt.restart.term == own.term:
		return pt.restart
	}
	return nil
}

// postponeHandOver reports whether a handover must not begin now, because it has to wait for extent maps or is no
// longer wanted. After the wait it is requested again. Steps go on meanwhile, so that an urgent handover or the loss of
// the lease ends the term at once.
func (pt *Participant) postponeHandOver(own *mountedTerm, req *handOverRequest) bool {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	switch {
	case !req.isPlanned() || own.tasksStopped:
		return false
	case pt.plannedHandOver(own) == nil:
		pt.callOffIfVoid()
		return true
	case own.maps.awaited:
		return false
	case own.maps.cancel != nil:
		return true
	}
	wait := own.coord.Parts().ExtentMaps.StopMapReads(coordinator.StopLongReads)
	if wait == nil {
		return false
	}
	pt.log.Info("the handover waits for extent maps or a check",
		"files", own.coord.Parts().ExtentMaps.AwaitedMapReads())
	ctx, cancel := context.WithCancel(own.ctx)
	own.maps.cancel = cancel
	own.tasks.Go(func() {
		err := wait(ctx)
		pt.mu.Lock()
		defer pt.mu.Unlock()
		if err != nil || ctx.Err() != nil {
			return // the term has ended, or the handover was called off
		}
		own.maps.awaited = true
		if pt.handOverDue == nil || pt.handOverDue.term != own.term {
			pt.handOverDue = pt.plannedHandOver(own)
		}
		pt.kick()
	})
	return true
}

// withdrawHandOver is an election callback, and must not block.
func (pt *Participant) withdrawHandOver(t *elections.Term) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.ordered != nil && pt.ordered.term == t {
		pt.ordered = nil
		pt.callOffIfVoid()
	}
}

// callOffIfVoid ends a postponed handover that nobody wants any more. The caller holds mu.
func (pt *Participant) callOffIfVoid() {
	own := pt.own
	if own == nil || own.maps.cancel == nil || own.tasksStopped || pt.plannedHandOver(own) != nil {
		return
	}
	own.maps.cancel()
	own.maps.cancel = nil
	own.maps.awaited = false
	if own.maps.offlineBy.IsZero() {
		own.coord.Parts().ExtentMaps.ResumeMapReads()
	}
	pt.log.Info("the postponed handover was cancelled")
}

// PrepareStop stops long reads of extent maps on all volumes, so that their waits in TakeOffline overlap.
func (mgr *Manager) PrepareStop() {
	for _, v := range mgr.deps.Volumes.All() {
		if pt := mgr.Participant(v); pt != nil {
			pt.stopMapReads(coordinator.StopLongReads)
		}
	}
}

// stopMapReads prepares the volume for going offline. wait is nil if there is nothing to wait for. The deadline counts
// from the first call in a term.
func (pt *Participant) stopMapReads(which coordinator.MapReadStop) (wait func(context.Context) error, deadline time.Time) {
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if !pt.own.isServing() {
		return nil, deadline
	}
	if pt.own.maps.offlineBy.IsZero() {
		pt.own.maps.offlineBy = time.Now().Add(offlineMapWait)
	}
	return pt.own.coord.Parts().ExtentMaps.StopMapReads(which), pt.own.maps.offlineBy
}

// awaitMapReads precedes the handover of a volume that goes offline, which interrupts the reads that are left. If the
// log has to be clean, it returns an error instead, and the volume stays as it was.
func (pt *Participant) awaitMapReads(ctx context.Context, cleanLog bool) error {
	which := coordinator.StopLongReads
	if cleanLog {
		which = coordinator.StopAllReads
	}
	if wait, deadline := pt.stopMapReads(which); wait != nil {
		limited, cancel := context.WithDeadline(ctx, deadline)
		defer cancel()
		_ = wait(limited)
	}
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if !cleanLog || !pt.own.isServing() {
		return nil
	}
	own := pt.own
	files := own.coord.Parts().ExtentMaps.AwaitedMapReads()
	if len(files) == 0 {
		return nil
	}
	own.maps.offlineBy = time.Time{}
	own.coord.Parts().ExtentMaps.ResumeMapReads()
	if own.maps.cancel != nil {
		own.coord.Parts().ExtentMaps.StopMapReads(coordinator.StopLongReads)
	}
	return api.Errorf(api.Busy, "volume %s cannot be unmounted cleanly while the extent map of %s is being read",
		pt.v.Name(), strings.Join(files, ", ")).WithHint("try again in a minute")
}

// MapWait is what waits for extent maps on a volume that this node coordinates.
type MapWait struct {
	Volume   *volumes.Volume
	Images   map[string]time.Time // since when the I/O of each has waited, by path
	HandOver []string             // the files for which a handover waits
}

// MapWaits returns what waits for extent maps on this node's volumes. It only reads memory.
func (mgr *Manager) MapWaits() (waits []MapWait) {
	for _, v := range mgr.deps.Volumes.All() {
		if c := mgr.LocalCoordinator(v); c != nil {
			waits = append(waits,
				MapWait{Volume: v, Images: c.WaitingImages(), HandOver: c.Parts().ExtentMaps.AwaitedMapReads()})
		}
	}
	return waits
}
