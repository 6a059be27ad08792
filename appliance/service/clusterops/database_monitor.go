package clusterops

import (
	"context"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster"
	"lunar/internal/clock"
)

// MonitorDeps holds the arguments of NewDatabaseMonitor.
type MonitorDeps struct {
	Log *slog.Logger
	DB  *cluster.DB
}

// DatabaseMonitor raises an alarm while the cluster database does not answer.
type DatabaseMonitor struct {
	log *slog.Logger
	db  *cluster.DB

	reason atomic.Pointer[string] // nil while the database answers
}

// NewDatabaseMonitor returns a DatabaseMonitor. It starts no goroutine.
func NewDatabaseMonitor(d MonitorDeps) *DatabaseMonitor {
	return &DatabaseMonitor{log: d.Log, db: d.DB}
}

// Timing of the database's health check.
const (
	pingInterval = 5 * time.Second
	pingTimeout  = 3 * time.Second
	pingRetry    = 100 * time.Millisecond
)

// Alarm describes why the database does not answer. It returns "" while it does.
func (mon *DatabaseMonitor) Alarm() string {
	if p := mon.reason.Load(); p != nil {
		return *p
	}
	return ""
}

// Run checks the database periodically until ctx ends. It logs failures, and calls changed when the
// alarm is raised or cleared.
func (mon *DatabaseMonitor) Run(ctx context.Context, changed func()) {
	for range clock.Ticks(ctx, pingInterval) {
		if mon.check(ctx) {
			changed()
		}
	}
}

// ping retries until the database answers or ctx ends, because calls hang or fail briefly during a
// leader election.
func (mon *DatabaseMonitor) ping(ctx context.Context) error {
	for {
		err := mon.db.Ping(ctx)
		if err == nil || clock.Sleep(ctx, pingRetry) != nil {
			return err
		}
	}
}

func (mon *DatabaseMonitor) databaseAdvice() string {
	if mon.db.InCluster() != "" {
		return "quorum requires a majority of the voters to be up and able to reach each other: see `lunarctl " +
			"cluster status`"
	}
	return "check the disk of the state directory: the database recovers when the disk has free space and is writable"
}

// check pings the database, and reports whether that raised or cleared the alarm.
func (mon *DatabaseMonitor) check(ctx context.Context) (changed bool) {
	limited, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	err := mon.ping(limited)
	was := mon.Alarm()
	switch {
	case ctx.Err() != nil:
		return false
	case err == nil:
		mon.reason.Store(nil)
	default:
		reason := fmt.Sprintf("nothing can be changed, but I/O continues: %v", err)
		mon.reason.Store(&reason)
		mon.log.Error("ALARM: the cluster database does not answer; "+mon.databaseAdvice(), "error", err)
	}
	if was != "" && err == nil {
		mon.log.Info("the cluster database answers again")
	}
	return (was == "") != (err == nil)
}
