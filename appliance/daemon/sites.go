package daemon

import (
	"lunar/appliance/config"
	"lunar/appliance/service/replica"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/site"
)

// buildSites builds the part that talks to other clusters.
func (d *Daemon) buildSites(p *nodeParts) {
	p.sites = site.NewService(site.Deps{
		Node: d.config.Node.Name, Address: d.config.Replication.Address, Log: d.log, Catalog: d.db.Catalog,
		Keys: d.db.Keyring, Nodes: p.peers, Events: p.events, Witness: d.config.Cluster.Role == config.RoleWitness,
	})
}

// buildReplicas builds the part that keeps images at those clusters.
func (d *Daemon) buildReplicas(p *nodeParts) {
	store := points.NewStore(points.Deps{
		DB: d.db, Events: p.events, Volumes: p.volumes, Hooks: p.hooks, Setups: p.setups, Targets: p.targets,
		Sessions: p.sessions, Transfers: p.transfers, Coordinator: p.failover.LocalParts,
	})
	p.replicas = replica.NewService(replica.Deps{
		Witness: d.config.Cluster.Role == config.RoleWitness, Log: d.log, Store: d.db.ReplicaStore(),
		Shutdown: d.shutdown, Jobs: p.jobs, Events: p.events, Peers: p.peers, Volumes: p.volumes,
		Failover: p.failover, Images: p.images, Backups: p.backups, Sites: p.sites, Points: store,
		Alerts: p.alerts, Exports: p.exports, Node: d.config.Node.Name, Number: d.db.Number,
		Sessions: p.sessions, Machine: replica.ThisMachine(), Targets: d.db.Targets,
	})
}
