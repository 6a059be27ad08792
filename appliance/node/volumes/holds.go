package volumes

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/lease"
	"lunar/datapath/coordinator"
	"lunar/datapath/volume"
	"lunar/internal/clock"
)

// HoldsDeps holds the arguments of NewHolds.
type HoldsDeps struct {
	Membership *lease.Manager
	Volumes    *Table
}

// Holds reports which backups and repairs, on any node, hold a volume in the last known view.
type Holds struct {
	membership *lease.Manager
	volumes    *Table
}

// NewHolds returns a view of the holds.
func NewHolds(d HoldsDeps) *Holds {
	return &Holds{membership: d.Membership, volumes: d.Volumes}
}

// Of returns a volume's holds by name.
func (hs *Holds) Of(volumeID string) map[string]elections.VolumeHold {
	if m := hs.membership.Current(); m != nil {
		return m.View().Holds[volumeID]
	}
	return nil
}

// Growing is the Operation of the hold under which a volume grows. Backups go on beside it.
const Growing = "growing"

// CheckNone returns a Busy error if any operation holds the volume.
func (hs *Holds) CheckNone(ctx context.Context, v *Volume) error {
	return hs.check(ctx, v, func(elections.VolumeHold) bool { return false })
}

// GrowHold returns the name of the hold under which v may grow now, or a Busy error. A grow passes
// backups, and a trim or defragmentation, which may be paced to take hours. That has the usual name.
func (hs *Holds) GrowHold(ctx context.Context, v *Volume) (string, error) {
	name := volume.Maintenance.String()
	err := hs.check(ctx, v, func(h elections.VolumeHold) bool {
		if h.Reason == volume.Maintenance.String() && !h.Redirect && h.Operation != Growing {
			name += "." + Growing
			return true
		}
		return h.Backup != nil
	})
	return name, err
}

// check asks the database, since the last known view may show a hold whose command has returned.
func (hs *Holds) check(ctx context.Context, v *Volume, passes func(elections.VolumeHold) bool) error {
	for _, h := range hs.membership.LastView(ctx).Holds[v.ID] {
		if !passes(h) {
			return api.Errorf(api.Busy, "volume %s is held: %s, on node %s since %s",
				v.Name(), h.Operation, h.Node, h.Since.Format(time.TimeOnly)).
				WithHint("wait for the operation to finish, or end it; lunarctl log --volume %s shows details",
					v.Name())
		}
	}
	return nil
}

// redirectReasons maps the name of a hold in the database to its reason for redirecting I/O.
var redirectReasons = map[string]volume.Reason{
	volume.Maintenance.String(): volume.Maintenance,
	volume.Backup.String():      volume.Backup,
}

// RedirectReason returns the reasons for which holds redirect all I/O to the coordinator, or 0.
func RedirectReason(holds map[string]elections.VolumeHold) (reason volume.Reason) {
	for name, h := range holds {
		if h.Redirect {
			kind, _, _ := strings.Cut(name, ".")
			reason |= redirectReasons[kind]
		}
	}
	return reason
}

// SuspensionOf returns the suspension that a backup among holds requires of the coordinator, or
// nil. Only a backup on a node of an older release requires one.
func SuspensionOf(holds map[string]elections.VolumeHold) *coordinator.Suspension {
	h, ok := holds[volume.Backup.String()]
	if !ok || h.Backup == nil || !h.Backup.Suspends() {
		return nil
	}
	b := h.Backup
	return &coordinator.Suspension{
		ID: b.ID, Wait: b.Wait, Until: b.Until, Snapshot: b.Snapshot,
		Why: fmt.Sprintf("backup %s on node %s since %s, until %s at the latest",
			b.ID, h.Node, h.Since.Format(time.TimeOnly), b.Until.UTC().Format(time.DateTime)),
	}
}

// Backups returns those of a volume's holds that are backups, the oldest first.
func Backups(holds map[string]elections.VolumeHold) (out []elections.VolumeHold) {
	for _, h := range holds {
		if h.Backup != nil {
			out = append(out, h)
		}
	}
	slices.SortFunc(out, func(a, b elections.VolumeHold) int {
		return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Reason, b.Reason))
	})
	return out
}

// CurrentBackups returns a volume's backups as the database has them now, if it answers.
func (hs *Holds) CurrentBackups(ctx context.Context, volumeID string) []elections.VolumeHold {
	return Backups(hs.membership.LastView(ctx).Holds[volumeID])
}

// AwaitBackupEnd waits for a backup that suspends changes, and fails after its Wait. Renames
// and deletions call it first, so that they do not wait while holding the change lock. The check is
// advisory: the coordinator enforces the suspension.
func (hs *Holds) AwaitBackupEnd(ctx context.Context, name string) error {
	v, err := hs.volumes.ByName(name)
	if err != nil {
		return err
	}
	return hs.AwaitBackupEndByID(ctx, v.ID)
}

// AwaitBackupEndByID is like AwaitBackupEnd, but takes the volume's ID.
func (hs *Holds) AwaitBackupEndByID(ctx context.Context, volumeID string) error {
	began := time.Now()
	for {
		s := SuspensionOf(hs.Of(volumeID))
		if s == nil || !time.Now().Before(s.Until) {
			return nil
		}
		if time.Since(began) >= s.Wait {
			return s.Refuse()
		}
		if err := clock.Sleep(ctx, lease.ViewPoll); err != nil {
			return fmt.Errorf("%w: %s: %w", coordinator.ErrSuspended, s.Why, err)
		}
	}
}
