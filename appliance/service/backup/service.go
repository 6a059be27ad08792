package backup

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/images"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/snapshot"
	"lunar/appliance/service/transfer"
	"lunar/internal/clock"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Socket     string // path of the API's socket; NBD sockets lie beside it
	Events     *events.Recorder
	Membership *lease.Manager
	Peers      *peers.Client
	Volumes    *volumes.Table
	Holds      *volumes.Holds
	Failover   *failover.Manager
	Images     *images.Service
	Hooks      *snapshot.HookService
	Transfers  *transfer.Service
	Setups     *setup.Service
	Targets    *export.Service
	Jobs       *operation.JobList
	Alerts     AlertRegistry
	StateDir   string
	Named      destination.Connector

	PointsSeen PointObserver
}

// PointObserver is told all points of a volume at a destination, after they were changed or checked.
type PointObserver func(ctx context.Context, volumeID string, at destination.Options, all []api.BackupPoint)

// AlertRegistry holds the problems that runs and restores find.
type AlertRegistry interface {
	Raise(ctx context.Context, p api.Problem)
	Resolve(ctx context.Context, key string)
	Keys(ctx context.Context) ([]string, error)
}

// Service serves point-in-time copies of volumes to backup tools, and owns the backups that this node serves.
type Service struct {
	deps      Deps
	clusterID func() (string, error)

	registry backupRegistry
	mappings mappingTable
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	return &Service{
		deps:      d,
		clusterID: clusterIDFunc(d),
	}
}

// Time limits of backups.
const (
	backupBeginLimit = 2 * time.Minute  // to begin one, which may move the coordinator
	backupOpenLimit  = time.Hour        // then without progress, to take, finish and map its snapshot
	backupEndLimit   = 30 * time.Second // to clean up
	backupLease      = 15 * time.Second // an attached backup ends if not renewed for this long
	backupRenewal    = time.Second      // between renewals by the client's node
	viewLimit        = 5 * time.Second  // for this node to see a change in the cluster
)

var errNoBackup = api.Errorf(api.NotFound, "there is no such backup").
	WithHint("`lunarctl backup list` shows the backups in progress")

// backupRegistry tracks the backups that this node serves. The zero value is ready to use.
type backupRegistry struct {
	mu      sync.Mutex // guards what follows
	all     map[string]*activeBackup
	opening map[*context.CancelFunc]struct{}
	past    []endedBackup // the last maxEnded, for clients that await them
	stopped bool
	running sync.WaitGroup // counts each backup until it is cleaned up
}

// admit registers a backup that is about to begin, and returns a context that stop cancels. Call
// leave after the backup's cleanup.
func (b *backupRegistry) admit(ctx context.Context) (_ context.Context, leave func(), err error) {
	ctx, cancel := context.WithCancel(ctx)
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.stopped {
		cancel()
		return nil, nil, operation.ErrStopping
	}
	if b.all == nil {
		b.all, b.opening = map[string]*activeBackup{}, map[*context.CancelFunc]struct{}{}
	}
	b.opening[&cancel] = struct{}{}
	b.running.Add(1)
	return ctx, func() {
		cancel()
		b.mu.Lock()
		delete(b.opening, &cancel)
		b.mu.Unlock()
		b.running.Done()
	}, nil
}

// add makes a backup visible to get and list. It fails if the node is stopping.
func (b *backupRegistry) add(one *activeBackup) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.stopped {
		return operation.ErrStopping
	}
	b.all[one.record.ID] = one
	return nil
}

// endedBackup records why a backup ended.
type endedBackup struct {
	id     string
	reason endReason
}

// maxEnded bounds how many ended backups are remembered.
const maxEnded = 64

func (b *backupRegistry) remove(id string, reason endReason) {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.all, id)
	b.past = append(b.past[max(0, len(b.past)-maxEnded+1):], endedBackup{id, reason})
}

// endReasonOf returns why a recent backup ended.
func (b *backupRegistry) endReasonOf(id string) (reason endReason, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, one := range b.past {
		if one.id == id {
			return one.reason, true
		}
	}
	return reason, false
}

func (b *backupRegistry) get(id string) *activeBackup {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.all[id]
}

func (b *backupRegistry) list() []*activeBackup {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := make([]*activeBackup, 0, len(b.all))
	for _, one := range b.all {
		out = append(out, one)
	}
	return out
}

