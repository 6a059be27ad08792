package scsi

import (
	"cmp"
	"fmt"
	"slices"
	"sync/atomic"
)

// AccessState is the asymmetric access state of a target port group (SPC-4 §5.15.2.4), numbered as
// in REPORT TARGET PORT GROUPS.
type AccessState uint8

// The asymmetric access states that are supported.
const (
	ActiveOptimized    AccessState = 0x0
	ActiveNonOptimized AccessState = 0x1
	Standby            AccessState = 0x2
	Unavailable        AccessState = 0x3
	Transitioning      AccessState = 0xF
)

// PortGroup is one target port group of a logical unit. Every node that exports the unit reports
// the same groups, those of the other nodes too, so that initiators see all paths.
type PortGroup struct {
	ID        uint16
	State     AccessState
	Preferred bool
	Ports     []uint16 // relative target port identifiers, unique among the target's groups

	// PreferredLocally is Preferred for initiators on the target's own machine; see Nexus.MarkLocal.
	PreferredLocally bool
	// NonOptimizedLocally makes those initiators see a group that is PreferredLocally as active/non-optimized.
	// multipath then ranks it above all other groups but an optimized one that is Preferred.
	NonOptimizedLocally bool
}

// defaultGroup is the group of every port that no PortGroup names.
const defaultGroup = 1

const (
	maxPortGroups = 64
	maxGroupPorts = 64
)

var (
	senseTransition  = senseData{key: notReady, code: 0x040A}
	senseStandby     = senseData{key: notReady, code: 0x040B}
	senseUnavailable = senseData{key: notReady, code: 0x040C}
)

// portGroups is an immutable set of a unit's target port groups.
type portGroups struct {
	list   []PortGroup
	byPort map[uint16]*PortGroup
	active bool // every group is in an active state
}

// noGroups stands in for a unit without groups, whose ports are all in the default group.
var noGroups = &portGroups{active: true}

// unitALUA is the asymmetric access state of a LogicalUnit. It reflects which nodes have a direct
// path to the disk.
type unitALUA struct {
	groups    atomic.Pointer[portGroups]
	advisory  atomic.Bool
	admission atomic.Pointer[Admission]

	singlePathHold atomic.Int64 // a time.Duration
}

// SetAdvisory turns advisory mode on or off. In that mode the access states refuse only TEST UNIT
// READY, so initiators with other paths leave an unavailable port and those without get no I/O
// error yet. It may be called from any goroutine.
func (lu *LogicalUnit) SetAdvisory(on bool) { lu.alua.advisory.Store(on) }

func (u *unitALUA) load() *portGroups {
	if g := u.groups.Load(); g != nil {
		return g
	}
	return noGroups
}

func newPortGroups(list []PortGroup) (*portGroups, error) {
	g := &portGroups{byPort: map[uint16]*PortGroup{}, active: true}
	if len(list) > maxPortGroups {
		return nil, fmt.Errorf("%w: %d target port groups, at most %d", ErrBadOption, len(list), maxPortGroups)
	}
	for _, e := range list {
		e.Ports = slices.Clone(e.Ports)
		g.list = append(g.list, e)
	}
	for i := range g.list {
		if err := g.add(&g.list[i], g.list[:i]); err != nil {
			return nil, err
		}
	}
	return g, nil
}

func (g *portGroups) add(e *PortGroup, before []PortGroup) error {
	switch {
	case e.State > Unavailable && e.State != Transitioning:
		return fmt.Errorf("%w: target port group %d: access state %Xh", ErrBadOption, e.ID, e.State)
	case slices.ContainsFunc(before, func(o PortGroup) bool { return o.ID == e.ID }):
		return fmt.Errorf("%w: target port group %d twice", ErrBadOption, e.ID)
	case len(e.Ports) > maxGroupPorts:
		return fmt.Errorf("%w: target port group %d has %d ports, at most %d", ErrBadOption, e.ID, len(e.Ports), maxGroupPorts)
	}
	g.active = g.active && e.State <= ActiveNonOptimized
	for _, port := range e.Ports {
		if port == 0 || g.byPort[port] != nil {
			return fmt.Errorf("%w: relative target port %d is zero or in two groups", ErrBadOption, port)
		}
		g.byPort[port] = e
	}
	return nil
}

