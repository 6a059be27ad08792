package fencedevices

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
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

// readCall tests a BMC from the callee.
var readCall = peers.Route[records.FenceDevice, bmcReading]{Path: "/node/v1/fence-device/read"}

const (
	readTimeout = 90 * time.Second // for one node's test of a BMC
	uuidTimeout = 10 * time.Second // for one node's system UUID
)

// testResult describes a test that has not failed.
type testResult struct {
	api.FenceDeviceTest
	uuid     bmc.UUID
	nodeUUID bmc.UUID
	mismatch string // why the BMC cannot be matched to the node
	unproven bool   // no tester has seen that the user may power off

	untrusted string // the fingerprint of the BMC's certificate, unless the authorities of all testers vouch for it
	rsaOnly   bool   // the BMC has chosen RSA key exchange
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

const unprovenRight = "it does not show whether the user has the privilege to power off"

// test has the testers read the BMC, one after the other because a BMC has few sessions.
func (svc *Service) test(ctx context.Context, d records.FenceDevice, testers []string) (testResult, error) {
	t := testResult{unproven: d.Type == api.FenceRedfish} // an IPMI login proves the privilege
	t.FenceDeviceTest = api.FenceDeviceTest{Node: d.Node, From: testers, Fingerprint: d.Fingerprint}
	var first bmcStatus
	for i, tester := range testers {
		r, err := svc.readFrom(ctx, tester, d)
		switch {
		case err != nil:
			return testResult{}, api.Errorf(api.Failed, "node %s cannot use the fence device of node %s: %v",
				tester, d.Node, err)
		case i == 0:
			first = r.bmcStatus
		case r.bmcStatus != first:
			return testResult{}, api.Errorf(api.Failed, "the nodes %s and %s get different answers from the BMC at %s",
				testers[0], tester, d.Address)
		}
		// The next testers must see the same certificate. If the device relies on an authority, each must trust that
		// authority instead, as it will have to when it fences.
		if d.Insecure {
			d.Fingerprint = cmp.Or(d.Fingerprint, r.TLS.Fingerprint)
		}
		if !r.TLS.Trusted {
			t.untrusted = d.Fingerprint
		}
		t.rsaOnly = t.rsaOnly || r.TLS.RSAKeyExchange
		t.unproven = t.unproven && r.Right != bmc.RightGranted
	}
	running := svc.systemUUIDs(ctx)
	var err error
	if t.mismatch, err = judge(d.Node, first, running); err != nil {
		return testResult{}, err
	}
	t.Power = first.Power
	t.uuid = first.UUID
	t.nodeUUID = running[d.Node]
	var doubts []string
	if !d.Verified && t.mismatch != "" {
		doubts = append(doubts, "it could not be matched to the node")
	}
	if t.unproven {
		doubts = append(doubts, unprovenRight)
	}
	t.Doubt = strings.Join(doubts, ", and ")
	t.Verified = t.Doubt == ""
	return t, checkSameMachine(d, t.nodeUUID)
}

// checkVerified refuses a device that has passed its test, but is not verified.
func (t testResult) checkVerified() error {
	var causes, hints []string
	if t.mismatch != "" {
		causes = append(causes, fmt.Sprintf("the BMC cannot be matched to node %s: %s", t.Node, t.mismatch))
		hints = append(hints, "fencing through another machine's BMC can destroy volumes; check the address")
	}
	if t.unproven {
		causes = append(causes, "the BMC answers, but "+unprovenRight)
		hints = append(hints, "use a local account with the role Administrator, or check the privilege on the BMC")
	}
	if len(causes) == 0 {
		return nil
	}
	return api.Errorf(api.Refused, "%s", strings.Join(causes, "; ")).
		WithForceHint("%s, and then use --force", strings.Join(hints, "; "))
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

func (svc *Service) readFrom(ctx context.Context, tester string, d records.FenceDevice) (bmcReading, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	return readCall.On(ctx, svc.Peers, tester, d)
}

func (svc *Service) read(ctx context.Context, record records.FenceDevice) (bmcReading, error) {
	d, err := svc.Store.open(record)
	if err != nil {
		return bmcReading{}, err
	}
	t, r := svc.Agents.CheckDevice(ctx, record.Node, d)
	if err := svc.storeRight(ctx, record, r.Right); err != nil {
		return bmcReading{}, err
	}
	if t.Failure != "" {
		text := strings.Join(strings.Fields(t.Failure+" "+t.Output), " ")
		return bmcReading{}, api.Errorf(api.Failed, "%.600s", text)
	}
	return bmcReading{bmcStatus{r.Power, r.UUID}, r.Right, r.TLS}, nil
}

// storeRight updates a stored device whose user has gained or lost the privilege to power off. The sealed password
// identifies the tested device, since it differs each time that a device is set.
func (svc *Service) storeRight(ctx context.Context, tested records.FenceDevice, right bmc.Right) error {
	unproven := right != bmc.RightGranted
	outdated := func(d records.FenceDevice) bool {
		return bytes.Equal(d.Sealed, tested.Sealed) && d.Unproven != unproven
	}
	if right == "" || !slices.ContainsFunc(svc.Store.current(), outdated) {
		return nil
	}
	_, err := svc.Store.DB.FenceDeviceStore().Update(ctx, tested.Node, func(now *records.FenceDevice) {
		if outdated(*now) {
			now.Unproven = unproven
		}
	})
	return err
}

// RegisterPeerRoutes lets other nodes test a device from this node.
func (svc *Service) RegisterPeerRoutes(mux *http.ServeMux) {
	readCall.Serve(svc.Peers, mux, svc.read)
}
