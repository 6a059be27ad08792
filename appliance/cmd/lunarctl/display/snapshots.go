package display

import (
	"fmt"
	"strconv"
	"strings"

	"lunar/appliance/api"
)

// maxSnapshotNames bounds the names in a row of SnapshotOwners.
const maxSnapshotNames = 3

// SnapshotSummary says how many snapshots a volume has and what they hold, or returns "" for none.
func SnapshotSummary(s *api.SnapshotSpace) string {
	switch {
	case s.Snapshots == 0:
		return ""
	case !s.LastMeasured.IsZero():
		return fmt.Sprintf("%d, holding %s not shared with any image (measured %s)",
			s.Snapshots, api.RoundSize(s.LastHeld),
			TimeCell(s.LastMeasured))
	case s.Measured.IsZero():
		return fmt.Sprintf("%d, not measured (lunarctl snapshot measure %s)", s.Snapshots, s.Volume)
	}
	return fmt.Sprintf("%d, holding %s not shared with any image", s.Snapshots, api.RoundSize(s.Held))
}

// SnapshotLine is SnapshotSummary with the volume and the owners.
func SnapshotLine(s *api.SnapshotSpace) string {
	var owners []string
	for i := range s.Owners {
		owners = append(owners, fmt.Sprintf("%d of %s", len(s.Owners[i].Snapshots), ownerCell(&s.Owners[i])))
	}
	return fmt.Sprintf("Snapshots of %s: %s: %s", s.Volume, SnapshotSummary(s), strings.Join(owners, ", "))
}

// SnapshotOwners prints a table with a row for each owner.
func (screen Screen) SnapshotOwners(s *api.SnapshotSpace) error {
	return printRows(screen, s.Owners, "OWNER SNAPSHOTS HOLD-ALONE NAMES", func(o *api.SnapshotOwner) []string {
		held, names := "", strings.Join(o.Snapshots[:min(len(o.Snapshots), maxSnapshotNames)], ",")
		if !s.Measured.IsZero() {
			held = api.RoundSize(o.Held)
		} else if o.LastHeld != nil {
			held = api.RoundSize(*o.LastHeld)
		}
		if len(o.Snapshots) > maxSnapshotNames {
			names += ",…"
		}
		return []string{ownerCell(o), strconv.Itoa(len(o.Snapshots)), held, names}
	})
}

func ownerCell(o *api.SnapshotOwner) string {
	schedules := "schedule " + strings.Join(o.Schedules, " and ")
	switch {
	case o.Kind == api.OwnerUser:
		return "a user"
	case o.Kind == api.OwnerSchedule:
		return schedules
	case o.Kind == api.OwnerReplica:
		return "replicas"
	case len(o.Schedules) > 0:
		return schedules + " to " + o.Destination
	case o.Destination != "":
		return "backups to " + o.Destination
	}
	return "a backup"
}
