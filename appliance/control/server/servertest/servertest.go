// Package servertest gives tests a server with all routes and no backend behind them.
package servertest

import (
	"log/slog"
	"reflect"
	"testing"

	"lunar/appliance/control/server"
	"lunar/appliance/internal/metrics"
)

// serverBackends is everything that a server needs to offer all of its routes.
type serverBackends interface {
	server.Volumes
	server.Images
	server.Targets
	server.Sessions
	server.Events
	server.Jobs
	server.ClusterJobs
	server.Cluster
	server.Nodes
	server.Diagnostics
	server.Updates
	server.Networks
	server.NodeNetworks
	server.Transfers
	server.Backups
	server.BackupPoints
	server.Destinations
	server.Schedules
	server.Replicas
	server.Moves
	server.Approvals
	server.Traces
	server.History
	server.Lines
	server.Web
	server.BrowserSetup
	server.Alerts
	server.Sites
	server.Capacity
	server.SnapshotFormats
	server.SnapshotSpace
	server.VolumeDisks
	server.Mirrors
	server.NodeDisks
	server.Console
	server.ImageSnapshots
	server.ImageLimits
	server.RecoveredImages
	server.Attachments
	server.Tokens
	server.Audit
	server.Streams
	server.Hosts
	server.HostAccess
	server.SANPaths
	server.SANConnections
	server.FenceDevices
}

// unusedBackends lets a server be built. Its methods are never called, except Console.
type unusedBackends struct{ serverBackends }

// Console implements server.Web.
func (b unusedBackends) Console() server.Console { return b }

// New returns a server with all routes. It sets the backends and the log of o.
func New(tb testing.TB, o server.Options) *server.Server {
	tb.Helper()
	o.Log = slog.New(slog.DiscardHandler)
	b := reflect.ValueOf(unusedBackends{})
	for f, field := range reflect.ValueOf(&o).Elem().Fields() {
		if f.Type.Kind() != reflect.Interface {
			continue
		}
		if !b.Type().Implements(f.Type) {
			tb.Fatalf("add %v to serverBackends", f.Type)
		}
		field.Set(b)
	}
	s, err := server.New(o)
	if err != nil {
		tb.Fatal(err)
	}
	return s
}

// Routes returns every route of the control API.
func Routes(tb testing.TB) []server.Route {
	tb.Helper()
	return New(tb, server.Options{Stats: func() metrics.Stats { return metrics.Stats{} }}).Routes()
}
