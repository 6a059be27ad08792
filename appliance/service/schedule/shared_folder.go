package schedule

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"sync"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/peers"
	"lunar/appliance/service/backup/destination"
)

// probeCall takes a step with a probe in a destination's folder.
var probeCall = peers.Route[folderProbe, bool]{Path: "/node/v1/destination-probes"}

// probeLimit bounds one step of a probe.
const probeLimit = 15 * time.Second

// folderProbe is the request of probeCall. The answer tells whether the probe exists afterwards.
type folderProbe struct {
	To   string                `json:"to"`
	ID   string                `json:"id"`
	Step destination.ProbeStep `json:"step"`
}

func probeHere(ctx context.Context, p folderProbe) (bool, error) {
	return destination.Options{Location: p.To, Timeout: probeLimit}.Probe(ctx, p.Step, p.ID)
}

// probeFunc takes a step with a probe on a node.
type probeFunc func(context.Context, records.Member, folderProbe) (exists bool, err error)

func (svc *Service) probeOn(ctx context.Context, node records.Member, p folderProbe) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	return probeCall.OnMember(ctx, svc.deps.Peers, node, p)
}

// checkSharedFolder judges a destination that is a folder, after the trials. It fails the nodes on which the path
// leads to another folder than on the first node: their runs would not find the earlier points. It returns warnings.
func checkSharedFolder(
	ctx context.Context, to string, results []peers.Result[trialResult], probe probeFunc,
) (warnings []string) {
	folder := destination.Options{Location: to}.LocalFolder()
	if folder == "" {
		return nil
	}
	var nodes []*peers.Result[trialResult]
	var onOwnDisk []string
	for i := range results {
		if r := &results[i]; r.Err == nil && r.Value.Failure == "" {
			nodes = append(nodes, r)
		}
		if results[i].Value.OnOwnDisk {
			onOwnDisk = append(onOwnDisk, results[i].Peer.Name)
		}
	}
	shared := false
	if len(nodes) > 1 {
		var unknown []string
		shared, unknown = compareFolders(ctx, to, nodes, probe)
		warnings = append(warnings, unknown...)
	}
	if len(onOwnDisk) > 0 && !shared { // a node may export a folder of its own on purpose
		warnings = append(warnings, fmt.Sprintf("%s is on the system or state disk of node %s, so the copies can fill "+
			"that disk and are lost with the node; mount a share or another disk there",
			folder, strings.Join(onOwnDisk, ", ")))
	}
	return warnings
}

// compareFolders lets the first node create a probe, and fails each other node that does not find it. It reports
// whether all have found it, and returns a warning for each step that has failed.
func compareFolders(
	ctx context.Context, to string, nodes []*peers.Result[trialResult], probe probeFunc,
) (shared bool, warnings []string) {
	id, first, others := rand.Text(), nodes[0].Peer, nodes[1:]
	defer func() { // also after a failed call, which may have created the probe
		if _, err := probe(context.WithoutCancel(ctx), first, folderProbe{to, id, destination.RemoveProbe}); err != nil {
			warnings = append(warnings, fmt.Sprintf("an empty test file may be left in %s: %v", to, err))
		}
	}()
	if _, err := probe(ctx, first, folderProbe{to, id, destination.CreateProbe}); err != nil {
		nodes[0].Value.Failure = fmt.Sprintf("it cannot create a file there: %v", err)
		return false, nil
	}
	found, failures := make([]bool, len(others)), make([]error, len(others))
	var all sync.WaitGroup
	for i, r := range others {
		all.Go(func() { found[i], failures[i] = probe(ctx, r.Peer, folderProbe{to, id, destination.FindProbe}) })
	}
	all.Wait()
	shared = true
	for i, r := range others {
		shared = shared && found[i]
		if failures[i] != nil {
			warnings = append(warnings, fmt.Sprintf("it is not known whether nodes %s and %s share %s: %v",
				first.Name, r.Peer.Name, to, failures[i]))
		} else if !found[i] {
			r.Value.Failure = fmt.Sprintf("%s is not the same folder as on node %s, whose test file is not "+
				"visible there (mount the same share on all nodes)", to, first.Name)
		}
	}
	return shared, warnings
}
