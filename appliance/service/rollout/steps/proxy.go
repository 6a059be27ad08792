package steps

import (
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
)

// Until 0.10: a mirror's copy on an updated node stays stale while any node runs release 0.8. Those nodes would wait
// for its resync, and never reboot. So an updated node becomes their proxy: it makes their decisions by the same rules,
// and calls their machine agents. The stored record shows the proxy as the first node that is rebooting, so they only
// watch it. They stop the update if the proxy is lost, and take their own turns again if it is evicted.

// ConversionNotice is the reason of a running update that changes the format of mirrors, unless it has another.
const ConversionNotice = "mirrored volumes change their format in this update; " +
	"each is unavailable from the reboot of its last current copy until no node runs release 0.8"

// proxyMark is in the proxy's Missing, which nodes of 0.8 cite when they stop the update.
const proxyMark = "it was updating the remaining nodes"

// Stall describes the mirrors that cannot become redundant while nodes run release 0.8.
type Stall struct {
	Volumes []string
	Old     []string // the nodes of that release
	Holders []string // those of them whose reboot takes one of the volumes offline
}

// FindStall returns the mirrors with a copy whose node does not use their format. old has the nodes of release 0.8.
func FindStall(volumes []api.VolumeDetail, old []string) Stall {
	s := Stall{Old: old}
	for i := range volumes {
		m := volumes[i].Mirror
		if m == nil || len(old) == 0 {
			continue
		}
		unusable := func(c api.MirrorCopy) bool { return slices.Contains(old, c.Node) != m.Unconverted }
		if !slices.ContainsFunc(m.Copies, unusable) {
			continue
		}
		s.Volumes = append(s.Volumes, volumes[i].Name)
		for j := range m.Copies {
			if c := &m.Copies[j]; m.Unconverted && !unusable(*c) {
				s.Holders = append(s.Holders, c.Node)
			}
		}
	}
	return s
}

// Others returns the volumes that an update has to wait for.
func (s Stall) Others(volumes []api.VolumeDetail) []api.VolumeDetail {
	return slices.DeleteFunc(slices.Clone(volumes), func(v api.VolumeDetail) bool {
		return slices.Contains(s.Volumes, v.Name)
	})
}

// rank orders the remaining nodes so that the outage begins as late as possible.
func (s Stall) rank(node string) int {
	switch {
	case slices.Contains(s.Holders, node):
		return 2
	case slices.Contains(s.Old, node):
		return 1
	}
	return 0
}

// Split returns a stored record in the form that Decide and Turn take, and its proxy or "".
func Split(stored records.Rollout) (r records.Rollout, proxy string) {
	r = stored
	r.Nodes = slices.Clone(r.Nodes)
	if len(r.Nodes) > 0 && r.Nodes[0].Step == Rebooting && r.Nodes[0].Missing == proxyMark {
		r.Nodes[0].Step, r.Nodes[0].Missing = Done, ""
		proxy = r.Nodes[0].Name
	}
	if r.Reason == ConversionNotice {
		r.Reason = ""
	}
	return r, proxy
}

// Subject returns Facts.Self for the node self: the node for which it decides, or "" if it only watches.
func Subject(r *records.Rollout, proxy, self string) string {
	switch proxy {
	case "":
		return self
	case self:
		return Turn(r)
	}
	return ""
}

// needsProxy reports whether a proxy has work left. It alone knows which hosts a recovering node must get back.
func needsProxy(r *records.Rollout) bool {
	turn := current(r)
	return Turn(r) != "" || turn >= 0 && r.State == Stopped && r.Nodes[turn].Step == Recovering
}

// dismissProxy removes a proxy that has no work left, so that nodes of 0.8 accept another update.
func dismissProxy(stored records.Rollout) records.Rollout {
	if r, proxy := Split(stored); proxy != "" && !needsProxy(&r) {
		return r
	}
	return stored
}

// Join is the reverse of Split, for the result of a decision on the node self. It makes that node the proxy if a stall
// needs one. A pending node has to fetch the bundle itself, so there is no proxy meanwhile.
func Join(r records.Rollout, proxy, self string, f Facts) records.Rollout {
	turn := current(&r)
	if !needsProxy(&r) || slices.ContainsFunc(r.Nodes, func(n records.RolloutNode) bool { return n.Step == Pending }) {
		return r
	}
	if _, member := f.Up[proxy]; !member {
		proxy = ""
	}
	r.Nodes = slices.Clone(r.Nodes)
	betweenTurns := r.State == Running && r.Nodes[turn].Step == Verified
	if betweenTurns && len(f.Stall.Volumes) > 0 && (proxy == "" || proxy == self) {
		slices.SortStableFunc(r.Nodes, func(a, b records.RolloutNode) int {
			return f.Stall.rank(a.Name) - f.Stall.rank(b.Name)
		})
		proxy = self
	}
	i := slices.IndexFunc(r.Nodes, func(n records.RolloutNode) bool { return n.Name == proxy && n.Step == Done })
	if i < 0 {
		return r
	}
	marked := r.Nodes[i]
	marked.Step, marked.Missing = Rebooting, proxyMark
	r.Nodes = slices.Insert(slices.Delete(r.Nodes, i, i+1), 0, marked)
	if r.State == Running && r.Reason == "" {
		r.Reason = ConversionNotice
	}
	return r
}
