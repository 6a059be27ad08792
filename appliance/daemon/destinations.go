package daemon

import (
	"cmp"
	"os"

	"lunar/appliance/config"
	"lunar/appliance/machine/agent"
	"lunar/appliance/service/backup/named"
)

func (d *Daemon) newDestinations(p *nodeParts) *named.Service {
	return &named.Service{
		Witness: d.config.Cluster.Role == config.RoleWitness, StateDir: d.config.StateDir,
		Log: d.log, DB: d.db, Events: p.events, Peers: p.peers, Agent: p.machines.Local,
	}
}

// offlineDestinations serves a lunard that lunarctl runs, which lacks the variables of lunard.service.
func offlineDestinations(stateDir string) named.Offline {
	socket := cmp.Or(os.Getenv(agent.SocketVariable), "/run/lunar-machine.sock")
	return named.Offline{StateDir: stateDir, Agent: agent.Client{Socket: socket}}
}
