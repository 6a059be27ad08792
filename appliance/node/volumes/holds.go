package volumes

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/lease"
	"lunar/datapath/volume"
)

// Holds reports which backups and repairs, on any node, hold a volume in the last known view.
type Holds struct {
	membership *lease.Manager
}

// NewHolds returns a view of the holds.
func NewHolds(membership *lease.Manager) *Holds {
	return &Holds{membership: membership}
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
