package daemon

import (
	"context"

	"lunar/appliance/config"
	"lunar/appliance/service/fencedevices"
	"lunar/appliance/service/sanconnect"
)

// buildSAN builds the parts that manage SAN connections and fence devices.
func (d *Daemon) buildSAN(p *nodeParts) {
	node, witness := d.config.Node.Name, d.config.Cluster.Role == config.RoleWitness
	p.san = &sanconnect.Service{
		Node: node, Witness: witness, Events: p.events, Machines: p.machines, Peers: p.peers, Volumes: p.volumes,
	}
	p.fenceDevices = &fencedevices.Service{
		Node: node, Witness: witness, Store: p.fenceStore, Agents: p.attacher.FenceAgents(), Events: p.events,
		Machines: p.machines, Peers: p.peers, Volumes: p.volumeOps.VolumeDetails,
	}
}

// followFenceDevices lets the volumes without a fencing method use a new fence device, until ctx ends.
func (d *Daemon) followFenceDevices(ctx context.Context) error {
	return d.db.FenceDeviceStore().Watch(ctx, func() error {
		defer d.parts.reconciler.RecordsChanged()
		return d.parts.fenceStore.Refresh(ctx)
	})
}
