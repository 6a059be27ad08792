package scsi

import (
	"slices"
	"time"
)

// Admission limits a logical unit to the I_T nexuses that existed at some time. For any other nexus, the target port
// group of its port is unavailable. The other groups keep their states, since Linux applies one path's report to all.
type Admission struct {
	Before time.Time // a nexus must have started earlier
	Except []string  // iSCSI names of initiators that are not admitted, in lower case and sorted
}

// SetAdmission replaces the unit's Admission; nil admits every nexus. It may be called from any goroutine, and the
// caller must not change a afterwards. If a differs, every I_T nexus gets the unit attention ASYMMETRIC ACCESS STATE
// CHANGED.
func (lu *LogicalUnit) SetAdmission(a *Admission) {
	old := lu.alua.admission.Swap(a)
	if old != a && (old == nil || a == nil || !old.Before.Equal(a.Before) || !slices.Equal(old.Except, a.Except)) {
		lu.raiseAttention(attnALUAChanged, nil)
	}
}

func (lu *LogicalUnit) admits(n *Nexus) bool {
	a := lu.alua.admission.Load()
	if a == nil {
		return true
	}
	_, excepted := slices.BinarySearch(a.Except, n.initiatorName())
	return !excepted && n.started.Before(a.Before)
}

// reportedGroups returns the unit's target port groups as the command's nexus sees them.
func (c *Command) reportedGroups() []PortGroup {
	groups := c.portGroups()
	if c.lu.admits(c.Nexus) {
		return groups
	}
	groups = slices.Clone(groups)
	for i, g := range groups {
		if slices.Contains(g.Ports, c.Nexus.port) {
			groups[i] = PortGroup{ID: g.ID, State: Unavailable, Ports: g.Ports}
		}
	}
	return groups
}
