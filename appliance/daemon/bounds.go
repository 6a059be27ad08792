package daemon

import "lunar/appliance/service/health"

const (
	findClients = "`ss -tn` on that node shows the clients"
	onlyNodes   = findClients + "; only the cluster's nodes should reach its cluster ports"
)

// bounds lists the internal bounds that the status reports. The counters are read only after all parts are built.
// `make reference` copies the comment above each bound to docs/reference/problems.md, to which its links are relative.
func (d *Daemon) bounds() []health.Bound {
	return []health.Bound{
		// A change of a LUN's reservations did not fit into the [reservation records](limits.md#targets-and-hosts), or
		// the cluster database was awaiting compaction. A voter logs the second case, which ends without intervention.
		{
			ID: "reservation-space", What: "space for the registrations of SCSI reservations",
			Remedy: "if the cluster database was awaiting compaction (see the voters' logs), repeat the change; otherwise " +
				"have the hosts remove the registrations that they no longer need",
			Hits: func() uint64 { return d.parts.exports.RefusedReservations() },
		},
		// A host's connection was refused or closed at `iscsi.max_connections` or `iscsi.max_pending`.
		{
			ID: "iscsi-connections", What: "iSCSI connections or pending logins",
			Remedy: "raise iscsi.max_connections or iscsi.max_pending in lunard.toml, and restart lunard",
			Hits:   func() uint64 { return d.front.Totals().Refused },
		},
		// A host's command waited for a second because the [buffer pool](limits.md#buffer-pool) was empty.
		{
			ID: "io-buffers", What: "I/O buffers",
			Remedy: "unless several hosts have failed, raise engine.buffer_pool_mib in lunard.toml, and restart lunard",
			Hits:   func() uint64 { return d.front.Totals().Shortages },
		},
		// The remote API closed a connection beyond its [limits](limits.md#api-and-console).
		{
			ID: "api-connections", What: "connections to the remote API",
			Remedy: findClients + "; make them reuse their connections, or spread them over the nodes",
			Hits:   func() uint64 { return d.parts.remote.Refused() },
		},
		// The console closed a connection beyond its limit of 256.
		{
			ID: "console-connections", What: "connections to the web console",
			Remedy: findClients + "; close unused browser tabs, or use another node's console",
			Hits:   func() uint64 { return d.parts.console.Refused() },
		},
		// The port for calls between nodes closed a connection beyond its limit of 512.
		{
			ID: "node-connections", What: "connections for calls between nodes", Remedy: onlyNodes,
			Hits: func() uint64 { return d.db.RefusedNodeConnections() },
		},
		// The layout port closed a connection beyond its limit of 1,024.
		{
			ID: "layout-connections", What: "connections for layouts", Remedy: onlyNodes,
			Hits: func() uint64 { return d.parts.membership.Refusals().Layout },
		},
		// The port for redirected I/O closed an NBD connection beyond its limit of 1,024.
		{
			ID: "nbd-connections", What: "NBD connections for redirected I/O", Remedy: onlyNodes,
			Hits: func() uint64 { return d.parts.membership.Refusals().NBD },
		},
		// A coordinator refused redirected I/O for lack of memory, streams or connections.
		{
			ID: "redirected-io", What: "memory, streams or connections for redirected I/O",
			Remedy: "check the latency of the node's disks, or spread its volumes with `lunarctl volume move`",
			Hits:   func() uint64 { return d.parts.membership.Refusals().Multiplexed },
		},
		// A scrape left out the command counters of LUNs or initiators beyond 20,000.
		{
			ID: "metric-series", What: "LUNs or initiators with individual metrics",
			Remedy: "the node's totals are still complete; unmap unused LUNs, or offer targets on fewer nodes",
			Hits:   func() uint64 { return d.parts.collector.IncompleteScrapes() },
		},
		// More than 256 events waited for the database, so some are only in the node's journal.
		{
			ID: "queued-events", What: "events queued for the database",
			Remedy: "`journalctl -u lunard` on that node has the events that the cluster log lacks",
			Hits:   func() uint64 { return d.events.Dropped() },
		},
	}
}
