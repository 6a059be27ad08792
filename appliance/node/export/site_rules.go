package export

import (
	"slices"
	"strings"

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
	PathsPreferred                  // every usable path is optimized
	PathsDelayed                    // units that do not serve yet stay unavailable; the others go on
	PathsClosed                     // all units are unavailable
)

// SiteRule applies to the images of a replica.
type SiteRule struct {
	VolumeID  string
	Areas     []string // folders and images; "" is the whole volume
	Except    string   // a folder
	Paths     SitePaths
	Reason    string // for Paths
	GroupBase uint16 // is added to the IDs of the target port groups
}

// SetSiteRules replaces the rules and applies them. It does not need the change lock, which may be held for long.
// The caller must not change the rules afterwards.
func (tbl *Table) SetSiteRules(rules []SiteRule) {
	tbl.siteRules.Store(&rules)
	tbl.UpdateAccessStates()
}

// SiteCloses reports whether a rule keeps hosts from an image.
func (tbl *Table) SiteCloses(volumeID, path string) bool {
	return tbl.siteRule(unitKey{volumeID, path}).Paths == PathsClosed
}

var noSiteRule = &SiteRule{}

// siteRule returns the rule of an image. A snapshot has none, since hosts cannot write to it.
func (tbl *Table) siteRule(key unitKey) *SiteRule {
	rules := tbl.siteRules.Load()
	if _, _, snapshot := protocol.CutSnapshotPath(key.path); snapshot || rules == nil {
		return noSiteRule
	}
	within := func(area string) bool {
		rest, ok := strings.CutPrefix(key.path, area)
		return ok && (area == "" || rest == "" || rest[0] == '/')
	}
	for i := range *rules {
		r := &(*rules)[i]
		if r.VolumeID == key.volumeID && slices.ContainsFunc(r.Areas, within) && (r.Except == "" || !within(r.Except)) {
			return r
		}
	}
	return noSiteRule
}

// closes reports whether the rule makes a unit unavailable.
func (r *SiteRule) closes(u *Unit) bool {
	return r.Paths == PathsClosed || r.Paths == PathsDelayed && u.closedBy.Load() != nil
}

// apply changes the groups that the volume's state has given a unit.
func (r *SiteRule) apply(groups []scsi.PortGroup, closed bool) []scsi.PortGroup {
	for i := range groups {
		g := &groups[i]
		g.ID += r.GroupBase
		switch {
		case closed:
			g.State, g.PreferredLocally = scsi.Unavailable, false
		case g.State == scsi.Unavailable:
		case r.Paths == PathsDemoted:
			g.State, g.PreferredLocally = scsi.ActiveNonOptimized, false
		case r.Paths == PathsPreferred:
			g.State = scsi.ActiveOptimized
		}
	}
	return groups
}

// setUnitState gives a unit its target port groups. own is the state of its volume on this node. With advisory,
// an unavailable unit still accepts I/O, unless a site rule closes it.
func (tbl *Table) setUnitState(key unitKey, u *Unit, own scsi.AccessState, advisory bool) error {
	rule := tbl.siteRule(key)
	closed := rule.closes(u)
	u.lu.SetAdvisory(advisory && !closed)
	err := u.lu.SetPortGroups(rule.apply(tbl.groupsFor(key.volumeID, own), closed))
	if closed {
		u.closedBy.Store(rule)
	} else if u.closedBy.Swap(nil) != nil {
		u.lu.CapacityChanged() // a host that has logged in meanwhile could not read it
	}
	return err
}

// placeholderGroups returns the target port groups of a LUN whose image is not open on this node.
func (tbl *Table) placeholderGroups(key unitKey) []scsi.PortGroup {
	rule := tbl.siteRule(key)
	return rule.apply(tbl.groupsFor(key.volumeID, scsi.Unavailable), rule.Paths == PathsClosed)
}
