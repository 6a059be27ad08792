// Package sanconnect connects the nodes to their storage arrays, through each node's machine agent, and reports the
// portals that fail. The settings are stored on each machine, since they are needed before a node joins a cluster.
package sanconnect

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/machine/agent"
	"lunar/appliance/machine/san"
	"lunar/appliance/node/events"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/machines"
	"lunar/datapath/device"
)

// Service connects nodes to their arrays.
type Service struct {
	Node     string // this node's name
	Witness  bool   // this node needs no array
	Events   *events.Recorder
	Machines *machines.Relay
	Peers    *peers.Client
	Volumes  *volumes.Table

	problems atomic.Pointer[[]api.Problem]
}

// SAN serves GET /v1/nodes/{node}/san.
func (svc *Service) SAN(ctx context.Context, node string) (api.SAN, error) {
	out, err := san.Status.Call(ctx, svc.Machines.To(node), struct{}{})
	out.Node = node
	for _, v := range svc.Volumes.All() {
		record := v.Record()
		for i, p := range out.Paths {
			if device.SameLUN(record.WWID, p.WWID) && !record.OfflineOn(node) {
				out.Paths[i].Volume = record.Name
			}
		}
	}
	return out, err
}

// ConnectSAN serves PUT /v1/nodes/{node}/san/connections/{name}.
func (svc *Service) ConnectSAN(
	ctx context.Context, node, name string, all bool, r api.ConnectSAN,
) (api.SANChange, error) {
	c, err := san.Connection{Name: name, ConnectSAN: r}.Normalized()
	if err != nil {
		return api.SANChange{}, err
	}
	before, err := svc.statesBeforeChange(ctx, node, all)
	if err == nil {
		err = checkDistinctNames(c.Protocol, before)
	}
	if err != nil {
		return api.SANChange{}, err
	}
	done := fmt.Sprintf("has the SAN connection %s to %s", name, strings.Join(c.Portals, ", "))
	nodes, err := svc.change(ctx, san.Connect, c, before, done)
	if err != nil {
		return api.SANChange{}, err
	}
	return svc.states(ctx, nodes)
}

// checkDistinctNames refuses cloned machines, which the array would take for one host.
func checkDistinctNames(protocol string, states []api.SAN) error {
	nodes := map[string]string{} // by name
	for _, s := range states {
		name, file := s.Initiator, "/etc/iscsi/initiatorname.iscsi"
		if protocol == api.SANNVMeTCP {
			name, file = s.HostNQN, "/etc/nvme/hostnqn"
		}
		if name != "" && nodes[name] != "" {
			return api.Errorf(api.Invalid, "the nodes %s and %s have the same name %s", nodes[name], s.Node, name).
				WithHint("give each node its own name in %s, and reboot it", file)
		}
		nodes[name] = s.Node
	}
	return nil
}

// DisconnectSAN serves DELETE /v1/nodes/{node}/san/connections/{name}.
func (svc *Service) DisconnectSAN(ctx context.Context, node, name string, all bool) error {
	before, err := svc.statesBeforeChange(ctx, node, all)
	if err != nil {
		return err
	}
	before = slices.DeleteFunc(before, func(s api.SAN) bool {
		return s.Fault == "" && !slices.ContainsFunc(s.Connections, func(c api.SANConnection) bool {
			return c.Name == name
		})
	})
	if len(before) == 0 {
		return api.Errorf(api.NotFound, "there is no SAN connection %.40q", name)
	}
	_, err = svc.change(ctx, san.Disconnect, san.Connection{Name: name}, before,
		"no longer has the SAN connection "+name)
	return err
}

