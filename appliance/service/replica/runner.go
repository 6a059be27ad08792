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
	"lunar/internal/clock"
)

// superviseEvery is the interval at which loops follow the coordinators. That reads only memory.
const superviseEvery = 250 * time.Millisecond

// nodeRunner owns what this node does for replicas: their loops, and the sessions that receive.
type nodeRunner struct {
	svc   *Service
	slots *sendSlots
	tasks sync.WaitGroup
	known atomic.Pointer[[]records.Replica] // as Run has last read them; nil before that

	mu       sync.Mutex // guards the rest; it is never held during I/O
	running  bool
	leaving  map[string]int          // by volume ID: the calls that take it offline
	loops    map[string]*replicaLoop // by ID, until they have ended
	sessions sessionTable
	jobs     map[*transferJob]bool
	answers  map[*pendingAnswer]bool
	paces    map[string]sitePace // by ID
}

func newNodeRunner(svc *Service) *nodeRunner {
	n := &nodeRunner{
		svc: svc, slots: newSendSlots(),
		leaving: map[string]int{}, loops: map[string]*replicaLoop{}, jobs: map[*transferJob]bool{},
		paces: map[string]sitePace{}, answers: map[*pendingAnswer]bool{},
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
	n.tasks.Go(func() { svc.watchLeftovers(ctx) })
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

// mayUse reports whether new work may open a volume's images. It needs mu.
func (n *nodeRunner) mayUse(volumeID string) bool { return n.running && n.leaving[volumeID] == 0 }

// termOf returns nil unless this node coordinates the volume.
func (n *nodeRunner) termOf(volumeID string) *coordinator.Coordinator {
	return n.svc.deps.Failover.LocalCoordinator(n.svc.deps.Volumes.ByID(volumeID))
}

// supervise starts and ends loops, tells them of their records, and ends the sessions that are over.
func (n *nodeRunner) supervise(ctx context.Context, all []records.Replica, readAt time.Time) {
	for i := range all {
		r := &all[i]
		term := n.termOf(r.VolumeID)
		n.mu.Lock()
		switch l := n.loops[r.ID]; {
		case l != nil && l.term == term:
			l.observe(r)
		case l != nil:
			l.cancel()
		case term != nil && n.mayUse(r.VolumeID):
			n.loops[r.ID] = n.startLoop(ctx, r, term)
		}
		n.mu.Unlock()
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	gone := func(id string) bool {
		return !slices.ContainsFunc(all, func(r records.Replica) bool { return r.ID == id })
	}
	maps.DeleteFunc(n.paces, func(id string, _ sitePace) bool { return gone(id) })
	for id, l := range n.loops {
		if gone(id) {
			l.cancel()
		}
	}
	for _, s := range n.sessions.all() {
		if s.isOver(all, readAt) {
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

// LeaveVolume ends this node's work on a volume, whose open images would keep that online. It returns when they
// are closed or ctx ends. Nothing new begins until resume is called.
func (svc *Service) LeaveVolume(ctx context.Context, v *volumes.Volume) (resume func()) {
	n := svc.runner
	var ending []<-chan struct{}
	n.mu.Lock()
	n.leaving[v.ID]++
	for _, l := range n.loops {
		if l.volumeID == v.ID {
			l.cancel()
			ending = append(ending, l.done)
		}
	}
	for a := range n.answers {
		if a.volumeID == v.ID {
			a.cancel()
			ending = append(ending, a.done)
		}
	}
	for _, s := range n.sessions.all() {
		if s.replica.VolumeID == v.ID {
			n.reap(ctx, s)
			ending = append(ending, s.closed)
		}
	}
	n.mu.Unlock()
	ctx, cancel := context.WithTimeout(ctx, leaveLimit)
	defer cancel()
	for _, done := range ending {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}
	return func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		if n.leaving[v.ID]--; n.leaving[v.ID] == 0 {
			delete(n.leaving, v.ID)
		}
	}
}

// leaveLimit bounds LeaveVolume, so that a node that stops has time left to hand its volumes over.
const leaveLimit = 10 * time.Second
