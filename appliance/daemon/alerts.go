package daemon

import (
	"context"
	"errors"

	"lunar/appliance/cluster/members"
	"lunar/appliance/service/alerts"
	"lunar/appliance/service/health"
)

// startAlerts looks for problems and sends alerts until the shutdown begins, whose own steps are no problems.
func (d *Daemon) startAlerts(ctx context.Context, checker *health.Checker) {
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	d.tasks.Go(func() { <-d.shutdown.Begun(); stop() })
	d.tasks.Go(func() { d.parts.notifier.Run(ctx, checker.ProblemSource()) })
	d.startMonitors(ctx, checker)
}

// reportFailedStart sends an alert about a database that did not open, unless the start was
// cancelled or another lunard has the state directory.
func (d *Daemon) reportFailedStart(ctx context.Context, cause error) {
	if ctx.Err() != nil || errors.Is(cause, members.ErrLocked) {
		return
	}
	if err := alerts.ReportFailedStart(ctx, d.config.Node.Name, d.config.StateDir, d.log, cause); err != nil {
		d.log.Warn("the alert about the failed start is incomplete", "error", err)
	}
}