// SetPortGroups replaces the unit's target port groups; it may be called from any goroutine. With
// an empty list, all ports are in the active/optimized group 1. If the groups differ, every I_T
// nexus gets the unit attention ASYMMETRIC ACCESS STATE CHANGED, unless it has no multipath software
// and has had RefusalObsolete. An error wraps ErrBadOption and leaves the groups unchanged.
func (lu *LogicalUnit) SetPortGroups(list []PortGroup) error {
	if slices.EqualFunc(lu.alua.load().list, list, PortGroup.equal) { // the usual case, which should allocate nothing
		return nil
	}
	groups, err := newPortGroups(list)
	if err != nil {
		return fmt.Errorf("set port groups of %s: %w", lu.storeName(), err)
	}
	lu.UsePortGroups(PortGroupSet{groups})
	return nil
}

// PortGroupSet is a validated, immutable list of target port groups that many units can share. The zero value is the
// empty list.
type PortGroupSet struct{ groups *portGroups }

// NewPortGroupSet validates and copies list. An error wraps ErrBadOption.
func NewPortGroupSet(list []PortGroup) (PortGroupSet, error) {
	groups, err := newPortGroups(list)
	return PortGroupSet{groups}, err
}

// UsePortGroups is SetPortGroups with a shared set, and allocates nothing.
func (lu *LogicalUnit) UsePortGroups(set PortGroupSet) {
	groups := cmp.Or(set.groups, noGroups)
	old := cmp.Or(lu.alua.groups.Swap(groups), noGroups)
	if !slices.EqualFunc(old.list, groups.list, PortGroup.equal) {
		lu.raiseAttention(attnALUAChanged, nil)
	}
}

func (g PortGroup) equal(o PortGroup) bool {
	return g.ID == o.ID && g.State == o.State && g.Preferred == o.Preferred &&
		g.PreferredLocally == o.PreferredLocally && g.NonOptimizedLocally == o.NonOptimizedLocally &&
		slices.Equal(g.Ports, o.Ports)
}

// checkALUA reports whether the access state of c's port allows c. If not, s is the reason.
func (c *Command) checkALUA() (s senseData, ok bool) {
	if c.lu.opts.Absent || !c.lu.admits(c.Nexus) {
		return Unavailable.check(c.spec)
	}
	groups := c.lu.alua.load()
	if groups.active {
		return senseNone, true
	}
	group := groups.byPort[c.Nexus.port]
	if isTest := c.CDB[0] == 0; group == nil || !isTest && c.lu.alua.advisory.Load() {
		return senseNone, true
	}
	return group.State.check(c.spec)
}

// acceptsIO reports whether the access state of a nexus allows reads and writes. A copy that another unit has
// received must not reach a unit that refuses the initiator's own commands.
func (lu *LogicalUnit) acceptsIO(n *Nexus) bool {
	group := lu.alua.load().byPort[n.port]
	return lu.admits(n) && (group == nil || group.State <= ActiveNonOptimized || lu.alua.advisory.Load())
}

// check reports whether SPC-4 §5.15.2.4 allows the command in this state. Standby still serves
// reservation commands; the unavailable and transitioning states do not.
func (a AccessState) check(r *commandSpec) (senseData, bool) {
	switch a {
	case Standby:
		return senseStandby, r.has(passALUA)
	case Unavailable:
		return senseUnavailable, r.has(passALUA) && r.class != classOwn
	case Transitioning:
		return senseTransition, r.has(passALUA) && r.class != classOwn
	}
	return senseNone, true
}

// targetPortGroup returns the target port group of a relative target port, for VPD page 83h.
func (lu *LogicalUnit) targetPortGroup(port uint16) (group uint16, ok bool) {
	groups := lu.alua.load()
	if len(groups.list) == 0 {
		return defaultGroup, true
	}
	if g := groups.byPort[port]; g != nil {
		return g.ID, true
	}
	return 0, false
}

// portGroups returns the unit's groups, or if it has none, the default group with the ports in use.
func (c *Command) portGroups() []PortGroup {
	if groups := c.lu.alua.load(); len(groups.list) > 0 {
		return groups.list
	}
	return []PortGroup{{ID: defaultGroup, State: ActiveOptimized, Ports: c.target.portsInUse(c.Nexus.port)}}
}

// ports lists the relative target ports that lead to the unit, ascending; the command's is one of
// them.
func (c *Command) ports() []uint16 {
	all := []uint16{c.Nexus.port}
	for _, g := range c.portGroups() {
		all = append(all, g.Ports...)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (t *Target) portsInUse(port uint16) []uint16 {
	t.mu.Lock()
	defer t.mu.Unlock()
	all := []uint16{port}
	for n := range t.nexuses {
		all = append(all, n.port)
	}
	slices.Sort(all)
	all = slices.Compact(all)
	return all[:min(len(all), maxGroupPorts)]
}
