package export

import (
	"slices"

	"lunar/iscsi/scsi"
)

// portGroupCache holds the target port groups during one update. The units of a volume share their groups, so that an
// update allocates nothing per unit, whatever the number of nodes.
type portGroupCache map[portGroupKey]*volumePortGroups

type portGroupKey struct {
	volumeID string
	own      scsi.AccessState
}

type volumePortGroups struct {
	list   []scsi.PortGroup // the result of Table.groupsFor, which must not be modified
	byRule map[appliedRule]scsi.PortGroupSet
}

// appliedRule holds the arguments of SiteRule.apply.
type appliedRule struct {
	rule   *SiteRule
	closed bool
}

func (c portGroupCache) groupsFor(tbl *Table, volumeID string, own scsi.AccessState) *volumePortGroups {
	key := portGroupKey{volumeID, own}
	if c[key] == nil {
		c[key] = &volumePortGroups{list: tbl.groupsFor(volumeID, own), byRule: map[appliedRule]scsi.PortGroupSet{}}
	}
	return c[key]
}

// assignTo gives lu the groups as a site rule changes them.
func (g *volumePortGroups) assignTo(lu *scsi.LogicalUnit, rule *SiteRule, closed bool) (err error) {
	key := appliedRule{rule, closed}
	set, known := g.byRule[key]
	if !known {
		if set, err = scsi.NewPortGroupSet(rule.apply(slices.Clone(g.list), closed)); err != nil {
			return err
		}
		g.byRule[key] = set
	}
	lu.UsePortGroups(set)
	return nil
}
