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

// storedCall checks the identity of an IPMI device, and returns the call of its agent.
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

// powerOff makes one attempt to fence a node's incarnation through its stored device.
func (o AgentOptions) powerOff(ctx context.Context, v Victim, d *bmc.Device) (Proof, error) {
	if err := d.Binding.Check(v.Name, v.Incarnation); err != nil {
		return Proof{}, err
	}
	if d.Type == api.FenceIPMI {
		call, _, err := o.storedCall(ctx, v.Name, d, actionOff)
		if err != nil {
			return Proof{}, err
		}
		return o.prove(ctx, call)
	}
	ctx, cancel := o.withTimeout(ctx)
	defer cancel()
	if err := d.PowerOff(ctx); err != nil {
		return Proof{}, err
	}
	return Proof{Detail: fmt.Sprintf("the BMC at %s reports that %s is powered off", d.Address, v.Name)}, nil
}

// CheckDevice tests a device without fencing the node.
func (o AgentOptions) CheckDevice(ctx context.Context, node string, d *bmc.Device) (api.FenceTest, bmc.Report) {
	out := api.FenceTest{Node: node, Agent: "Redfish"}
	if d.Type == api.FenceIPMI {
		out.Agent = d.Agent(node).Agent
	}
	r, err := o.inspect(ctx, d, &out)
	if err != nil {
		out.Failure = err.Error()
	} else {
		out.Power = r.Power
	}
	return out, r
}

func (o AgentOptions) inspect(ctx context.Context, d *bmc.Device, out *api.FenceTest) (bmc.Report, error) {
	for _, other := range o.Devices {
		if other.Node == out.Node || addresses(other.Parameters(), d) {
			return bmc.Report{}, fmt.Errorf("it conflicts with the entry for node %s in fence.devices of lunard.toml",
				other.Node)
		}
	}
	if d.Type == api.FenceRedfish {
		ctx, cancel := o.withTimeout(ctx)
		defer cancel()
		return d.Inspect(ctx)
	}
	if err := o.find(ctx, out.Agent); err != nil {
		return bmc.Report{}, fmt.Errorf("%w; install the packages fence-agents and ipmitool", err)
	}
	call, id, err := o.storedCall(ctx, out.Node, d, actionStatus)
	if err != nil {
		return bmc.Report{}, err
	}
	err = o.queryPower(ctx, call, out)
	return bmc.Report{Power: out.Power, UUID: id, Right: bmc.RightGranted}, err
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
