package export

import (
	"maps"
	"slices"

	"lunar/iscsi/scsi"
)

// appliedStates holds everything from which the last UpdateAccessStates has derived the states of the units.
type appliedStates struct {
	rules   *[]SiteRule
	volumes map[string]volumeState // the volumes that have units, by ID
}

// volumeState is the input of setUnitState that the units of a volume share.
type volumeState struct {
	known  bool // false while the volume is being attached or detached
	access volumeAccess
	groups []scsi.PortGroup // for access.state, followed by the groups of a unit that a site rule closes
}

func (s volumeState) equal(other volumeState) bool {
	return s.known == other.known && s.access == other.access &&
		slices.EqualFunc(s.groups, other.groups, func(a, b scsi.PortGroup) bool {
			return a.ID == b.ID && a.State == b.State && a.PreferredLocally == b.PreferredLocally
		})
}

// unitsToUpdate replaces tbl.states, and returns the units that the difference affects and the new units. The caller
// holds statesMu, and must update those units with the same cache.
func (tbl *Table) unitsToUpdate(states map[string]volumeAccess, isolated bool, cache portGroupCache) map[unitKey]*Unit {
	tbl.mu.Lock()
	units := tbl.units.added
	tbl.units.added = map[unitKey]*Unit{}
	volumeIDs := slices.Collect(maps.Keys(tbl.units.onVolume))
	tbl.mu.Unlock()

	before := tbl.states
	tbl.states = appliedStates{rules: tbl.siteRules.Load(), volumes: map[string]volumeState{}}
	changed := map[string]bool{}
	for _, id := range volumeIDs {
		access, known := states[id]
		access.advisory = access.state != scsi.Unavailable // I/O waits out a brief isolation
		if isolated {
			access.state = scsi.Unavailable
		}
		groups := slices.Concat(cache.groupsFor(tbl, id, access.state).list, cache.groupsFor(tbl, id, scsi.Unavailable).list)
		now := volumeState{known: known, access: access, groups: groups}
		tbl.states.volumes[id] = now
		if before.rules != tbl.states.rules || !now.equal(before.volumes[id]) {
			changed[id] = true
		}
	}
	if len(changed) == 0 {
		return units
	}
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	for key, u := range tbl.units.byKey {
		if changed[key.volumeID] {
			units[key] = u
		}
	}
	return units
}
