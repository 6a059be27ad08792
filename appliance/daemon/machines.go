package daemon

import (
	"os"

	"lunar/appliance/machine/agent"
	"lunar/appliance/service/machines"
)

func (d *Daemon) newMachineRelay(p *nodeParts) *machines.Relay {
	local := agent.Client{Socket: os.Getenv(agent.SocketVariable)}
	return &machines.Relay{Node: d.config.Node.Name, Local: local, Peers: p.peers}
}
