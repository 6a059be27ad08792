package failover

import (
	"context"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/volumes"
)

// An unmount has to wait for XFS's reads of extent maps, or interrupt them by a shutdown, after which the successor
// replays the log. So a planned handover waits for those reads first, while the volume still serves I/O.

// offlineMapWait bounds that wait for a volume that goes offline, since the node's change lock is held meanwhile.
const offlineMapWait = 10 * time.Second

// isPlanned reports whether the handover can wait: it is a move, a drain or a check, on a node with a working disk.
func (req *handOverRequest) isPlanned() bool {
	return req.next != "" && req.reason != elections.LeaveNoPath
}

// postponeHandOver reports whether a handover has to wait for extent maps. The request is then made again after the
// wait. Steps go on meanwhile, so that an urgent handover or the loss of the lease ends the term at once.
func (pt *Participant) postponeHandOver(own *mountedTerm, req *handOverRequest) bool {
	if !req.isPlanned() {
		return false
	}
	wait := own.coord.StopMapReads()
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if wait == nil || own.tasksStopped {
		return false
	}
	waiting := own.postponed != nil
	own.postponed = req
	if waiting {
		return true
	}
	pt.log.Info("the handover waits for extent maps", "files", own.coord.AwaitedMapReads())
	own.tasks.Go(func() {
		if wait(own.ctx) != nil {
			return // the term has ended
		}
		pt.mu.Lock()
		defer pt.mu.Unlock()
		if pt.handOverDue == nil || pt.handOverDue.term != own.term {
			pt.handOverDue = own.postponed
		}
		pt.kick()
	})
	return true
}

// awaitMapReads precedes the handover of a volume that goes offline.
func (pt *Participant) awaitMapReads(ctx context.Context) {
	c := pt.Coordinator(0)
	if c == nil {
		return
	}
	if wait := c.StopMapReads(); wait != nil {
		ctx, cancel := context.WithTimeout(ctx, offlineMapWait)
		defer cancel()
		_ = wait(ctx) // the handover interrupts what is left
	}
}

// MapWait is what waits for extent maps on a volume that this node coordinates.
type MapWait struct {
	Volume   *volumes.Volume
	Images   map[string]time.Time // since when the I/O of each has waited, by path
	HandOver []string             // the files for which a handover waits
}

// MapWaits returns what waits for extent maps on this node's volumes. It only reads memory.
func (mgr *Manager) MapWaits() (waits []MapWait) {
	for _, v := range mgr.volumes.All() {
		if c := mgr.LocalCoordinator(v); c != nil {
			waits = append(waits, MapWait{Volume: v, Images: c.WaitingImages(), HandOver: c.AwaitedMapReads()})
		}
	}
	return waits
}
