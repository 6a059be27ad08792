package daemon

import (
	"net/http"

	"lunar/appliance/control/server"
	"lunar/appliance/control/web/webconsole"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/networks"
	"lunar/appliance/service/machines"
)

// backends gives the control API the parts that its routes call.
func (p *nodeParts) backends() server.Options {
	return server.Options{
		Volumes: p.volumeOps, VolumeStarter: unitAwaiter{p.volumeOps}, Failover: p.failover, Repairs: p.repairs,
		Approvals: p.approver, Images: p.images, Snapshots: p.snapshots, Hooks: p.hooks, SnapshotSpace: p.snapshotSpace,
		Transfers: p.transfers, Moves: p.moves, Backups: p.backups, Destinations: p.destinations,
		Schedules: p.schedules, Sites: p.sites, Replicas: p.replicas,

		Targets: p.targets, Sessions: p.sessions, Hosts: p.hosts,

		Cluster: p.clusterOps, Validator: p.validator, SAN: p.san, SANPaths: p.sanPaths, FenceDevices: p.fenceDevices,
		Diagnostics: p.diagnostics, Updates: p.rollout,
		Networks: &networks.Guarded{
			Service: p.networks, Sessions: p.sessions.OnPresentNodes, Require: p.peers.Require,
		},
		NodeNetworks: machines.NodeNetworks{Relay: p.machines, ClusterNetworks: p.networks.Networks},
		NodeDisks:    webconsole.NodeDisks{Console: p.console, Peers: p.peers},

		Events: p.events, Audit: p.events.Audit, Jobs: p.allJobs, Alerts: p.notifier, Traces: p.profiler,
		History: p.history, Stats: p.scrape,

		Tokens: p.tokens, Endpoint: p.remote, Web: p.console, BrowserSetup: p.webSetup,
	}
}

// scrape returns the values of all metrics.
func (p *nodeParts) scrape() metrics.Stats {
	s := p.collector.Stats()
	s.Mirrors = p.collector.Mirrors(p.volumeOps.Volumes)
	return s
}

// peerRoutes assigns the calls of other nodes to the parts.
func (p *nodeParts) peerRoutes() http.Handler {
	mux := http.NewServeMux()
	p.sessions.RegisterPeerRoutes(mux)
	p.machines.RegisterPeerRoutes(mux)
	p.hosts.RegisterPeerRoutes(mux)
	p.sanPaths.RegisterPeerRoutes(mux)
	p.fenceDevices.RegisterPeerRoutes(mux)
	p.targets.RegisterPeerRoutes(mux)
	p.limiter.RegisterPeerRoutes(mux)
	p.volumeOps.RegisterPeerRoutes(mux)
	p.mirrors.RegisterPeerRoutes(mux)
	p.carrier.RegisterPeerRoutes(mux)
	p.clusterOps.RegisterPeerRoutes(mux)
	p.hooks.RegisterPeerRoutes(mux)
	p.destinations.RegisterPeerRoutes(mux)
	p.backups.RegisterPeerRoutes(mux)
	p.snapshotSpace.RegisterPeerRoutes(mux)
	p.schedules.RegisterPeerRoutes(mux)
	p.replicas.RegisterPeerRoutes(mux)
	p.mover.RegisterPeerRoutes(mux)
	p.diagnostics.RegisterPeerRoutes(mux)
	p.rollout.RegisterPeerRoutes(mux)
	p.repairs.RegisterPeerRoutes(mux)
	p.profiler.RegisterPeerRoutes(mux)
	p.history.RegisterPeerRoutes(mux)
	p.validator.RegisterPeerRoutes(mux)
	p.jobNodes.RegisterPeerRoutes(mux)
	p.notifier.RegisterPeerRoutes(mux)
	webconsole.NodeDisks{Console: p.console, Peers: p.peers}.RegisterPeerRoutes(mux)
	return mux
}
