package fencedevices

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/firmware"
	"lunar/appliance/node/fence/bmc"
	"lunar/appliance/node/peers"
)

const (
	readPath    = "/node/v1/fence-device/read"
	readTimeout = 90 * time.Second // for one node's test of a BMC
	uuidTimeout = 10 * time.Second // for one node's system UUID
)

// testResult describes a test that has not failed.
type testResult struct {
	api.FenceDeviceTest
	uuid     bmc.UUID
	nodeUUID bmc.UUID
	doubt    string // why the device is not verified
}

// testers returns the running nodes that may have to fence a node. The node itself tests only if it is alone: a BMC
// that shares a network port with its machine is often unreachable from there.
func (svc *Service) testers(node string) (names []string) {
	for _, m := range svc.Peers.Present() {
		if m.Name != node {
			names = append(names, m.Name)
		}
	}
	if len(names) == 0 || svc.Node != node && !svc.Witness {
		names = append(names, svc.Node)
	}
	slices.Sort(names)
	return names
}

// test has the testers read the BMC, one after the other because a BMC has few sessions.
func (svc *Service) test(ctx context.Context, d records.FenceDevice, testers []string) (testResult, error) {
	var first bmcStatus
	for i, tester := range testers {
		r, err := svc.readFrom(ctx, tester, d)
		switch {
		case err != nil:
			return testResult{}, api.Errorf(api.Failed, "node %s cannot use the fence device of node %s: %v",
				tester, d.Node, err)
		case i == 0:
			first = r
		case r != first:
			return testResult{}, api.Errorf(api.Failed, "the nodes %s and %s get different answers from the BMC at %s",
				testers[0], tester, d.Address)
		}
	}
	running := svc.systemUUIDs(ctx)
	doubt, err := judge(d.Node, first, running)
	if err == nil {
		err = checkSameMachine(d, running[d.Node])
	}
	passed := api.FenceDeviceTest{Node: d.Node, From: testers, Power: first.Power, Verified: d.Verified || doubt == ""}
	return testResult{passed, first.UUID, running[d.Node], doubt}, err
}

// bindingOf returns a device's binding. An administrator who forced the device while the node's UUID was unknown has
// accepted no mismatch, so the node must then match the BMC.
func bindingOf(d records.FenceDevice) bmc.Binding {
	return bmc.Binding{
		UUID: bmc.UUID(cmp.Or(d.NodeUUID, d.UUID)), Incarnation: d.Incarnation, BootID: d.BootID, Disabled: d.Disabled,
	}
}

// checkSameMachine detects a node whose system disk was moved to another machine, and a wrong BMC that was forced
// while the node was down.
func checkSameMachine(d records.FenceDevice, own bmc.UUID) error {
	if d.Disabled || bindingOf(d).Contradicts(own) {
		return bmc.MovedError(d.Node)
	}
	return nil
}

func (svc *Service) systemUUIDs(ctx context.Context) map[string]bmc.UUID {
	running := map[string]bmc.UUID{svc.Node: svc.systemUUID(ctx, svc.Node)}
	for _, m := range svc.Peers.Present() {
		running[m.Name] = svc.systemUUID(ctx, m.Name)
	}
	return running
}

func (svc *Service) systemUUID(ctx context.Context, node string) bmc.UUID {
	ctx, cancel := context.WithTimeout(ctx, uuidTimeout)
	defer cancel()
	text, _ := firmware.SystemUUID.Call(ctx, svc.Machines.To(node), struct{}{}) // an unknown UUID verifies nothing
	return bmc.ParseUUID(text)
}

func (svc *Service) readFrom(ctx context.Context, tester string, d records.FenceDevice) (bmcStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	if tester == svc.Node {
		return svc.read(ctx, d)
	}
	peer, err := svc.Peers.Find(tester)
	if err != nil {
		return bmcStatus{}, err
	}
	return peers.Call[bmcStatus](ctx, svc.Peers, peer, http.MethodPost, readPath, d)
}

func (svc *Service) read(ctx context.Context, record records.FenceDevice) (bmcStatus, error) {
	d, err := svc.Store.open(record)
	if err != nil {
		return bmcStatus{}, err
	}
	t, id := svc.Agents.CheckDevice(ctx, record.Node, d)
	if t.Failure != "" {
		return bmcStatus{}, api.Errorf(api.Failed, "%.600s", strings.Join(strings.Fields(t.Failure+" "+t.Output), " "))
	}
	return bmcStatus{t.Power, id}, nil
}

// RegisterPeerRoutes lets other nodes test a device from this node.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	peers.Serve(svc.Peers, mux, "POST "+readPath, svc.read)
}