// RescanSAN serves POST /v1/nodes/{node}/san/rescan.
func (svc *Service) RescanSAN(ctx context.Context, node string, all bool) (api.SANChange, error) {
	nodes := []string{node}
	if all {
		nodes = svc.selfAnd(svc.Peers.Present())
	}
	err := onEach(nodes, "", func(i int) error {
		_, err := san.Rescan.Call(ctx, svc.Machines.To(nodes[i]), struct{}{})
		return err
	})
	if err != nil {
		return api.SANChange{}, err
	}
	return svc.states(ctx, nodes)
}

func (svc *Service) selfAnd(others []records.Member) (nodes []string) {
	if !svc.Witness {
		nodes = append(nodes, svc.Node)
	}
	for _, m := range others {
		nodes = append(nodes, m.Name)
	}
	slices.Sort(nodes)
	return nodes
}

func (svc *Service) statesBeforeChange(ctx context.Context, node string, all bool) ([]api.SAN, error) {
	nodes := []string{node}
	if all {
		if absent := svc.Peers.Absent(); len(absent) > 0 {
			return nil, api.Errorf(api.Unavailable, "node %s is down, and would miss the change", absent[0].Name).
				WithHint("start it, or change one node at a time")
		}
		nodes = svc.selfAnd(svc.Peers.All())
	}
	states, err := svc.states(ctx, nodes)
	return states.Nodes, err
}

func (svc *Service) states(ctx context.Context, nodes []string) (api.SANChange, error) {
	out := api.SANChange{Nodes: make([]api.SAN, len(nodes))}
	return out, onEach(nodes, "", func(i int) (err error) {
		out.Nodes[i], err = svc.SAN(ctx, nodes[i])
		return err
	})
}

// change checks a change on all nodes before it makes the change on any node.
func (svc *Service) change(
	ctx context.Context, op agent.Operation[san.Change, struct{}], c san.Connection, states []api.SAN, done string,
) (nodes []string, _ error) {
	for _, s := range states {
		nodes = append(nodes, s.Node)
	}
	call := func(ctx context.Context, i int, checkOnly bool) error {
		r := san.Change{Connection: c, Volumes: map[string]string{}, CheckOnly: checkOnly}
		for _, p := range states[i].Paths {
			if p.Volume != "" {
				r.Volumes[p.WWID] = p.Volume
			}
		}
		_, err := op.Call(ctx, svc.Machines.To(nodes[i]), r)
		return err
	}
	if err := onEach(nodes, "nothing was changed", func(i int) error { return call(ctx, i, true) }); err != nil {
		return nil, err
	}
	ctx = context.WithoutCancel(ctx)
	return nodes, onEach(nodes, "the change was applied on all nodes not listed; it is safe to repeat it",
		func(i int) error {
			err := call(ctx, i, false)
			if err == nil {
				svc.Events.Record(ctx, records.Event{Kind: "node.san", Text: "node " + nodes[i] + " " + done})
			}
			return err
		})
}

// onEach runs work for all nodes at once. Its error names each cause once, with the nodes that have it.
func onEach(nodes []string, defaultHint string, work func(i int) error) error {
	errs := make([]error, len(nodes))
	var all sync.WaitGroup
	for i := range nodes {
		all.Go(func() { errs[i] = work(i) })
	}
	all.Wait()
	var out api.Error
	var causes []string
	failed := map[string][]string{} // nodes, by cause
	for i, err := range errs {
		if err == nil {
			continue
		}
		e := api.Errorf(api.Failed, "%v", err)
		errors.As(err, &e)
		out.Code = cmp.Or(out.Code, e.Code)
		out.Reason = cmp.Or(out.Reason, e.Reason)
		out.Hint = cmp.Or(out.Hint, e.Hint, defaultHint)
		if failed[e.Message] == nil {
			causes = append(causes, e.Message)
		}
		failed[e.Message] = append(failed[e.Message], nodes[i])
	}
	if len(causes) == 0 {
		return nil
	}
	for i, cause := range causes {
		causes[i] = "on " + strings.Join(failed[cause], ", ") + ": " + cause
	}
	out.Message = strings.Join(causes, "; ")
	return &out
}
