package snapshotspace

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
)

const pathSpace = "/node/v1/snapshot-space"

// A measurement that took longer than quickMeasurement serves for restFactor times as long, while the
// snapshots are the same. So callers that poll keep the coordinator busy for a small share of its time.
const (
	quickMeasurement = 500 * time.Millisecond
	restFactor       = 20
)

// Deps holds the arguments of NewService.
type Deps struct {
	DB       *cluster.DB
	Peers    *peers.Client
	Volumes  *volumes.Table
	Failover *failover.Manager
}

// Service implements server.SnapshotSpace.
type Service struct {
	deps Deps

	mu   sync.Mutex
	slow map[string]slowMeasurement // by volume ID

	turns turnTable
}

type slowMeasurement struct {
	space   api.SnapshotSpace
	of      []protocol.Snapshot
	limit   time.Duration
	expires time.Time
}

// spaceCall asks a volume's coordinator.
type spaceCall struct {
	VolumeID string
	Limit    time.Duration // of the measurement; 0 only asks for a sign of life
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service { return &Service{deps: d, slow: map[string]slowMeasurement{}} }

// RegisterPeerRoutes serves pathSpace.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST "+pathSpace, func(w http.ResponseWriter, r *http.Request) {
		peers.Handle(svc.deps.Peers, w, r, svc.serve)
	})
}

// SnapshotSpace describes the snapshots of a volume. It gives up measuring their space after limit.
func (svc *Service) SnapshotSpace(ctx context.Context, volume string, limit time.Duration) (api.SnapshotSpace, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return api.SnapshotSpace{}, err
	}
	call := spaceCall{v.ID, limit}
	if peer, absent := svc.deps.Peers.Find(svc.deps.Failover.CoordinatorName(v)); absent == nil {
		space, err := askWhileAlive(ctx, call, func(ctx context.Context, call spaceCall) (api.SnapshotSpace, error) {
			return peers.Call[api.SnapshotSpace](ctx, svc.deps.Peers, peer, http.MethodPost, pathSpace, call)
		})
		return space, operation.APIError(err)
	}
	return svc.serve(ctx, call)
}

func (svc *Service) serve(ctx context.Context, call spaceCall) (api.SnapshotSpace, error) {
	v := svc.deps.Volumes.ByID(call.VolumeID)
	c := svc.deps.Failover.LocalCoordinator(v)
	if c == nil {
		name := svc.deps.Volumes.NameOf(call.VolumeID)
		return api.SnapshotSpace{}, api.Errorf(api.Unavailable, "the coordinator of volume %s is changing", name).
			WithHint("try again")
	}
	if call.Limit == 0 {
		return api.SnapshotSpace{}, nil
	}
	space, err := svc.describe(ctx, v, c, call.Limit)
	space.Volume = v.Name()
	return space, operation.APIError(err)
}

func (svc *Service) describe(
	ctx context.Context, v *volumes.Volume, c *coordinator.Coordinator, limit time.Duration,
) (api.SnapshotSpace, error) {
	all, err := c.SnapshotEntries(ctx)
	if err != nil || len(all) == 0 {
		return api.SnapshotSpace{Measured: time.Now().UTC(), Owners: []api.SnapshotOwner{}}, err
	}
	if space, ok := svc.recall(v.ID, all, limit); ok {
		return space, nil
	}
	schedules, err := svc.deps.DB.ScheduleStore().List(ctx)
	if err != nil {
		return api.SnapshotSpace{}, err
	}
	record, err := svc.deps.DB.Volume(ctx, v.ID)
	if err != nil {
		return api.SnapshotSpace{}, err
	}
	space, groups := byOwner(&record, schedules, all)
	limited, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	release, ok := svc.turns.take(limited, v.ID)
	if !ok {
		return space, ctx.Err()
	}
	defer release()
	if space, ok := svc.recall(v.ID, all, limit); ok { // of the caller that had the turn
		return space, nil
	}
	begun := time.Now()
	total, alone, err := c.SnapshotSpace(limited, groups)
	if err == nil {
		space.Held, space.Measured = total, begun.UTC()
		for i, held := range alone {
			space.Owners[i].Held = held
		}
	} else if limited.Err() == nil || ctx.Err() != nil {
		return space, err
	}
	if took := time.Since(begun); took > quickMeasurement {
		svc.mu.Lock()
		defer svc.mu.Unlock()
		svc.slow[v.ID] = slowMeasurement{space, all, limit, time.Now().Add(restFactor * took)}
	}
	return space, nil
}

// recall returns a slow measurement that still serves. One that gave up serves no caller with more patience.
func (svc *Service) recall(id string, all []protocol.Snapshot, limit time.Duration) (api.SnapshotSpace, bool) {
	svc.mu.Lock()
	defer svc.mu.Unlock()
	for id, m := range svc.slow {
		if time.Now().After(m.expires) {
			delete(svc.slow, id)
		}
	}
	m, ok := svc.slow[id]
	return m.space, ok && slices.Equal(m.of, all) && (!m.space.Measured.IsZero() || limit <= m.limit)
}
