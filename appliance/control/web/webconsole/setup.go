package webconsole

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/operation"
)

// Setup keeps the one-time password and the permission for browser setup.
type Setup struct {
	log      *slog.Logger
	db       *cluster.DB
	stateDir string
	events   *events.Recorder

	mu sync.Mutex // serializes the changes of oneTimeFile
}

// NewSetup returns a Setup.
func NewSetup(log *slog.Logger, db *cluster.DB, stateDir string, recorder *events.Recorder) *Setup {
	return &Setup{log: log, db: db, stateDir: stateDir, events: recorder}
}

// PrepareNewAppliance turns the console and browser setup on, and issues the first one-time password. It must run
// before NewService and before the node can join a cluster. It may be repeated after an interruption.
func (s *Setup) PrepareNewAppliance(ctx context.Context) error {
	users, err := s.db.WebUsers(ctx)
	if err != nil || len(users) > 0 || s.db.InCluster() != "" {
		return err
	}
	if err := s.db.WebSetupStore().SetAllowed(ctx, true); err != nil {
		return err
	}
	if _, err := s.issue(ctx, time.Time{}); err != nil {
		return err
	}
	return storeAddress(s.stateDir, api.DefaultWebAddress)
}

// BrowserSetup implements server.BrowserSetup.
func (s *Setup) BrowserSetup(ctx context.Context) (api.BrowserSetup, error) {
	on, err := s.db.WebSetupStore().Allowed(ctx)
	return api.BrowserSetup{On: on}, operation.APIError(err)
}

// SetBrowserSetup implements server.BrowserSetup.
func (s *Setup) SetBrowserSetup(ctx context.Context, r api.BrowserSetup) error {
	if err := s.db.WebSetupStore().SetAllowed(ctx, r.On); err != nil {
		return operation.APIError(err)
	}
	text := "browser setup is off"
	if r.On {
		text = "browser setup is on: console administrators can admit nodes"
	}
	s.events.Record(ctx, records.Event{Kind: "web.setup", Text: text})
	return nil
}
