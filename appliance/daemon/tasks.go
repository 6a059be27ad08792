package daemon

import (
	"context"

	"lunar/appliance/node/failover"
	"lunar/appliance/node/lease"
)

// startTasks starts the goroutines that run until Close.
func (d *Daemon) startTasks(ctx context.Context) {
	ctx, d.stopTasks = context.WithCancel(context.WithoutCancel(ctx))
	d.tasks.Go(func() { d.notify.feedWatchdog(ctx, d.checkAlive) })
	d.tasks.Go(func() { d.parts.reconciler.RetryVolumes(ctx, d.reportStatus) })
	d.tasks.Go(func() { d.parts.monitor.Run(ctx) })
	d.tasks.Go(func() { d.parts.limiter.Run(ctx) })
	d.tasks.Go(func() { d.parts.failover.WatchKeys(ctx) })
	d.tasks.Go(func() { d.parts.database.Run(ctx, d.reportStatus) })
	d.tasks.Go(func() { d.parts.reconciler.Run(ctx) })
	d.tasks.Go(func() { d.parts.events.Run(ctx) })
	d.tasks.Go(func() { d.parts.tokens.Run(ctx) })
	d.tasks.Go(func() { d.webSetup.RunCountdown(ctx) })
	d.tasks.Go(func() { d.parts.sites.Run(ctx) })
	d.tasks.Go(func() { d.parts.replicas.Run(ctx) })
	d.tasks.Go(func() { d.parts.mover.Run(ctx) })
	d.tasks.Go(func() { d.parts.networks.ActOnVerdicts(ctx) })
	d.tasks.Go(func() { d.parts.transfers.RunSweeper(ctx) })
	d.tasks.Go(func() { d.parts.hooks.Recover(ctx) })
	d.tasks.Go(func() { d.parts.allJobs.RunSweeper(ctx) })
	for _, work := range []failover.TermWork{
		d.parts.backups.RunSweeper, d.parts.volumeOps.RunAutoGrow, d.parts.carrier.Run, d.parts.mover.RunSweeper,
		d.parts.backups.YieldSpace,
	} {
		d.tasks.Go(func() { d.parts.failover.WhileCoordinating(ctx, work) })
	}
	d.tasks.Go(func() { d.updateStatusText(ctx) })
	d.tasks.Go(func() { d.keepName(ctx) })
	d.tasks.Go(func() { d.parts.clusterOps.JoinByCredential(ctx) })
	d.tasks.Go(func() { newVolumeUnits(d.log).run(ctx, d.parts.volumeOps.Summaries) })
}

// startMembershipTasks starts the goroutines that end with a membership: at the daemon's start, and
// again after each init, join or leave.
func (d *Daemon) startMembershipTasks(ctx context.Context, m *lease.Membership) {
	p := d.parts
	ctx = m.Start(ctx)
	repeat := func(what string, watch func() error) { m.Go(func() { m.Repeat(ctx, what, watch) }) }
	m.Go(func() { p.failover.ReleaseUnusedTerms(ctx) })
	m.Go(func() { p.schedules.Run(ctx, m) })
	m.Go(func() { p.destinations.Run(ctx) })
	repeat("elections", func() error {
		return m.Elections.Run(ctx, p.failover.ElectionCallbacks(m)) //nolint:contextcheck // their work outlives Run
	})
	repeat("database format", func() error { return d.watchFormat(ctx) })
	repeat("migration", func() error { return d.finishMigration(ctx) })
	repeat("configuration", func() error { return d.db.WatchExports(ctx, p.reconciler.RecordsChanged) })
	repeat("setups", func() error { return d.db.WatchSetups(ctx, p.carrier.Changed) })
	repeat("moves", func() error { return d.db.MoveStore().Watch(ctx, p.mover.Changed) })
	repeat("updates", func() error { return d.db.RolloutStore().Watch(ctx, p.rollout.Changed) })
	repeat("reservations", func() error { return p.exports.FollowReservations(ctx) })
	m.Go(func() { p.exports.MaintainReservations(ctx) })
	if m.Shared {
		repeat("networks", func() error { return p.networks.Follow(ctx, m) })
		repeat("fence devices", func() error { return d.followFenceDevices(ctx) })
		m.Go(func() { p.fenceDevices.Run(ctx, m.NewIncarnation()) })
		m.Go(func() { p.networks.PublishInterfaces(ctx) })
		m.Go(func() { p.failover.Rebalance(ctx, m) })
		m.Go(func() { p.peers.RecordFeatures(ctx, m) })
	}
}
