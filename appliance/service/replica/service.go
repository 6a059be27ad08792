package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/alerts"
	"lunar/appliance/service/backup"
	"lunar/appliance/service/images"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/site"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node     string                 // this node's name
	Number   func() uint16          // and its number as a member
	Machine  records.ReplicaMachine // see ThisMachine
	Witness  bool
	Log      *slog.Logger
	Store    *records.ReplicaStore
	Shutdown *operation.Shutdown
	Jobs     *operation.JobList
	Events   *events.Recorder
	Alerts   *alerts.Registry
	Peers    *peers.Client
	Volumes  *volumes.Table
	Exports  *export.Table
	Sessions *export.SessionList
	Failover *failover.Manager
	Images   *images.Service
	Backups  *backup.Service
	Sites    *site.Service
	Points   *points.Store
	Targets  func(context.Context) ([]records.Target, error)
}

// Service manages the groups of images that a second site has too.
type Service struct {
	deps   Deps
	runner *nodeRunner
	guard  *hostGuard
}

// NewService returns a Service, and gives d.Sites the routes for other sites. It starts no goroutine.
func NewService(d Deps) *Service {
	svc := &Service{deps: d}
	svc.runner = newNodeRunner(svc)
	svc.guard = newHostGuard(svc)
	d.Sites.BindReplicas(svc.namesBySite)
	d.Sites.BindKeepCheck(roles.CheckKeep)
	svc.mountAnswers()
	return svc
}

func (svc *Service) namesBySite(ctx context.Context) (map[string][]string, error) {
	all, err := svc.deps.Store.List(ctx)
	names := map[string][]string{}
	for i := range all {
		names[all[i].Site] = append(names[all[i].Site], all[i].Name)
	}
	return names, err
}

func named(name string) func(records.Replica) bool {
	return func(r records.Replica) bool { return r.Name == name }
}

func withID(id string) func(records.Replica) bool {
	return func(r records.Replica) bool { return r.ID == id }
}

func noSuchReplica(name string) error {
	return api.Errorf(api.NotFound, "there is no replica %.40q", name).
		WithHint("`lunarctl replica list` shows the replicas")
}

// explain converts the error of a call on the replica of that name.
func explain(name string, err error) error {
	if errors.Is(err, store.ErrNotFound) {
		return noSuchReplica(name)
	}
	return operation.APIError(err)
}

// find returns the replica of that name, even if it is being deleted.
func (svc *Service) find(ctx context.Context, name string) (*records.Replica, error) {
	all, err := svc.deps.Store.List(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	if i := slices.IndexFunc(all, named(name)); i >= 0 {
		return &all[i], nil
	}
	return nil, noSuchReplica(name)
}

// findUsable is find for a call that needs the replica's volume.
func (svc *Service) findUsable(ctx context.Context, name string) (*records.Replica, error) {
	r, err := svc.find(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case r.Deleting:
		return nil, errDeleting(r)
	case svc.deps.Witness:
		return nil, errWitness
	case svc.deps.Volumes.Ejected(r.VolumeID):
		return nil, svc.errEjected(r)
	}
	return r, nil
}

var errWitness = api.Errorf(api.Invalid, "a witness has no volumes, and does not communicate with other sites").
	WithHint("use another node")

func errDeleting(r *records.Replica) error {
	return api.Errorf(api.NotFound, "replica %s is being deleted", r.Name)
}

func (svc *Service) errEjected(r *records.Replica) error {
	return api.Errorf(api.Unavailable, "volume %s is not in the cluster", svc.volumeName(r)).
		WithHint("add it again, or: lunarctl replica delete %s --force", r.Name)
}

func (svc *Service) volumeName(r *records.Replica) string { return svc.deps.Volumes.NameOf(r.VolumeID) }

// coordinator returns the node that runs the replica's loop, or "".
func (svc *Service) coordinator(r *records.Replica) string {
	if v := svc.deps.Volumes.ByID(r.VolumeID); v != nil {
		return svc.deps.Failover.CoordinatorName(v)
	}
	return ""
}

// requireOfCoordinator fails if the coordinator of a replica's volume lacks the feature that it needs for action.
func (svc *Service) requireOfCoordinator(ctx context.Context, r *records.Replica, feature, action string) error {
	node, absent := svc.deps.Peers.Find(svc.coordinator(r))
	if absent == nil && !slices.Contains(node.Features, feature) &&
		svc.deps.Peers.Require(ctx, feature) != nil { // the record lags behind an upgrade
		return api.Errorf(api.Unavailable, "node %s coordinates volume %s, and cannot %s",
			node.Name, svc.volumeName(r), action).WithHint("upgrade it, or: lunarctl volume move %s", svc.volumeName(r))
	}
	return nil
}

// points returns the replica's part of its volume.
func (svc *Service) points(r *records.Replica) *points.Replica {
	part, record := svc.deps.Points.Replica(groupOf(r)), replicaRecord{svc, r.ID, r.VolumeID}
	part.Current = func(ctx context.Context) (points.Group, error) {
		now, err := record.read(ctx)
		return groupOf(now), err
	}
	return part
}

func groupOf(r *records.Replica) points.Group {
	var pinned []string
	for _, pin := range r.Pins {
		pinned = append(pinned, pin.Stored)
	}
	return points.Group{
		ID: r.ID, Name: r.Name, VolumeID: r.VolumeID, Folder: r.Folder, Sources: r.Sources, NoHooks: r.NoHooks,
		NewIdentity: r.Promotion.NewIdentity, Suspect: r.Suspect, Pinned: pinned,
	}
}

// engine returns the replica's engine. Without far it can only answer.
func (svc *Service) engine(r *records.Replica, far roles.Peer) *roles.Engine {
	record := replicaRecord{svc, r.ID, r.VolumeID}
	return &roles.Engine{
		Store: record, Volume: &replicaVolume{svc.points(r), record}, Peer: far, Clock: roles.SystemClock{},
	}
}

// recordEvent logs a text that continues "replica NAME".
func (svc *Service) recordEvent(ctx context.Context, r *records.Replica, kind, format string, args ...any) {
	svc.deps.Events.Record(ctx, records.Event{
		Kind: "replica." + kind, Volume: svc.volumeName(r), Text: jobObject(r) + fmt.Sprintf(format, args...),
	})
}

func jobObject(r *records.Replica) string { return "replica " + r.Name }