// stop ends all backups, waits for their cleanup, and refuses new ones.
func (b *backupRegistry) stop() {
	b.mu.Lock()
	b.stopped = true
	for cancel := range b.opening {
		(*cancel)()
	}
	b.mu.Unlock()
	for _, one := range b.list() {
		one.requestEnd(endReason{Reason: "node " + one.svc.deps.Node + " was stopped"})
	}
	b.running.Wait()
}

// BeginBackup serves POST /v1/backups.
func (svc *Service) BeginBackup(ctx context.Context, r api.BeginBackup) (api.Backup, error) {
	if r.Node == "" || r.Node == svc.deps.Node {
		b, err := svc.beginBackup(ctx, r)
		return b, operation.APIError(err)
	}
	v, _ := svc.deps.Volumes.ByName(r.Volume) // the other node refuses an unknown volume
	ctx, cancel := v.WithProgressLimit(ctx, backupBeginLimit+backupOpenLimit)
	defer cancel()
	b, err := beginCall.On(ctx, svc.deps.Peers, r.Node, r)
	return b, operation.APIError(err)
}

// Backups serves GET /v1/backups. It lists the backups in the cluster database, with details from the nodes that serve
// them.
func (svc *Service) Backups(ctx context.Context) ([]api.Backup, error) {
	view := svc.deps.Membership.LastView(ctx)
	out := []api.Backup{}
	for _, v := range svc.deps.Volumes.All() {
		for _, h := range volumes.Backups(view.Holds[v.ID]) {
			out = append(out, svc.describeBackup(ctx, v, h))
		}
	}
	return out, nil
}

func (svc *Service) describeBackup(ctx context.Context, v *volumes.Volume, h elections.VolumeHold) api.Backup {
	b, err := describeCall.On(ctx, svc.deps.Peers, h.Node, backupID{ID: h.Backup.ID})
	if err == nil {
		return b
	}
	return api.Backup{ID: h.Backup.ID, Volume: v.Name(), Node: h.Node, Snapshot: h.Backup.Snapshot,
		Since: h.Backup.Since, Redirect: h.Redirect, To: h.Backup.To,
		Begun: h.Since, Until: h.Backup.Ends, WaitNS: int64(h.Backup.Wait), Images: []api.BackupImage{}, Silent: err.Error()}
}

func (svc *Service) ownBackup(_ context.Context, in backupID) (api.Backup, error) {
	b := svc.registry.get(in.ID)
	if b == nil {
		return api.Backup{}, api.Errorf(api.Unavailable, "it is starting or ending")
	}
	return b.describe(), nil
}

// EndBackup completes a backup, given its ID or its volume's name. A volume's name never means a `backup run`, so that
// a tool's script does not end the work of a schedule.
func (svc *Service) EndBackup(ctx context.Context, name string) error {
	view := svc.deps.Membership.LastView(ctx)
	var node string
	var ids []string
	for _, v := range svc.deps.Volumes.All() {
		for _, h := range volumes.Backups(view.Holds[v.ID]) {
			if h.Backup.ID == name || v.Name() == name && h.Backup.To == "" {
				node, ids = h.Node, append(ids, h.Backup.ID)
			}
		}
	}
	switch len(ids) {
	case 0:
		return errNoBackup
	case 1:
		return operation.APIError(svc.endBackup(ctx, node, ids[0], endReason{Reason: "on request", Completed: true}))
	}
	return api.Errorf(api.Invalid, "volume %s has several backups: %s", name, strings.Join(ids, ", ")).
		WithHint("specify the backup: lunarctl backup end ID")
}

func (svc *Service) endBackup(ctx context.Context, node, id string, reason endReason) error {
	_, err := endCall.On(ctx, svc.deps.Peers, node, peers.ByID[endReason]{ID: id, Body: reason})
	return err
}

func (svc *Service) endOwnBackup(ctx context.Context, id string, reason endReason) error {
	b := svc.registry.get(id)
	if b == nil {
		return errNoBackup
	}
	b.requestEnd(reason)
	select {
	case <-b.done:
		return b.cleanupErr
	case <-ctx.Done():
		return fmt.Errorf("backup %s is being ended: %w", id, ctx.Err())
	}
}

