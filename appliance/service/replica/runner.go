package replica

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// superviseEvery is the interval at which sessions and progress are checked. That reads only memory.
const superviseEvery = 250 * time.Millisecond

// nodeRunner owns what this node does for replicas: their loops, and the sessions that receive.
type nodeRunner struct {
	svc     *Service
	slots   *sendSlots
	tasks   sync.WaitGroup
	known   atomic.Pointer[[]records.Replica] // as Run has last read them; nil before that
	changed operation.Broadcast               // known has changed, or a loop has ended

	mu       sync.Mutex // guards the rest; it is never held during I/O
	running  bool
	loops    map[string]*replicaLoop // by ID, until they have ended
	sessions sessionTable
	jobs     map[*transferJob]bool
	paces    map[string]sitePace // by ID
}

func newNodeRunner(svc *Service) *nodeRunner {
	n := &nodeRunner{
		svc: svc, slots: newSendSlots(),
		loops: map[string]*replicaLoop{}, jobs: map[*transferJob]bool{},
		paces: map[string]sitePace{},
	}
	n.sessions = sessionTable{n, map[string]*receiveSession{}}
	return n
}

// Run runs the loops of the replicas whose volumes this node coordinates. When ctx ends it waits for them,
// and closes all sessions.
func (svc *Service) Run(ctx context.Context) {
	if svc.deps.Witness {
		return
	}
	n, changed := svc.runner, make(chan struct{}, 1)
	n.setRunning(ctx, true)
	defer n.tasks.Wait()
	defer n.setRunning(ctx, false)
	n.tasks.Go(func() { n.watch(ctx, changed) })
	n.tasks.Go(func() { svc.deps.Failover.WhileCoordinating(ctx, n.runLoops) })
	n.tasks.Go(func() { svc.deps.Failover.WhileCoordinating(ctx, svc.watchLeftovers) })
	n.tasks.Go(func() { svc.guard.run(ctx) })
	tick := time.NewTicker(superviseEvery)
	defer tick.Stop()
	var all []records.Replica
	var readAt time.Time
	for outdated := true; ; {
		if outdated || time.Since(readAt) > store.RereadEvery {
			began := time.Now()
			read, err := n.list(ctx)
			if outdated = err != nil; !outdated {
				all, readAt = read, began
				n.known.Store(&read)
				n.changed.Signal()
			}
		}
		n.supervise(ctx, all, readAt)
		select {
		case <-ctx.Done():
			return
		case <-changed:
			outdated = true
		case <-tick.C:
		}
	}
}

func (n *nodeRunner) list(ctx context.Context) ([]records.Replica, error) {
	ctx, cancel := context.WithTimeout(ctx, operation.RecordTimeout)
	defer cancel()
	all, err := n.svc.guard.refresh(ctx)
	n.svc.recordHomes(ctx, all)
	return all, err
}

func (n *nodeRunner) watch(ctx context.Context, changed chan struct{}) {
	for {
		err := n.svc.deps.Store.Watch(ctx, func() { wake(changed) })
		if clock.Sleep(ctx, superviseEvery) != nil {
			return
		}
		n.svc.deps.Log.Debug("a watch is restarted", "what", "replicas", "error", err)
	}
}

func wake(sleeper chan<- struct{}) {
	select {
	case sleeper <- struct{}{}:
	default:
	}
}

func (n *nodeRunner) setRunning(ctx context.Context, running bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.running = running
	for _, s := range n.sessions.all() {
		n.reap(ctx, s)
	}
}

// termOf returns nil unless this node coordinates the volume.
func (n *nodeRunner) termOf(volumeID string) *coordinator.Parts {
	return n.svc.deps.Failover.LocalParts(n.svc.deps.Volumes.ByID(volumeID))
}

// runLoops runs a loop for each replica on a volume. It is a failover.TermWork.
func (n *nodeRunner) runLoops(ctx context.Context, v *volumes.Volume, term *coordinator.Parts) {
	term.Reserve.OnShortage(protocol.ReplicaSnapshots, n.releasePoint)
	for ctx.Err() == nil && n.termOf(v.ID) == term {
		changed := n.changed.Next()
		n.mu.Lock()
		if all := n.known.Load(); all != nil {
			for i := range *all {
				if r := &(*all)[i]; r.VolumeID == v.ID && n.loops[r.ID] == nil {
					n.startLoop(ctx, r, term)
				}
			}
		}
		n.mu.Unlock()
		if n.known.Load() != nil {
			term.Reserve.SetPinned(n.isPinned)
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// supervise tells the loops of their records, and ends the loops and sessions that are over.
func (n *nodeRunner) supervise(ctx context.Context, all []records.Replica, readAt time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.DeleteFunc(n.paces, func(id string, _ sitePace) bool { return !slices.ContainsFunc(all, withID(id)) })
	for id, l := range n.loops {
		if i := slices.IndexFunc(all, withID(id)); i >= 0 && all[i].VolumeID == l.volumeID {
			l.observe(&all[i])
		} else {
			l.cancel()
		}
	}
	for _, s := range n.sessions.all() {
		if s.ended.Err() != nil || s.isOver(all, readAt) {
			n.reap(ctx, s)
		}
	}
	for j := range n.jobs {
		j.update()
	}
}

// reap closes a session in the background. It needs mu.
func (n *nodeRunner) reap(ctx context.Context, s *receiveSession) {
	if !s.reaped {
		s.reaped = true
		n.tasks.Go(func() { n.sessions.close(ctx, s) })
	}
}
