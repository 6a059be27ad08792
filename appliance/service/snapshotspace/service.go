package snapshotspace

import (
	"context"
	"net/http"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
)

// spaceRoute waits only briefly for a takeover, because listings use it.
var spaceRoute = peers.Route[spaceCall, api.SnapshotSpace]{
	Path: "/node/v1/snapshot-space", Takeover: lifeLimit, Repeatable: true,
}

// Deps holds the arguments of NewService.
type Deps struct {
	DB       *cluster.DB
	Peers    *peers.Client
	Volumes  *volumes.Table
	Failover *failover.Manager
	Jobs     *operation.JobList
}

// Service tells what snapshots hold.
type Service struct {
	deps Deps
}

// spaceCall asks a volume's coordinator.
type spaceCall struct {
	VolumeID string
	Limit    time.Duration // 0 only asks for a sign of life. Until 0.10: a duration, not a flag.
	Measure  bool          // read all extents, however long that takes
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service { return &Service{deps: d} }

// RegisterPeerRoutes serves spaceRoute and spacesRoute.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	spaceRoute.Serve(svc.deps.Peers, mux, svc.serve)
	spacesRoute.Serve(svc.deps.Peers, mux, svc.serveMany)
}

// SnapshotSpace describes the snapshots of a volume at once.
func (svc *Service) SnapshotSpace(ctx context.Context, volume string) (api.SnapshotSpace, error) {
	return svc.ask(ctx, volume, spaceCall{Limit: api.SnapshotSpaceLimit})
}

// MeasureSnapshots is SnapshotSpace with a new measurement, whatever the number of extents.
func (svc *Service) MeasureSnapshots(ctx context.Context, volume string) (api.SnapshotSpace, error) {
	ctx, job := svc.deps.Jobs.Start(ctx, "snapshot.measure", volume, 0)
	defer svc.deps.Jobs.End(job)
	return svc.ask(ctx, volume, spaceCall{Limit: api.SnapshotSpaceLimit, Measure: true})
}

func (svc *Service) ask(ctx context.Context, volume string, call spaceCall) (api.SnapshotSpace, error) {
	v, err := svc.deps.Volumes.ByName(volume)
	if err != nil {
		return api.SnapshotSpace{}, err
	}
	call.VolumeID = v.ID
	space, err := askWhileAlive(ctx, call, func(ctx context.Context, call spaceCall) (api.SnapshotSpace, error) {
		return spaceRoute.OnCoordinator(ctx, svc.deps.Peers, svc.deps.Failover.Locator(v), call)
	})
	return space, operation.APIError(err)
}

func (svc *Service) serve(ctx context.Context, call spaceCall) (api.SnapshotSpace, error) {
	v := svc.deps.Volumes.ByID(call.VolumeID)
	c := svc.deps.Failover.LocalParts(v)
	if c == nil {
		name := svc.deps.Volumes.NameOf(call.VolumeID)
		return api.SnapshotSpace{}, api.Errorf(api.Unavailable, "the coordinator of volume %s is changing", name).
			WithHint("try again")
	}
	if call.Limit == 0 {
		return api.SnapshotSpace{}, nil
	}
	space, err := svc.describe(ctx, v, c, call.Measure)
	space.Volume = v.Name()
	return space, operation.APIError(err)
}

func (svc *Service) describe(
	ctx context.Context, v *volumes.Volume, c *coordinator.Parts, measure bool,
) (api.SnapshotSpace, error) {
	all, err := c.Snapshots.SnapshotEntries(ctx)
	if err != nil || len(all) == 0 {
		return api.SnapshotSpace{Measured: time.Now().UTC(), Owners: []api.SnapshotOwner{}}, err
	}
	schedules, err := svc.deps.DB.ScheduleStore().List(ctx)
	if err != nil {
		return api.SnapshotSpace{}, err
	}
	record, err := svc.deps.DB.Volume(ctx, v.ID)
	if err != nil {
		return api.SnapshotSpace{}, err
	}
	space, keys, groups := byOwner(&record, schedules, all)
	find := c.Meter.SnapshotSpace
	if measure {
		find = c.Meter.MeasureSnapshots
	}
	held, err := find(ctx, groups)
	setFigures(&space, keys, held)
	return space, err
}

// setFigures keeps dated figures out of the fields that clients take for current.
func setFigures(space *api.SnapshotSpace, keys []string, held coordinator.HeldSpace) {
	if held.Cached {
		space.LastHeld = held.Total
		space.LastMeasured = held.Measured.UTC()
	} else {
		space.Held = held.Total
		space.Measured = held.Measured.UTC()
	}
	for i, key := range keys {
		if alone, known := held.Alone[key]; !held.Cached {
			space.Owners[i].Held = alone
		} else if known {
			space.Owners[i].LastHeld = &alone
		}
	}
}
