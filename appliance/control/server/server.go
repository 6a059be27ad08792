package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"

	"lunar/appliance/api"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/service/health"
)

var errMissing = errors.New("server: every field of Options is needed")

// Options configures a Server. Traces, Lines, Web and Version are optional.
type Options struct {
	Volumes        Volumes
	Images         Images
	Targets        Targets
	Sessions       Sessions
	Events         Events
	Jobs           Jobs
	Cluster        Cluster
	Nodes          Nodes
	Networks       Networks
	NodeNetworks   NodeNetworks
	Transfers      Transfers
	Backups        Backups
	BackupPoints   BackupPoints         // may be nil
	Destinations   Destinations         // may be nil
	Approvals      Approvals            // may be nil
	Traces         Traces               // nil: I/O is not traced
	History        History              // nil: no routes for it
	Lines          Lines                // nil: no routes for online and offline
	Web            Web                  // nil: no routes for the web console
	BrowserSetup   BrowserSetup         // nil: no routes for it; needs Web
	Alerts         Alerts               // nil: no routes for alerts, and no stored problems
	VolumeDisks    VolumeDisks          // nil: no routes to replace a disk or change fencing
	Mirrors        Mirrors              // nil: no routes for them
	NodeDisks      NodeDisks            // needed with Mirrors
	SAN            SANConnections       // nil: no routes for it
	FenceDevices   FenceDevices         // nil: no routes for them
	Capacity       Capacity             // nil: no routes for space and automatic growth
	ImageSnapshots ImageSnapshots       // nil: no route for them
	ImageLimits    ImageLimits          // nil: no routes for them
	Recovered      RecoveredImages      // nil: no routes for them
	SnapshotSpace  SnapshotSpace        // nil: no route for it
	Attachments    Attachments          // nil: no routes for them
	Tokens         Tokens               // nil: no routes for remote callers
	Audit          Audit                // needed with Tokens
	Streams        Streams              // needed with Tokens
	ClusterJobs    ClusterJobs          // nil: only this node's jobs are listed, and keys are ignored
	Schedules      Schedules            // nil: no routes for them
	Replicas       Replicas             // nil: no routes for them
	Moves          Moves                // nil: no routes for them
	Diagnostics    Diagnostics          // optional
	Updates        Updates              // needed with Diagnostics
	Sites          Sites                // nil: no routes for them
	Hosts          Hosts                // nil: no routes for paths
	HostAccess     HostAccess           // nil: no routes that change hosts
	SANPaths       SANPaths             // needed with Hosts
	Stats          func() metrics.Stats // for the metrics; called at each scrape
	Description    string               // of the API: OpenAPI in JSON
	Version        api.Version
	Log            *slog.Logger

	SnapshotFormats SnapshotFormats // nil: no routes for them

	BackupRoot string // browsers may use the folders in it as destinations; empty: none

	VolumeDetails  func(context.Context) []api.VolumeDetail            // see health.Checker
	SnapshotSpaces func(context.Context, []string) []api.SnapshotSpace // see health.Checker

	Problems health.Sources

	CountSessions func(context.Context, []api.Target) // sets their sessions to those of all nodes; may be nil

	// AttachedInitiators returns the initiator names that viewers must not see. It may be nil.
	AttachedInitiators func() map[string]bool
}

// Validate checks that no required field is missing.
func (o *Options) Validate() error {
	for _, part := range []any{o.Volumes, o.Images, o.Targets, o.Sessions, o.Events, o.Jobs, o.Cluster, o.Nodes, o.Networks,
		o.Transfers, o.Backups} {
		if part == nil {
			return errMissing
		}
	}
	if o.Stats == nil || o.Log == nil {
		return errMissing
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
	s := &Server{o: o, mux: http.NewServeMux(), metrics: metrics.NewRegistry(o.Stats, o.Version), health: newChecker(&o)}
	for _, r := range s.Routes() {
		if takes := r.access.filter.takes; takes != nil && takes != r.Response.Type {
			return nil, fmt.Errorf("server: %s returns %v, but its filter takes %v", r.Pattern, r.Response.Type, takes)
		}
		s.mux.Handle(r.Pattern, s.guard(r))
	}
	s.mux.HandleFunc("/", s.unknownRoute)
	return s, nil
}

func newChecker(o *Options) *health.Checker {
	c := &health.Checker{
		Node: o.Version.Node, Cluster: o.Cluster.Cluster, Nodes: o.Nodes.Nodes, Networks: o.Networks.Networks,
		Volumes: o.Volumes.Volumes, VolumeDetails: o.VolumeDetails, Images: o.Images.Images,
		Targets: o.Targets.Targets, Sessions: o.Sessions.Sessions, Jobs: o.Jobs.Jobs, Alerts: o.Alerts,
		SnapshotSpaces: o.SnapshotSpaces, Sources: o.Problems,
	}
	if o.ClusterJobs != nil {
		c.Jobs = func(ctx context.Context) ([]api.Job, error) { return o.ClusterJobs.ListJobs(ctx, false) }
	}
	if o.Replicas != nil {
		c.Replicas = o.Replicas.Replicas
	}
	if o.Traces != nil {
		c.Top = o.Traces.Top
	}
	return c
}

// Health returns what answers the call for the status.
func (s *Server) Health() *health.Checker { return s.health }

// Handler returns the control API's handler, for the unix socket.
func (s *Server) Handler() http.Handler { return Recorded(s.mux) }

// Metrics returns the handler of the Prometheus endpoint, /metrics.
func (s *Server) Metrics() http.Handler { return s.metrics.Handler() }
