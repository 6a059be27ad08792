package steps

import (
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
)

// Unhealthy returns the first fault that forbids a reboot, or "". It ignores the membership state of the node except.
// Redirected I/O is no fault, since a node may lack a disk by design.
func Unhealthy(nodes []api.Node, volumes []api.VolumeDetail, except string) string {
	for i := range nodes {
		if n := &nodes[i]; n.State != api.NodeUp && n.Name != except {
			return fmt.Sprintf("node %s is %s", n.Name, strings.ToLower(string(n.State)))
		}
	}
	for i := range volumes {
		v := &volumes[i]
		if c := copyBehind(v); c != nil && c.State == api.CopyFailed {
			return withCause(fmt.Sprintf("the copy of volume %s on node %s has failed", v.Name, c.Node), c.Reason)
		}
		for j := range v.Nodes {
			switch n := &v.Nodes[j]; {
			case n.State == api.StateAbsent || n.State == api.Paused:
				state := strings.ToLower(string(n.State))
				return withCause(fmt.Sprintf("volume %s is %s on node %s", v.Name, state, n.Node), n.Reason)
			case n.Paths.Degraded():
				return fmt.Sprintf("node %s has only %s SAN paths to volume %s", n.Node, n.Paths, v.Name)
			}
		}
	}
	return ""
}

// Resyncing describes the first mirror with a copy that has yet to become current, or returns "". A copy is briefly
// offline or stale before and after its resync, so these states count too.
func Resyncing(volumes []api.VolumeDetail) string {
	for i := range volumes {
		if v := &volumes[i]; copyBehind(v) != nil {
			return fmt.Sprintf("waiting for the resync of volume %s: %s", v.Name, v.Mirror.Text())
		}
	}
	return ""
}

// copyBehind returns a copy that is not current, or nil. It ignores the nodes that v does not list.
func copyBehind(v *api.VolumeDetail) *api.MirrorCopy {
	if v.Mirror == nil {
		return nil
	}
	for i := range v.Mirror.Copies {
		c := &v.Mirror.Copies[i]
		listed := slices.ContainsFunc(v.Nodes, func(n api.VolumeNode) bool { return n.Node == c.Node })
		if listed && c.State != api.CopyCurrent {
			return c
		}
	}
	return nil
}

// Logins counts the sessions of each pair of initiator and target. It is stored across the reboot.
type Logins map[string]SessionCount

// SessionCount counts sessions on one node and in the whole cluster.
type SessionCount struct {
	Here  int `json:"here"`
	Total int `json:"total"`
}

// CountLogins returns the logins as the named node sees them.
func CountLogins(sessions []api.Session, node string) Logins {
	logins := Logins{}
	for i := range sessions {
		s := &sessions[i]
		if s.Target == "" {
			continue
		}
		key := s.Initiator + " to " + s.Target
		count := logins[key]
		count.Total++
		if s.Node == node {
			count.Here++
		}
		logins[key] = count
	}
	return logins
}

// LostPaths describes the sessions that have not returned to a node, or returns "". A host without any session to the
// target was switched off or detached, and a host with as many sessions as before has moved to another node.
func LostPaths(before, now Logins, node string) string {
	var lost []string
	for key, is := range now {
		if was := before[key]; is.Here < was.Here && is.Total < was.Total {
			lost = append(lost, key)
		}
	}
	if len(lost) == 0 {
		return ""
	}
	text := fmt.Sprintf("the path from host %s has not reconnected to node %s", slices.Min(lost), node)
	if len(lost) > 1 {
		text += fmt.Sprintf(" (and %d more)", len(lost)-1)
	}
	return text
}
