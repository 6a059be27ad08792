package server

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"

	"lunar/appliance/api"
	"lunar/appliance/control/tokens"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/events"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/networks"
	"lunar/appliance/service/alerts"
	"lunar/appliance/service/backup"
	"lunar/appliance/service/backup/named"
	"lunar/appliance/service/clusterops"
	"lunar/appliance/service/fencedevices"
	"lunar/appliance/service/health"
	"lunar/appliance/service/hostpaths"
	"lunar/appliance/service/images"
	"lunar/appliance/service/machines"
	"lunar/appliance/service/move"
	"lunar/appliance/service/repair"
	"lunar/appliance/service/replica"
	"lunar/appliance/service/rollout"
	"lunar/appliance/service/sanconnect"
	"lunar/appliance/service/sanpaths"
	"lunar/appliance/service/schedule"
	"lunar/appliance/service/setup"
	"lunar/appliance/service/site"
	"lunar/appliance/service/snapshot"
	"lunar/appliance/service/snapshotspace"
	"lunar/appliance/service/stats"
	"lunar/appliance/service/transfer"
	"lunar/appliance/service/validate"
	"lunar/appliance/service/volumeops"
)

// Options has the services whose methods the routes call, and the server's settings. No field may be nil.
type Options struct {
	Volumes       *volumeops.Service
	VolumeStarter VolumeStarter
	Failover      *failover.Manager
	Repairs       *repair.Service
	Approvals     *setup.Approver
	Images        *images.Service
	Snapshots     *snapshot.Service
	Hooks         *snapshot.HookService
	SnapshotSpace *snapshotspace.Service
	Transfers     *transfer.Service
	Moves         *move.Service
	Backups       *backup.Service
	Destinations  *named.Service
	Schedules     *schedule.Service
	Sites         *site.Service
	Replicas      *replica.Service

	Targets  *export.Service
	Sessions *export.SessionList
	Hosts    *hostpaths.Service

	Cluster      *clusterops.Service
	Networks     *networks.Guarded
	Validator    *validate.Validator
	NodeNetworks NodeNetworks
	NodeDisks    NodeDisks
	SAN          *sanconnect.Service
	SANPaths     *sanpaths.Monitor
	FenceDevices *fencedevices.Service
	Diagnostics  *machines.Diagnostics
	Updates      *rollout.Service

	Events  *events.Recorder
	Jobs    ClusterJobs
	Alerts  *alerts.Service
	Traces  *stats.Profiler
	History *stats.History

	Tokens       *tokens.Service
	Endpoint     Endpoint
	Web          Web
	BrowserSetup BrowserSetup

	Audit      func(api.AuditEntry) // must not block
	Stats      func() metrics.Stats // for the metrics; called at each scrape
	Problems   health.Sources
	BackupRoot string // browsers may use the folders in it as destinations; empty: none
	Version    api.Version
	Log        *slog.Logger
}

// Validate checks that no field is missing.
func (o *Options) Validate() error {
	for field, value := range reflect.ValueOf(*o).Fields() {
		if kind := value.Kind(); kind != reflect.String && kind != reflect.Struct && value.IsNil() {
			return fmt.Errorf("server: Options.%s is missing", field.Name)
		}
	}
	return nil
}

// Server is the control API of one node.
type Server struct {
	o       Options
	mux     *http.ServeMux
	metrics *metrics.Registry
	health  *health.Checker
	lists   keptLists
}

// New makes a Server.
func New(o Options) (*Server, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	s := &Server{o: o, health: newChecker(&o)}
	if err := s.handle(s.Routes()); err != nil {
		return nil, err
	}
	return s, nil
}

// handle makes the server's handlers.
func (s *Server) handle(routes []Route) error {
	s.mux, s.metrics = http.NewServeMux(), metrics.NewRegistry(s.o.Stats, s.o.Version)
	for _, r := range routes {
		if takes := r.access.filter.takes; takes != nil && takes != r.Response.Type {
			return fmt.Errorf("server: %s returns %v, but its filter takes %v", r.Pattern, r.Response.Type, takes)
		}
		s.mux.Handle(r.Pattern, s.guard(r))
	}
	s.mux.HandleFunc("/", s.unknownRoute)
	return nil
}

func newChecker(o *Options) *health.Checker {
	return &health.Checker{
		Node: o.Version.Node, Cluster: o.Cluster.Cluster, Nodes: o.Cluster.Nodes, Networks: o.Networks.Networks,
		Volumes: o.Volumes.Volumes, VolumeDetails: o.Volumes.VolumeDetails, Images: o.Images.Images,
		Targets: o.Targets.Targets, Sessions: o.Sessions.Sessions, Alerts: o.Alerts, Top: o.Traces.Top,
		SnapshotSpaces: o.SnapshotSpace.SnapshotSpaces, Replicas: o.Replicas.Replicas, Sources: o.Problems,
		Jobs: func(ctx context.Context) ([]api.Job, error) { return o.Jobs.ListJobs(ctx, false) },
	}
}

// Health returns what answers the call for the status.
func (s *Server) Health() *health.Checker { return s.health }

// Handler returns the control API's handler, for the unix socket.
func (s *Server) Handler() http.Handler { return Recorded(s.mux) }

// Metrics returns the handler of the Prometheus endpoint, /metrics.
func (s *Server) Metrics() http.Handler { return s.metrics.Handler() }
