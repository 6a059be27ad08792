// Package servertest gives tests a server with all routes and no working service behind them.
package servertest

import (
	"log/slog"
	"reflect"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/control/server"
	"lunar/appliance/internal/metrics"
)

// unused stands for each interface in server.Options. Its methods are never called.
type unused struct{ interfaces }

type interfaces interface {
	server.VolumeStarter
	server.NodeNetworks
	server.NodeDisks
	server.ClusterJobs
	server.Endpoint
	server.Web
	server.BrowserSetup
}

// New returns a server with all routes. It sets all of o but Stats.
func New(tb testing.TB, o server.Options) *server.Server {
	tb.Helper()
	for f, field := range reflect.ValueOf(&o).Elem().Fields() {
		switch f.Type.Kind() {
		case reflect.Pointer:
			field.Set(reflect.New(f.Type.Elem()))
		case reflect.Interface:
			field.Set(reflect.ValueOf(unused{}))
		}
	}
	o.Log, o.Audit = slog.New(slog.DiscardHandler), func(api.AuditEntry) {}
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
