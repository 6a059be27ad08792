// Package hostpaths lists each host's paths to the cluster, and reports the paths that a host has lost.
//
// A path leads from an address of a host to a portal, and carries one session for each target. Every node keeps the
// History of its own sessions that ended without a logout, also across a restart. A node that is down is not asked, so
// its sessions are never reported as lost; once it is back, it reports the hosts that have not returned.
//
// A lost session is a problem only if the host still has a session to the same target on a path that it has used at
// the same time as the lost path. That rule excludes a host that is switched off, and an initiator with a single
// session that has moved to another node. It includes a host that has crashed and returned with fewer paths.
package hostpaths
