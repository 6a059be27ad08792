package backup

import (
	"context"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

// maxBackups bounds the backups of one volume that run at once.
const maxBackups = 16

// holdVolume records the backup as a hold in the cluster database. It takes the hold that older
// releases know, if that is free, so that their nodes list the backup and spare its snapshot.
func (b *activeBackup) holdVolume(ctx context.Context) error {
	err := b.holdAs(ctx, "")
	if api.CodeOf(err) == api.Busy && b.hold == nil {
		return b.holdAs(ctx, "."+b.record.ID)
	}
	return err
}

// holdAs takes the hold "Backup" + suffix, which no other backup of the volume can have then.
func (b *activeBackup) holdAs(ctx context.Context, suffix string) (err error) {
	name := volume.Backup.String() + suffix
	if err := b.checkOtherHolds(ctx, name); err != nil {
		return err
	}
	record := b.record
	b.hold, err = b.svc.deps.Failover.HoldWith(ctx, b.v, name, elections.VolumeHold{
		Redirect: b.request.Redirect, Operation: "backup " + record.ID + " of volume " + b.v.Name(), Backup: &record,
	})
	if err != nil {
		return err
	}
	b.awaitView(ctx, true)
	return b.checkOtherHolds(ctx, name) // a concurrent one
}

// checkOtherHolds returns an error if a hold of the volume excludes this backup, which wants the
// hold name.
func (b *activeBackup) checkOtherHolds(ctx context.Context, name string) error {
	others := 0
	for _, h := range b.svc.deps.Membership.LastView(ctx).Holds[b.v.ID] {
		switch {
		case h.Operation == volumes.Growing:
		case h.Backup == nil:
			return api.Errorf(api.Busy, "volume %s is busy: %s, on node %s since %s",
				b.v.Name(), h.Operation, h.Node, h.Since.Format(time.TimeOnly)).
				WithHint("start the backup when that operation has finished; see lunarctl log --volume %s", b.v.Name())
		case h.Backup.ID == b.record.ID:
		case h.Reason == name:
			return snapshot.BackupInProgress(b.v, h)
		default:
			others++
		}
	}
	if others >= maxBackups {
		return api.Errorf(api.Full, "%d backups of volume %s are in progress", others, b.v.Name()).
			WithHint("end one of the backups; see lunarctl backup list")
	}
	return nil
}

// awaitView waits briefly until this node's view has, or no longer has, the backup's hold. The
// user's next command then sees it so.
func (b *activeBackup) awaitView(ctx context.Context, want bool) {
	ctx, cancel := context.WithTimeout(ctx, viewLimit)
	defer cancel()
	for {
		h := b.svc.deps.Holds.Of(b.v.ID)[b.hold.Reason]
		if has := h.Backup != nil && h.Backup.ID == b.record.ID; has == want || clock.Sleep(ctx, failover.HoldPoll) != nil {
			return
		}
	}
}

// coordinate makes this node the coordinator, and redirects all I/O if that was requested. Unless
// the request needs the role, it stays where another tool's backup has put it.
func (b *activeBackup) coordinate(ctx context.Context) error {
	needsRole := b.request.Node != "" || b.request.Redirect
	if !needsRole && b.svc.deps.Failover.CheckCanCoordinate(ctx, b.v) != nil {
		return nil
	}
	for _, h := range volumes.Backups(b.svc.deps.Holds.Of(b.v.ID)) {
		if h.Backup.ID != b.record.ID && h.Backup.To == "" && !needsRole {
			return nil
		}
	}
	if err := b.svc.deps.Failover.CoordinateHere(ctx, b.v); err != nil || !b.request.Redirect {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, viewLimit)
	defer cancel()
	for b.svc.deps.Failover.LocalParts(b.v) == nil && clock.Sleep(limited, failover.HoldPoll) == nil {
	}
	return b.hold.AwaitRedirected(ctx)
}
