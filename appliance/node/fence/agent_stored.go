package fence

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/internal/rootcmd"
	"lunar/appliance/node/fence/bmc"
)

// StoredDevices gives access to the fence devices in the cluster's database.
type StoredDevices interface {
	// Nodes returns the members that had a device at the latest read.
	Nodes() []string
	// LastIncarnation returns the number of a node's latest session.
	LastIncarnation(ctx context.Context, node string) (uint64, error)
	// Refresh reads the devices.
	Refresh(ctx context.Context) error
	// Device reads a node's device linearizably, since a replaced device may control another machine. A takeover needs
	// the database anyway. The result is nil if the node has no device.
	Device(ctx context.Context, node string) (*bmc.Device, error)
}

// StoredNodes returns the members that are known to have a stored device.
func (o AgentOptions) StoredNodes() []string {
	if o.Stored == nil {
		return nil
	}
	return o.Stored.Nodes()
}

// usesAgent reports whether a volume without reservations is fenced by agent. Stored devices do not replace a lease
// that the user has allowed: they are set one at a time, and the volume would wait forever for a node that has no
// device yet.
func (o Options) usesAgent(ctx context.Context) (bool, error) {
	if o.Agent.Configured() || o.AllowUnfenced || o.Agent.Stored == nil {
		return o.Agent.Configured(), nil
	}
	if len(o.Agent.StoredNodes()) == 0 {
		if err := o.Agent.Stored.Refresh(ctx); err != nil {
			return false, fmt.Errorf("read the fence devices: %w", err)
		}
	}
	return len(o.Agent.StoredNodes()) > 0, nil
}

// storedDevice returns a node's stored device, or nil. A device in lunard.toml takes precedence.
func (o AgentOptions) storedDevice(ctx context.Context, node string) (*bmc.Device, error) {
	if o.Stored == nil || o.deviceOf(node) != nil {
		return nil, nil
	}
	return o.Stored.Device(ctx, node)
}

// confirmedDevice is storedDevice, but fails if the device could not fence the node's latest incarnation.
func (o AgentOptions) confirmedDevice(ctx context.Context, node string) (*bmc.Device, error) {
	d, err := o.storedDevice(ctx, node)
	if d == nil {
		return nil, err
	}
	last, err := o.Stored.LastIncarnation(ctx, node)
	if err != nil {
		return nil, err
	}
	return d, d.Binding.Check(node, uint32(last))
}

// HasConfirmedDevice reports whether a member is known to have a stored device that gives proofs. It asks no BMC.
func (o AgentOptions) HasConfirmedDevice(ctx context.Context, node string) bool {
	if !slices.Contains(o.StoredNodes(), node) {
		return false
	}
	_, err := o.confirmedDevice(ctx, node)
	return err == nil
}

// storedCall checks the BMC's identity, and returns the call of its agent.
//
// Say the BMCs of n1 and n2 exchange their addresses after the setup. The agent for n1 would then power n2 off and
// report success, and the volume would be mounted while n1 still writes. TestFenceDevices shows that the check prevents
// that.
func (o AgentOptions) storedCall(
	ctx context.Context, node string, d *bmc.Device, action string,
) (agentCall, bmc.UUID, error) {
	ctx, cancel := o.withTimeout(ctx)
	defer cancel()
	id, err := d.Identify(ctx, rootcmd.Runner{Socket: o.Socket})
	return callWithPassword(d.Agent(node), action, d.Password), id, err
}

// CheckDevice tests a device without fencing the node, and returns the UUID that the BMC reports.
func (o AgentOptions) CheckDevice(ctx context.Context, node string, d *bmc.Device) (api.FenceTest, bmc.UUID) {
	out := api.FenceTest{Node: node, Agent: d.Agent(node).Agent}
	if err := o.find(ctx, out.Agent); err != nil {
		out.Failure = err.Error() + "; install the packages fence-agents and ipmitool"
		return out, ""
	}
	for _, other := range o.Devices {
		if other.Node == node || addresses(other.Parameters(), d) {
			out.Failure = "it conflicts with the entry for node " + other.Node + " in fence.devices of lunard.toml"
			return out, ""
		}
	}
	call, id, err := o.storedCall(ctx, node, d, actionStatus)
	if err == nil {
		err = o.queryPower(ctx, call, &out)
	}
	if err != nil {
		out.Failure = err.Error()
	}
	return out, id
}

// addresses reports whether an agent's parameters name the device's BMC.
func addresses(parameters []string, d *bmc.Device) (same bool) {
	for _, line := range parameters {
		switch name, value, _ := strings.Cut(line, "="); name {
		case "ip", "ipaddr":
			same = value == d.Address.Addr().String()
		case "ipport":
			if value != fmt.Sprint(d.Address.Port()) {
				return false
			}
		}
	}
	return same
}
