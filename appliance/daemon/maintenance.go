package daemon

import (
	"lunar/appliance/service/machines"
	"lunar/appliance/service/rollout"
)

// buildMaintenance builds the parts that inspect, reboot and update machines.
func (d *Daemon) buildMaintenance(p *nodeParts) {
	p.diagnostics = &machines.Diagnostics{Relay: p.machines, Socket: d.config.Socket, Heartbeats: p.networks.Heartbeats}
	p.rollout = rollout.NewService(rollout.Deps{
		Node: d.config.Node.Name, StateDir: d.config.StateDir, Log: d.log, Store: d.db.RolloutStore(),
		Events: p.events, Peers: p.peers, Machines: p.machines, Cluster: p.clusterOps,
		Volumes: p.volumeOps.VolumeDetails, Sessions: p.sessions.OnPresentNodes,
	})
}
