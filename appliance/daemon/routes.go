package daemon

import (
	"net/http"

	"lunar/appliance/control/openapi"
	"lunar/appliance/control/server"
	"lunar/appliance/control/web/webconsole"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/export"
	"lunar/appliance/node/failover"
	"lunar/appliance/node/networks"
	"lunar/appliance/service/images"
	"lunar/appliance/service/machines"
	"lunar/appliance/service/snapshot"
	"lunar/appliance/service/validate"
)

// Three of the control API's interfaces span several parts.
type (
	volumeBackend struct {
		unitAwaiter
		*failover.Manager // MoveVolume
		server.Repairs
	}
	imageBackend struct {
		*images.Service
		*snapshotService
		*snapshot.HookService
	}
	networkBackend struct {
		networks.Guarded
		*validate.Validator
	}
)

// snapshotService lets imageBackend embed a second Service.
type snapshotService = snapshot.Service

// backends assigns the calls of the control API to the parts.
func (p *nodeParts) backends() server.Options {
	guardedNetworks := networks.Guarded{
		Service: p.networks, Sessions: p.sessions.OnPresentNodes, Require: p.peers.Require,
	}
	return server.Options{
		Volumes:        volumeBackend{unitAwaiter{p.volumeOps}, p.failover, p.repairs},
		Lines:          unitAwaiter{p.volumeOps},
		Images:         imageBackend{p.images, p.snapshots, p.hooks},
		Networks:       networkBackend{guardedNetworks, p.validator},
		NodeNetworks:   machines.NodeNetworks{Relay: p.machines, ClusterNetworks: p.networks.Networks},
		Targets:        p.targets,
		ImageSnapshots: p.images,
		ImageLimits:    p.images,
		Recovered:      p.images,
		SnapshotSpace:  p.snapshotSpace,
		Attachments:    p.targets,
		Sessions:       p.sessions,
		CountSessions:  p.sessions.Count,
		Events:         p.events,
		Jobs:           p.jobs,
		ClusterJobs:    p.allJobs,
		Cluster:        p.clusterOps,
		Nodes:          p.clusterOps,
		Diagnostics:    p.diagnostics,
		Updates:        p.rollout,
		Transfers:      p.transfers,
		Backups:        p.backups,
		BackupPoints:   p.backups,
		Destinations:   p.destinations,

		VolumeDetails:   p.volumeOps.VolumeDetails,
		SnapshotSpaces:  p.snapshotSpace.SnapshotSpaces,
		Approvals:       p.approver,
		Schedules:       p.schedules,
		Replicas:        p.replicas,
		Moves:           p.moves,
		Hosts:           p.hosts,
		HostAccess:      export.NewHostService(p.targets),
		SANPaths:        p.sanPaths,
		Sites:           p.sites,
		Traces:          p.profiler,
		History:         p.history,
		Web:             p.console,
		BrowserSetup:    p.webSetup,
		Alerts:          p.notifier,
		VolumeDisks:     p.volumeOps,
		Mirrors:         p.volumeOps,
		NodeDisks:       webconsole.NodeDisks{Console: p.console, Peers: p.peers},
		SAN:             p.san,
		FenceDevices:    p.fenceDevices,
		Capacity:        p.volumeOps,
		SnapshotFormats: p.volumeOps,
		Tokens:          tokenBackend{p.tokens, p.remote},
		Audit:           p.events,
		Streams:         p.transfers,
		Stats:           p.scrape,
		Description:     openapi.JSON,

		AttachedInitiators: p.targets.AttachedInitiators,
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
