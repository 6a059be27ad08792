package lease

import (
	"context"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/internal/clock"
	"lunar/netft"
)

const (
	// isolationSilence is how long a node is unheard on all networks before watchIsolation acts.
	isolationSilence = 600 * time.Millisecond
	isolationPoll    = 50 * time.Millisecond // interval of checks while a renewal is overdue
)

// watchIsolation checks the heartbeats whenever a renewal of the session is overdue, until ctx
// ends. If half of the nodes or more are silent, this one is cut off, and reports that to
// initiators until its next renewal. Otherwise a silent database leader is replaced before the
// sessions of healthy nodes expire. Neither case evicts a node.
func (m *Membership) watchIsolation(ctx context.Context) {
	for wait := isolationPoll; clock.Sleep(ctx, max(wait, isolationPoll)) == nil; {
		wait = m.Session.UntilOverdue()
		isolated := wait <= 0 && m.isolated.Load()
		if fabric := m.mgr.networks.Running(); wait <= 0 && !isolated && fabric != nil {
			var lost []string
			isolated, lost = m.mgr.judgeSilence(fabric.Paths(), m.View().Nodes)
			for _, node := range lost {
				m.replaceLeader(ctx, node)
			}
		}
		if !isolated && m.isolated.Load() {
			m.Session.EndShortOutage(ctx)
		}
		if m.isolated.Swap(isolated) != isolated {
			m.mgr.deps.Log.Warn("this node's connectivity to the cluster has changed", "isolated", isolated)
			m.mgr.exports.UpdateAccessStates()
		}
	}
}

// judgeSilence reports whether this node is cut off, or else which others are. It names none while
// most are falling silent: a node that stood for election alone would depose the leader on its
// return.
func (mgr *Manager) judgeSilence(paths []netft.PathStats, present map[string]elections.Presence) (isolated bool, lost []string) {
	limit := mgr.scaled(isolationSilence)
	silent := silentNodes(paths, present, limit)
	if 2*len(silentNodes(paths, present, limit/2)) < len(present) {
		return false, silent
	}
	return len(silent) > 0 && 2*len(silent) >= len(present), nil
}

// silentNodes lists the present nodes that were heard once, and on no path within limit.
func silentNodes(paths []netft.PathStats, present map[string]elections.Presence, limit time.Duration) (silent []string) {
	heard := map[string]bool{}
	for i := range paths {
		if p := &paths[i]; p.Last >= 0 {
			heard[p.Peer] = heard[p.Peer] || p.Last < limit
		}
	}
	for node := range present {
		if lately, ever := heard[node]; ever && !lately {
			silent = append(silent, node)
		}
	}
	return silent
}
