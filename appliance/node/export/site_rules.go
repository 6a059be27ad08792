package export

import (
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/datapath/protocol"
	"lunar/iscsi/scsi"
)

// SitePaths says how all paths of this site to a disk rank against those of another site, which has a disk of the
// same identity.
type SitePaths int

// The values of SitePaths.
const (
	PathsNormal    SitePaths = iota // each node's state follows its access to the volume
	PathsDemoted                    // no path is optimized
	PathsOptimized                  // every usable path is optimized
	PathsPreferred                  // every usable path is optimized and has the PREF bit
	PathsUnbroken                   // no path is optimized, and only the sessions of SiteRule.Unbroken are served
	PathsDelayed                    // units that do not serve yet stay unavailable; the others go on
	PathsClosed                     // all units are unavailable
)

// SiteRule applies to the images of a replica.
type SiteRule struct {
	VolumeID  string
	Areas     []string // folders and images; "" is the whole volume
	Except    string   // a folder
	Paths     SitePaths
	Unbroken  scsi.Admission // for PathsUnbroken
	Reason    string         // for Paths
	GroupBase uint16         // is added to the IDs of the target port groups
}

// SetSiteRules replaces the rules and applies them. It does not need the change lock, which may be held for long.
// The caller must not change the rules afterwards.
func (tbl *Table) SetSiteRules(rules []SiteRule) {
	tbl.siteRules.Store(&rules)
	tbl.UpdateAccessStates()
}

// ApplySiteRulesAtStart is for a node that has opened its units before it knew the rules, and has not served them.
func (tbl *Table) ApplySiteRulesAtStart() {
	tbl.statesMu.Lock()
	for key, u := range tbl.unitsByKey() {
		tbl.delayUnit(key, u)
	}
	tbl.states = appliedStates{}
	tbl.statesMu.Unlock()
	tbl.UpdateAccessStates()
}

// delayUnit makes PathsDelayed close a unit that has not served yet.
func (tbl *Table) delayUnit(key unitKey, u *Unit) {
	if rule := tbl.siteRule(key); rule.Paths == PathsDelayed {
		u.closedBy.Store(rule)
	}
}

// SiteCloses reports whether a rule keeps new users from an image.
func (tbl *Table) SiteCloses(volumeID, path string) bool {
	paths := tbl.siteRule(unitKey{volumeID, path}).Paths
	return paths == PathsClosed || paths == PathsUnbroken
}

// HostsOf returns the sorted names, in lower case, of the initiators that have one of the sessions with a target of
// the rule's images.
func (tbl *Table) HostsOf(rule *SiteRule, sessions []api.Session) (names []string) {
	covered := map[string]bool{}
	tbl.mu.RLock()
	for _, t := range tbl.targets {
		for _, l := range t.luns {
			covered[t.name] = covered[t.name] || rule.covers(unitKey{l.record.VolumeID, l.record.Path})
		}
	}
	tbl.mu.RUnlock()
	for i := range sessions {
		if covered[sessions[i].Target] {
			names = append(names, strings.ToLower(sessions[i].Initiator))
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

var noSiteRule = &SiteRule{}

// siteRule returns the rule of an image.
func (tbl *Table) siteRule(key unitKey) *SiteRule {
	if rules := tbl.siteRules.Load(); rules != nil {
		for i := range *rules {
			if r := &(*rules)[i]; r.covers(key) {
				return r
			}
		}
	}
	return noSiteRule
}

// covers reports whether the rule applies to an image. None applies to a snapshot, since hosts cannot write to it.
func (r *SiteRule) covers(key unitKey) bool {
	if r.VolumeID != key.volumeID {
		return false
	}
	within := func(area string) bool {
		rest, ok := strings.CutPrefix(key.path, area)
		return ok && (area == "" || rest == "" || rest[0] == '/')
	}
	_, _, snapshot := protocol.CutSnapshotPath(key.path)
	return !snapshot && slices.ContainsFunc(r.Areas, within) && (r.Except == "" || !within(r.Except))
}

// closes reports whether the rule makes a unit unavailable, at least to new sessions.
func (r *SiteRule) closes(u *Unit) bool {
	return r.Paths == PathsClosed || r.Paths == PathsUnbroken || r.Paths == PathsDelayed && u.closedBy.Load() != nil
}

// apply changes the groups that the volume's state has given a unit.
//
// multipath remembers the priority of a failed path, and uses that path again before it asks anew. So no path of a
// replica has the highest priority, optimized and preferred, unless its site has taken over.
//
// With closed, the caller has made this node's group unavailable. The other nodes may still serve the unit, and Linux
// applies one path's report to all paths, so their groups stay usable.
func (r *SiteRule) apply(groups []scsi.PortGroup, closed bool) []scsi.PortGroup {
	for i := range groups {
		g := &groups[i]
		g.ID += r.GroupBase
		g.NonOptimizedLocally = r != noSiteRule
		switch {
		case g.State == scsi.Unavailable:
		case closed || r.Paths == PathsDemoted || r.Paths == PathsUnbroken:
			g.State, g.PreferredLocally = scsi.ActiveNonOptimized, false
		case r.Paths == PathsOptimized:
			g.State = scsi.ActiveOptimized
		case r.Paths == PathsPreferred:
			g.State, g.Preferred, g.PreferredLocally = scsi.ActiveOptimized, true, false
		}
	}
	return groups
}

// setUnitState gives a unit its target port groups. own is the state of its volume on this node. With advisory,
// an unavailable unit still accepts I/O, unless a site rule closes it.
func (tbl *Table) setUnitState(key unitKey, u *Unit, access volumeAccess, cache portGroupCache) error {
	rule := tbl.siteRule(key)
	if last := u.closedBy.Load(); rule.Paths == PathsDelayed && last != nil && last.Paths == PathsUnbroken {
		rule = last
	}
	limited := rule.closes(u)
	closed := limited && rule.Paths != PathsUnbroken
	if rule.Paths == PathsUnbroken { // before the groups open it
		u.lu.SetAdmission(&rule.Unbroken)
	}
	if closed {
		access = volumeAccess{state: scsi.Unavailable}
	}
	if limited { // the site's refusal lasts
		access.singlePathHold = 0
	}
	u.lu.SetSinglePathHold(access.singlePathHold)
	u.lu.SetAdvisory(access.advisory)
	err := cache.groupsFor(tbl, key.volumeID, access.state).assignTo(u.lu, rule, closed)
	if rule.Paths != PathsUnbroken { // after the groups have closed it
		u.lu.SetAdmission(nil)
	}
	if limited {
		u.closedBy.Store(rule)
	} else if u.closedBy.Swap(nil) != nil {
		u.lu.CapacityChanged() // a host that has logged in meanwhile could not read it
	}
	return err
}

// setPlaceholderState sets the target port groups of a LUN whose image is not open on this node.
func (tbl *Table) setPlaceholderState(key unitKey, lu *scsi.LogicalUnit, cache portGroupCache) error {
	rule := tbl.siteRule(key)
	return cache.groupsFor(tbl, key.volumeID, scsi.Unavailable).assignTo(lu, rule, rule.Paths == PathsClosed)
}
