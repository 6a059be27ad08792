package mover

import (
	"context"
	"log/slog"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/swap"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
)

// MaxCopying bounds the moves from one volume that copy at the same time.
const MaxCopying = 2

// The calls for a swap's orders, and for the request to apply the database now.
var (
	orderCall = peers.Route[swap.Order, swap.Report]{Path: "/node/v1/moves/order"}
	syncCall  = peers.Route[struct{}, struct{}]{Path: "/node/v1/moves/sync", Timeout: syncLimit}
)

const (
	reviewInterval = 250 * time.Millisecond // at which waiting moves are considered
	syncLimit      = 5 * time.Second
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Events     *events.Recorder
	Peers      *peers.Client
	Volumes    *volumes.Table
	PoolBytes  int64 // of the engine's buffers
	Identities export.SetupAccess
	OpenMoving swap.OpenFunc
	Failover   *failover.Manager
	Reconcile  func(context.Context) error // applies the database to this node
}

// Service runs the moves from the volumes that this node coordinates, and takes part in the swaps of all.
type Service struct {
	deps        Deps
	participant *swap.Participant
	changed     chan struct{}
	reviewed    operation.Broadcast
	running     sync.WaitGroup
	spareWindow *semaphore.Weighted

	mu      sync.Mutex           // guards what follows
	due     []records.Move       // whose turn it is
	tasks   map[string]*moveTask // by the move's ID
	stopped map[string]*moveTask // likewise: the last tasks of moves that have none, until those have ended
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	svc := &Service{deps: d, changed: make(chan struct{}, 1), tasks: map[string]*moveTask{}}
	svc.stopped, svc.spareWindow = map[string]*moveTask{}, newSpareWindow(d.PoolBytes)
	svc.participant = swap.NewParticipant(d.OpenMoving, databaseArbiter{d.DB})
	d.Failover.Work.CloseSessions = svc.participant.LeaveVolume
	return svc
}

// databaseArbiter implements swap.Arbiter.
type databaseArbiter struct{ db *cluster.DB }

// Settle implements swap.Arbiter.
func (a databaseArbiter) Settle(ctx context.Context, m swap.Move, ballot int64) (uint64, error) {
	return a.db.MoveStore().Settle(ctx, m.ID, m.From, ballot)
}

// RegisterPeerRoutes serves orderCall and syncCall.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	orderCall.Serve(svc.deps.Peers, mux, svc.obey)
	syncCall.Serve(svc.deps.Peers, mux, func(ctx context.Context, none struct{}) (struct{}, error) {
		return none, svc.reconcile(ctx)
	})
}

func (svc *Service) obey(ctx context.Context, o swap.Order) (swap.Report, error) {
	if o.Step == swap.StepTrack {
		_, end, err := svc.deps.Failover.Work.Begin(ctx, o.Move.From.VolumeID, o.Move.To.VolumeID)
		if err != nil {
			return swap.Report{}, api.Errorf(api.Unavailable,
				"the source or destination volume is going offline on node %s", svc.deps.Node)
		}
		end() // CloseSessions ends the session
	}
	return svc.participant.Obey(ctx, o)
}

// reconcile outlasts a caller that goes away, which must not leave a LUN unavailable.
func (svc *Service) reconcile(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), operation.DatabaseTimeout)
	defer cancel()
	return svc.deps.Reconcile(ctx)
}

// syncNodes has all nodes apply the database now. One that fails follows by its watch.
func (svc *Service) syncNodes(ctx context.Context) {
	syncCall.OnAll(ctx, svc.deps.Peers, struct{}{})
}

// Changed tells that the records of moves have changed. It does not block.
func (svc *Service) Changed() {
	select {
	case svc.changed <- struct{}{}:
	default:
	}
}

// Run starts and stops the moves until ctx ends, and returns when they have closed their images.
func (svc *Service) Run(ctx context.Context) {
	svc.running.Go(func() { svc.deps.Failover.WhileCoordinating(ctx, svc.runMoves) })
	var moves []records.Move
	for stale := false; ctx.Err() == nil; {
		var again <-chan time.Time
		if stale || len(moves) > 0 {
			again = time.After(reviewInterval)
		}
		select {
		case <-svc.changed:
			stale = true
		case <-again:
		case <-ctx.Done():
		}
		if stale {
			all, err := svc.deps.DB.MoveStore().List(ctx)
			if stale = err != nil; !stale {
				moves = unended(all)
				svc.releaseStopped(all)
			}
		}
		svc.review(ctx, moves)
	}
	svc.running.Wait()
	svc.participant.Close(context.WithoutCancel(ctx))
}

// releaseStopped releases the tasks that were stopped before they learned that they had ended their moves. Their
// coordinators may still serve.
func (svc *Service) releaseStopped(all []records.Move) {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	for id, t := range svc.stopped {
		var last records.Move
		if i := slices.IndexFunc(all, func(m records.Move) bool { return m.ID == id }); i >= 0 {
			if last = all[i]; !last.State.Ended() {
				continue
			}
		}
		t.release(&last)
		delete(svc.stopped, id)
	}
}

func unended(all []records.Move) (moves []records.Move) {
	for i := range all {
		if !all[i].State.Ended() {
			moves = append(moves, all[i])
		}
	}
	return moves
}

// review finds the moves whose turn it is.
func (svc *Service) review(ctx context.Context, moves []records.Move) {
	var due []records.Move
	copying, taken := map[string]int{}, map[records.ImagePlace]bool{}
	for i := range moves {
		if moves[i].State == records.MoveCopying {
			copying[moves[i].From.VolumeID]++
		}
	}
	for i := range moves {
		m := &moves[i]
		waits := m.State == records.MoveQueued && !m.Cancel
		if waits && copying[m.From.VolumeID] < MaxCopying && !taken[m.From] && !taken[m.To] {
			copying[m.From.VolumeID]++
			waits = false
		}
		taken[m.From], taken[m.To] = true, true
		if v := svc.deps.Volumes.ByID(m.From.VolumeID); v == nil {
			svc.endStranded(ctx, m)
		} else if !waits {
			due = append(due, *m)
		}
	}
	svc.mu.Lock()
	defer svc.mu.Unlock()
	svc.due = due
	svc.reviewed.Signal()
}

// runMoves runs the moves from a volume. It is a failover.TermWork.
func (svc *Service) runMoves(ctx context.Context, v *volumes.Volume, c *coordinator.Parts) {
	for {
		select {
		case <-svc.reviewed.Next(): // it repeats while there are moves
		case <-ctx.Done():
			return
		}
		svc.mu.Lock()
		for i := range svc.due {
			if m := &svc.due[i]; m.From.VolumeID == v.ID && svc.tasks[m.ID] == nil {
				svc.start(ctx, m, c)
			}
		}
		svc.mu.Unlock()
	}
}

// start needs mu. The term does not wait for the task, so a move to a hung disk delays no move of the next term.
func (svc *Service) start(ctx context.Context, m *records.Move, c *coordinator.Parts) {
	ctx, end, err := svc.deps.Failover.Work.Begin(ctx, m.From.VolumeID, m.To.VolumeID)
	if err != nil {
		return
	}
	t := &moveTask{svc: svc, move: *m, coordinator: c}
	svc.tasks[m.ID] = t
	delete(svc.stopped, m.ID)
	svc.running.Go(func() {
		defer end()
		released := t.run(ctx)
		svc.mu.Lock()
		defer svc.mu.Unlock()
		if delete(svc.tasks, t.move.ID); !released {
			svc.stopped[t.move.ID] = t
			svc.Changed()
		}
	})
}
