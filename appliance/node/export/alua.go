package export

import (
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
	"lunar/datapath/volume"
	"lunar/iscsi"
	"lunar/iscsi/scsi"
)

// accessStates maps a volume's state to an ALUA access state. Paused is brief and says nothing
// about the path. StateAbsent is brief too while a new coordinator is elected, so I/O waits instead
// of failing; accessStateOf bounds that wait.
var accessStates = map[api.State]scsi.AccessState{
	api.Direct: scsi.ActiveOptimized, api.Paused: scsi.ActiveOptimized,
	api.Redirected: scsi.ActiveNonOptimized, api.StateAbsent: scsi.ActiveNonOptimized,
}

// absentLimit is how long a volume may have neither path nor coordinator before initiators are sent
// to other nodes. It exceeds the time of a failover with reservations or a fence agent.
const absentLimit = 10 * time.Second

// accessStateOf returns the access state of a volume's units on this node, and maintains
// v.AbsentSince. cutOff means that this node has lost its session or is fenced while others serve.
func accessStateOf(v *volumes.Volume, state api.State, cutOff bool, now time.Time) scsi.AccessState {
	limit := absentLimit
	switch {
	case cutOff:
		limit = lease.AwayLimit
	case state != api.StateAbsent:
		v.AbsentSince.Store(nil)
		return accessStates[state]
	}
	v.AbsentSince.CompareAndSwap(nil, &now)
	if since := v.AbsentSince.Load(); since != nil && now.Sub(*since) >= limit {
		return scsi.Unavailable
	}
	return accessStates[state]
}

// singlePathHoldOf returns how long the refusal of a host without multipath is delayed, after accessStateOf. Such a host
// has no other node, so it waits as for a paused array, but for limit in all.
func singlePathHoldOf(v *volumes.Volume, limit time.Duration, now time.Time) time.Duration {
	if since := v.AbsentSince.Load(); since != nil && now.Sub(*since) >= limit {
		return 0
	}
	return limit
}

// volumeAccess is how this node serves the units of a volume.
type volumeAccess struct {
	state          scsi.AccessState
	advisory       bool // see scsi.LogicalUnit.SetAdvisory
	singlePathHold time.Duration
}

// UpdateAccessStates sets each unit's asymmetric access state by that of its volume on this node. It visits only the
// new units, the units of volumes whose state has changed, and the placeholders.
func (tbl *Table) UpdateAccessStates() {
	tbl.statesMu.Lock()
	defer tbl.statesMu.Unlock()
	m := tbl.deps.Membership.Current()
	isolated := m != nil && m.Isolated()
	states := tbl.applyVolumeStates(isolated)
	cache := portGroupCache{}
	// after TurnAway, so that notified hosts find no hung I/O
	for key, u := range tbl.unitsToUpdate(states, isolated, cache) {
		v := tbl.states.volumes[key.volumeID]
		if !v.known && !tbl.siteRule(key).closes(u) {
			continue
		}
		if err := tbl.setUnitState(key, u, v.access, cache); err != nil {
			tbl.deps.Log.Error("cannot set the ALUA access state", "image", key.path, "error", err)
		}
	}
	for lu, key := range tbl.placeholderUnits() {
		if err := tbl.setPlaceholderState(key, lu, cache); err != nil {
			tbl.deps.Log.Error("cannot set the ALUA access state", "image", key.path, "error", err)
		}
	}
}

// placeholderUnits returns the placeholders of the unavailable LUNs, with their images.
func (tbl *Table) placeholderUnits() map[*scsi.LogicalUnit]unitKey {
	tbl.mu.RLock()
	defer tbl.mu.RUnlock()
	out := make(map[*scsi.LogicalUnit]unitKey, len(tbl.placeholders))
	for l, lu := range tbl.placeholders {
		out[lu] = keyOf(l.record.Place())
	}
	return out
}

// applyVolumeStates returns the access state of each volume, by ID. Where it is Unavailable, it
// fails the waiting I/O of initiators, which would otherwise hang. A volume that is being attached
// or detached is left to the next call.
func (tbl *Table) applyVolumeStates(isolated bool) map[string]volumeAccess {
	out, others := map[string]volumeAccess{}, tbl.deps.Membership.OthersServe()
	for _, v := range tbl.deps.Volumes.All() {
		if att, release := v.TryBorrow(); att != nil {
			state, _ := att.State()
			cutOff := others && att.IO.Status().Reason&(volume.LeaseLost|volume.Fenced) != 0
			access := volumeAccess{state: accessStateOf(v, state, cutOff, time.Now())}
			if att.IO.Outage() != volume.ArrayLost { // else the hosts have waited already
				access.singlePathHold = singlePathHoldOf(v, tbl.deps.SinglePathHold, time.Now())
			}
			out[v.ID] = access
			att.IO.SetIsolated(isolated)
			att.IO.RejectInitiators(access.state == scsi.Unavailable)
			release()
		}
	}
	return out
}

// portGroups returns a node's only target port group. Group and port have the same number.
func portGroups(number uint16, state scsi.AccessState) []scsi.PortGroup {
	return []scsi.PortGroup{{ID: number, State: state, Ports: []uint16{number}}}
}

// groupsFor returns the target port groups of a volume's units, one per node. own is this node's
// state.
func (tbl *Table) groupsFor(volumeID string, own scsi.AccessState) []scsi.PortGroup {
	m := tbl.deps.Membership.Current()
	if m == nil || !m.Shared {
		return portGroups(iscsi.DefaultGroup, own)
	}
	groups := slices.Grow(portGroups(tbl.deps.DB.Number(), own), len(m.Members()))
	// multipath ranks a preferred path above all others whatever its state, so only a direct one is.
	groups[0].PreferredLocally = own == scsi.ActiveOptimized
	view := m.View()
	for o := range m.EachOther {
		groups = append(groups, portGroups(o.Number, tbl.peerAccessState(view, volumeID, o.Name))...)
	}
	slices.SortFunc(groups, func(a, b scsi.PortGroup) int { return int(a.ID) - int(b.ID) })
	return groups
}

// peerAccessState returns the access state of a volume on another node, according to view.
func (tbl *Table) peerAccessState(view *elections.View, volumeID, node string) scsi.AccessState {
	present, ok := view.Nodes[node]
	reached, known := present.Paths[volumeID]
	v := tbl.deps.Volumes.ByID(volumeID)
	switch {
	case !ok || !known:
		return scsi.Unavailable
	case !reached:
		return scsi.ActiveNonOptimized
	case v != nil:
		if r := v.Record(); r.RedirectedOn(node) || volumes.RedirectReason(view.Holds[volumeID]) != 0 {
			return scsi.ActiveNonOptimized
		}
	}
	return scsi.ActiveOptimized
}

// UpdatePeerPortals sets the portals of other nodes that discovery reports to initiators.
func (tbl *Table) UpdatePeerPortals() {
	m := tbl.deps.Membership.Current()
	if m == nil || !m.Shared {
		return
	}
	view := m.View()
	var peers []iscsi.Peer
	for _, o := range m.Others() {
		for _, address := range view.Nodes[o.Name].Portals {
			peers = append(peers, iscsi.Peer{Address: address, Group: o.Number})
		}
	}
	tbl.deps.Front.SetPeers(peers)
}
