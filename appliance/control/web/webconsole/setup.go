package webconsole

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/node/events"
)

// Setup keeps the one-time password and the permission for browser setup.
type Setup struct {
	// SingleSignOn says that administrators can sign in without an account. Set it before the first call.
	SingleSignOn bool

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
	if err := s.turn(ctx, true); err != nil {
		return err
	}
	if _, err := s.issue(ctx, time.Time{}); err != nil {
		return err
	}
	return storeAddress(s.stateDir, api.DefaultWebAddress)
}
