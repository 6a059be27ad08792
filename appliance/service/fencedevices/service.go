package fencedevices

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/events"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/fence/bmc"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/machines"
)

// Service manages the nodes' BMCs.
type Service struct {
	Node     string // this node's name
	Witness  bool   // this node fences nobody
	Store    *Store
	Agents   fence.AgentOptions
	Events   *events.Recorder
	Machines *machines.Relay
	Peers    *peers.Client
	Volumes  func(context.Context) []api.VolumeDetail

	problems    atomic.Pointer[[]api.Problem] // of the other nodes' devices
	ownProblems atomic.Pointer[[]api.Problem]
}

// FenceDevices serves GET /v1/fence-devices.
func (svc *Service) FenceDevices(ctx context.Context) ([]api.FenceDevice, error) {
	out := []api.FenceDevice{}
	if svc.Store.DB.InCluster() == "" {
		return out, nil
	}
	all, err := svc.Store.DB.Members(ctx)
	if err != nil {
		return nil, operation.APIError(err)
	}
	devices, err := svc.Store.DB.FenceDeviceStore().List(ctx)
	for _, m := range slices.DeleteFunc(all, func(m records.Member) bool { return m.Witness() }) {
		var d records.FenceDevice
		if i := slices.IndexFunc(devices, func(d records.FenceDevice) bool {
			return ofMember(d, []records.Member{m})
		}); i >= 0 {
			d = devices[i]
		}
		out = append(out, api.FenceDevice{
			Node: m.Name, Type: d.Type, Address: d.Address, User: d.User, Cipher: d.Cipher,
			Insecure: d.Insecure && d.Fingerprint == "", Fingerprint: d.Fingerprint,
			Verified: d.Verified && !d.Disabled && !d.Unproven, ConfiguredAgent: svc.Agents.Covers(m.Name),
		})
	}
	return out, operation.APIError(err)
}

// SetFenceDevice serves PUT /v1/nodes/{node}/fence-device.
func (svc *Service) SetFenceDevice(
	ctx context.Context, node string, r api.SetFenceDevice,
) (api.FenceDeviceTest, error) {
	d, err := svc.newRecord(ctx, node, r)
	if err != nil {
		return api.FenceDeviceTest{}, operation.APIError(err)
	}
	last, err := svc.Store.DB.LastIncarnation(ctx, node) // before the test: a later incarnation may run elsewhere
	if err != nil {
		return api.FenceDeviceTest{}, operation.APIError(err)
	}
	d.Incarnation = uint32(last)
	t, err := svc.testNew(ctx, &d)
	if err == nil && !r.Force {
		err = t.checkVerified()
	}
	if err != nil {
		return api.FenceDeviceTest{}, err
	}
	err = svc.Store.DB.FenceDeviceStore().Set(ctx, d, func(other records.FenceDevice) (bool, error) {
		if !sameBMC(d, other) {
			return false, nil
		}
		all, err := svc.Store.DB.Members(ctx)
		// A verified device proves the other device wrong, as after two BMCs have exchanged their addresses.
		if err == nil && ofMember(other, all) && !d.Verified {
			err = api.Errorf(api.Exists, "the BMC is already the fence device of node %s", other.Node)
		}
		return true, err
	})
	if err != nil {
		return api.FenceDeviceTest{}, operation.APIError(err)
	}
	return t.FenceDeviceTest, svc.changed(ctx,
		fmt.Sprintf("node %s has the fence device %s (%s)", node, d.Address, d.Type))
}