// AwaitBackup waits for the end of an attached backup and returns the reason. If ctx ends first, it ends the backup. It
// renews the backup's lease while it waits.
func (svc *Service) AwaitBackup(ctx context.Context, b api.Backup) string {
	for {
		if clock.Sleep(ctx, backupRenewal) != nil {
			return svc.abandonBackup(context.WithoutCancel(ctx), b)
		}
		reason, err := renewCall.On(ctx, svc.deps.Peers, b.Node, backupID{ID: b.ID})
		switch {
		case err == nil && reason.Reason == "":
		case err == nil:
			return reason.Reason
		case api.CodeOf(operation.APIError(err)) == api.NotFound:
			return "it no longer exists"
		case !svc.deps.Membership.HasSession(b.Node):
			return "node " + b.Node + " has gone"
		}
	}
}

// abandonBackup ends a backup whose client has disconnected, and returns the reason.
func (svc *Service) abandonBackup(ctx context.Context, b api.Backup) string {
	ctx, cancel := context.WithTimeout(ctx, backupEndLimit)
	defer cancel()
	gone := endReason{Reason: "its client disconnected"}
	if err := svc.endBackup(ctx, b.Node, b.ID, gone); err != nil && api.CodeOf(err) != api.NotFound {
		svc.deps.Log.Warn("cannot end a backup yet after its client disconnected",
			"backup", b.ID, "node", b.Node, "error", err)
	}
	return gone.Reason
}

// renewOwnBackup renews a backup's lease. The result has a Reason if the backup has ended.
func (svc *Service) renewOwnBackup(_ context.Context, in backupID) (endReason, error) {
	if b := svc.registry.get(in.ID); b != nil {
		b.renewed.Store(time.Now().UnixNano())
		return endReason{}, nil
	}
	if reason, ok := svc.registry.endReasonOf(in.ID); ok {
		return reason, nil
	}
	return endReason{}, errNoBackup
}

type backupID = peers.ByID[peers.None]

// The calls to the node that serves a backup.
var (
	beginCall    = peers.Route[api.BeginBackup, api.Backup]{Path: "/node/v1/backups"}
	renewCall    = peers.Route[backupID, endReason]{Path: "/node/v1/backups/{id}/renew", Timeout: peers.Timeout}
	describeCall = peers.Route[backupID, api.Backup]{
		Method: http.MethodGet, Path: "/node/v1/backups/{id}", Timeout: peers.Timeout,
	}
	endCall = peers.Route[peers.ByID[endReason], struct{}]{
		Method: http.MethodDelete, Path: "/node/v1/backups/{id}", Timeout: backupEndLimit + peers.Timeout,
	}
)

// RegisterPeerRoutes serves the calls about backups and mappings.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	listMappings.Serve(svc.deps.Peers, mux, svc.ownMappings)
	endMapping.Serve(svc.deps.Peers, mux, svc.endOwnMapping)
	snapshotRoute.Serve(svc.deps.Peers, mux, svc.serveSnapshotCall)
	beginCall.Serve(svc.deps.Peers, mux, func(ctx context.Context, in api.BeginBackup) (api.Backup, error) {
		in.Node = svc.deps.Node
		return svc.BeginBackup(ctx, in)
	})
	describeCall.Serve(svc.deps.Peers, mux, svc.ownBackup)
	renewCall.Serve(svc.deps.Peers, mux, svc.renewOwnBackup)
	endCall.Serve(svc.deps.Peers, mux, func(ctx context.Context, in peers.ByID[endReason]) (struct{}, error) {
		return struct{}{}, svc.endOwnBackup(ctx, in.ID, in.Body)
	})
}

// Stop ends this node's backups, and refuses new ones.
func (svc *Service) Stop() { svc.registry.stop() }

// Stats returns the metrics of the backups that this node serves by NBD, summed up by volume.
func (svc *Service) Stats() (out []metrics.BackupStats) {
	for _, one := range svc.registry.list() {
		d := one.describe()
		if d.To != "" {
			continue
		}
		at := slices.IndexFunc(out, func(s metrics.BackupStats) bool { return s.Volume == d.Volume })
		if at < 0 {
			at, out = len(out), append(out, metrics.BackupStats{Volume: d.Volume})
		}
		out[at].Age = max(out[at].Age, time.Since(d.Begun).Seconds())
		for i := range d.Images {
			out[at].Read += d.Images[i].Read
		}
	}
	return out
}