// testNew tests a device that is not stored yet, and completes its record.
//
// Until 0.10: while a member runs 0.8, the device must work as that member uses it: at IPMI's level Administrator,
// without a pin, and without RSA key exchange. The member may be down, so its own test is not enough.
func (svc *Service) testNew(ctx context.Context, d *records.FenceDevice) (testResult, error) {
	outdated := svc.Peers.Require(ctx, api.FeatureBMCAccess)
	d.Operator = outdated == nil && d.Type == api.FenceIPMI
	pins := outdated == nil && d.Type == api.FenceRedfish && !d.Insecure
	if pins {
		d.Insecure = true // the certificate is trusted on first use
	}
	t, err := svc.test(ctx, *d, svc.testers(d.Node))
	if err != nil {
		return t, err
	}
	if t.rsaOnly && outdated != nil {
		return t, outdated
	}
	if pins { // a certificate from an authority gets no pin, so that it can be renewed
		d.Fingerprint = t.untrusted
		d.Insecure = t.untrusted != ""
		t.Fingerprint = t.untrusted
	}
	d.UUID = string(t.uuid)
	d.NodeUUID = string(t.nodeUUID)
	d.Verified = t.mismatch == ""
	d.Unproven = t.unproven
	return t, nil
}

func (svc *Service) newRecord(ctx context.Context, node string, r api.SetFenceDevice) (d records.FenceDevice, _ error) {
	parsed, err := bmc.Parse(r)
	if err != nil {
		return d, err
	}
	db := svc.Store.DB
	if db.InCluster() == "" {
		return d, api.Errorf(api.Invalid, "a node outside a cluster needs no fence device").
			WithHint("create or join a cluster first")
	}
	member, err := db.Member(ctx, node)
	if err != nil {
		return d, err
	}
	if member.Witness() {
		return d, api.Errorf(api.Invalid, "node %s is a witness, which needs no fence device", node)
	}
	d = records.FenceDevice{
		Node: node, Number: member.Number, Type: r.Type, Address: parsed.Address.String(), User: r.User,
		Cipher: r.Cipher, Insecure: r.Insecure,
	}
	d.Sealed = db.Seal(members.Secret(r.Password), sealingUse(d))
	return d, nil
}

func (svc *Service) changed(ctx context.Context, text string) error {
	svc.Events.Record(ctx, records.Event{Kind: "node.fence-device", Text: text})
	return operation.APIError(svc.Store.Refresh(ctx))
}

func (svc *Service) find(ctx context.Context, node string) (*records.FenceDevice, error) {
	d, err := svc.Store.record(ctx, node)
	if d == nil && err == nil {
		return nil, api.Errorf(api.NotFound, "node %.64q has no fence device", node)
	}
	return d, operation.APIError(err)
}

// TestFenceDevice serves POST /v1/nodes/{node}/fence-device/test.
func (svc *Service) TestFenceDevice(ctx context.Context, node string) (api.FenceDeviceTest, error) {
	d, err := svc.find(ctx, node)
	if err != nil {
		return api.FenceDeviceTest{}, err
	}
	last, err := svc.Store.DB.LastIncarnation(ctx, node)
	if err != nil {
		return api.FenceDeviceTest{}, operation.APIError(err)
	}
	if err := bindingOf(*d).Check(node, uint32(last)); err != nil {
		return api.FenceDeviceTest{}, err
	}
	t, err := svc.test(ctx, *d, svc.testers(node))
	return t.FenceDeviceTest, err
}

// RemoveFenceDevice serves DELETE /v1/nodes/{node}/fence-device.
func (svc *Service) RemoveFenceDevice(ctx context.Context, node string) error {
	d, err := svc.find(ctx, node)
	if err != nil {
		return err
	}
	if ofMember(*d, svc.Store.Membership.Current().Members()) && !svc.Agents.Covers(node) {
		for _, v := range svc.Volumes(ctx) {
			byAgent := slices.ContainsFunc(v.Nodes, func(n api.VolumeNode) bool {
				return n.FencingMethod == string(fence.Agent)
			})
			if byAgent && !v.AllowUnfenced {
				return api.Errorf(api.Busy, "volume %s is fenced by the fence devices", v.Name).
					WithHint("replace the device instead, or first allow fencing by lease for the volume")
			}
		}
	}
	if err := svc.Store.DB.FenceDeviceStore().Remove(ctx, node); err != nil {
		return operation.APIError(err)
	}
	return svc.changed(ctx, "node "+node+" no longer has a fence device")
}
