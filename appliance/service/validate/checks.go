package validate

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence"
	"lunar/appliance/node/networks"
	"lunar/appliance/node/volumes"
	"lunar/datapath/device"
	"lunar/netft/network"
)

// clusterChecker holds the facts gathered from all nodes, and the results of the checks on them.
type clusterChecker struct {
	self    string
	family  members.AddressFamily
	members []records.Member
	facts   map[string]nodeFacts   // by node
	missing map[string]error       // nodes that did not answer
	clocks  map[string]clockOffset // of the other nodes
	view    network.View
	volumes map[string]string // ID → name

	mirrors map[string]*records.Mirror // by the volume's ID

	expiring      []api.Problem // of the tokens and the authorities that all nodes share
	expiryUnknown bool

	results []api.Check
}

// Thresholds for the offset between two nodes' clocks.
const (
	clockWarn = time.Second // events of several nodes are hard to put in order
	clockFail = time.Minute // new certificates may not be valid yet
)

// checks runs all checks, in the order of the output, and returns their results.
func (ck *clusterChecker) checks() []api.Check {
	for _, check := range []func(){
		ck.nodes, ck.versions, ck.clocksAgree, ck.networkRedundancy, ck.heartbeats, ck.mtu,
		ck.duplicateAddresses, ck.networkSettings, ck.openToClients, ck.dedicatedNetwork,
		ck.ipv6, ck.diskPaths, ck.multipath, ck.xfsFeatures, ck.reservations, ck.watchdogs, ck.stateDisks,
		ck.mirrorCopies, ck.expiry, ck.hypervisors,
	} {
		check()
	}
	ck.markNotApplicable()
	return ck.results
}

// add records the findings of one check. Without any, it records a pass with the text good.
func (ck *clusterChecker) add(name, good string, bad []api.Check) {
	if len(bad) == 0 {
		bad = []api.Check{{Outcome: api.Pass, Found: good}}
	}
	for _, c := range bad {
		c.Name = name
		ck.results = append(ck.results, c)
	}
}

func warning(advice, format string, args ...any) api.Check {
	return api.Check{Outcome: api.Warning, Found: fmt.Sprintf(format, args...), Advice: advice}
}

func failure(advice, format string, args ...any) api.Check {
	return api.Check{Outcome: api.Failure, Found: fmt.Sprintf(format, args...), Advice: advice}
}

func (ck *clusterChecker) nodes() {
	var bad []api.Check
	for _, name := range slices.Sorted(maps.Keys(ck.missing)) {
		bad = append(bad, failure(
			"start lunard there, or see `lunarctl cluster status`; the following checks exclude that node",
			"node %s does not answer: %v", name, ck.missing[name]))
	}
	ck.add("nodes", fmt.Sprintf("all %d nodes answer", len(ck.members)), bad)
}

func (ck *clusterChecker) versions() {
	by := map[string][]string{}
	for _, name := range slices.Sorted(maps.Keys(ck.facts)) {
		v := ck.facts[name].Version
		by[v] = append(by[v], name)
	}
	var bad []api.Check
	if len(by) > 1 {
		var parts []string
		for _, v := range slices.Sorted(maps.Keys(by)) {
			parts = append(parts, fmt.Sprintf("%s on %s", v, strings.Join(by[v], ", ")))
		}
		bad = append(bad, warning("upgrade all nodes to the same version, one at a time",
			"the versions differ: %s", strings.Join(parts, "; ")))
	}
	ck.add("versions", "all nodes run version "+ck.facts[ck.self].Version, bad)
}

func (ck *clusterChecker) clocksAgree() {
	var bad []api.Check
	worst := time.Duration(0)
	for _, name := range slices.Sorted(maps.Keys(ck.clocks)) {
		c := ck.clocks[name]
		off := c.ahead.Abs()
		worst = max(worst, off+c.uncertainty)
		word := "ahead of"
		if c.ahead < 0 {
			word = "behind"
		}
		const advice = "set up time synchronisation (chrony or systemd-timesyncd) on every node"
		switch sure := off - c.uncertainty; {
		case sure > clockFail:
			bad = append(bad, failure(advice, "the clock of %s is %v %s that of %s", name, networks.RoundDuration(off), word, ck.self))
		case sure > clockWarn:
			bad = append(bad, warning(advice, "the clock of %s is %v %s that of %s", name, networks.RoundDuration(off), word, ck.self))
		}
	}
	ck.add("clocks", fmt.Sprintf("the clocks differ by less than %v", max(networks.RoundDuration(worst), time.Millisecond)), bad)
}

func (ck *clusterChecker) eachPair(do func(a, b *records.Member)) {
	for i := range ck.members {
		for j := i + 1; j < len(ck.members); j++ {
			do(&ck.members[i], &ck.members[j])
		}
	}
}

func (ck *clusterChecker) heartbeats() {
	var bad []api.Check
	for _, name := range slices.Sorted(maps.Keys(ck.facts)) {
		f := ck.facts[name]
		for _, s := range f.Silent {
			bad = append(bad,
				failure("check firewalls (UDP 3343), switches and cables; `lunarctl trace heartbeat` shows when "+
					"heartbeats arrive",
					"%s receives no heartbeats from %s on %s over %s", name, s.Peer, s.Network, s.Family))
		}
		switch {
		case f.Method == "" && len(ck.members) > 1:
			bad = append(bad, warning("see the node's journal for the cause",
				"%s sends no heartbeats: its failure can be detected only by a timeout in the database", name))
		case f.NoTCX:
			bad = append(bad, api.Check{Outcome: api.Pass,
				Found: "heartbeats of " + name + " are timestamped by its sockets: its kernel is older than Linux 6.6"})
		case f.Fallback != "":
			bad = append(bad, warning("failure detection may be slower under load",
				"heartbeats of %s are timestamped by its sockets, not by its kernel: %s", name, f.Fallback))
		}
	}
	ck.add("networks:heartbeats", "heartbeats pass on every network, with kernel timestamps", bad)
}

func (ck *clusterChecker) duplicateAddresses() {
	var bad []api.Check
	for _, w := range ck.view.Warnings {
		if w.Problem == network.ProblemDuplicate {
			bad = append(bad, api.Check{Outcome: api.Failure, Found: w.Message})
		}
	}
	for _, w := range ck.view.Networks {
		if !w.Role.Enabled() {
			continue
		}
		for _, m := range w.Members {
			for _, d := range m.Interface.Duplicates {
				bad = append(bad, failure("change the address of one of the two machines",
					"%s of %s on %s is also assigned to another machine: the kernel does not use it",
					d.Addr(), m.Node, m.Interface.Name))
			}
		}
	}
	ck.add("networks:duplicate-addresses", "there are no duplicate addresses", bad)
}

// networkSettings reports the warnings of the network view that no other check covers.
func (ck *clusterChecker) networkSettings() {
	var bad []api.Check
	for _, w := range ck.view.Warnings {
		switch w.Problem {
		case network.ProblemMTU, network.ProblemDuplicate:
		case network.ProblemNoNetwork:
			bad = append(bad, api.Check{Outcome: api.Failure, Found: w.Message})
		default:
			bad = append(bad, api.Check{Outcome: api.Warning, Found: w.Message})
		}
	}
	ck.add("networks:settings", "subnets, roles and metrics are consistent", bad)
}

// openToClients finds cluster-only networks that clients use or can reach.
func (ck *clusterChecker) openToClients() {
	var bad []api.Check
	for _, w := range ck.view.Networks {
		if w.Role != network.RoleCluster {
			continue
		}
		if w.Gateway {
			bad = append(bad, warning(
				"remove the default route from the network, or give it the role cluster-and-client",
				"network %s has role cluster, but carries a default route: outside machines can reach it", w.Name))
		}
		for _, name := range slices.Sorted(maps.Keys(ck.facts)) {
			if i := slices.IndexFunc(ck.facts[name].Sessions, func(a string) bool { return inSubnets(a, w.Subnets) }); i >= 0 {
				bad = append(bad, warning(
					"connect initiators over another network, or give this network the role cluster-and-client",
					"network %s has role cluster, and initiators are logged in over it, to %s of %s",
					w.Name, ck.facts[name].Sessions[i], name))
			}
		}
	}
	ck.add("networks:open-to-clients", "no client is on a cluster-only network", bad)
}

func inSubnets(address string, subnets []netip.Prefix) bool {
	a, err := netip.ParseAddr(address)
	return err == nil && slices.ContainsFunc(subnets, func(p netip.Prefix) bool { return p.Contains(a.Unmap().WithZone("")) })
}

func (ck *clusterChecker) dedicatedNetwork() {
	var bad []api.Check
	own := slices.ContainsFunc(ck.view.Networks, func(w network.Network) bool { return w.Role == network.RoleCluster })
	if !own && len(ck.members) > 1 {
		bad = append(bad, warning(
			"give the nodes a dedicated network, and run `lunarctl network set NAME --role cluster`",
			"no network is dedicated to the cluster: redirected I/O competes with client traffic"))
	}
	ck.add("networks:dedicated", "the cluster has a dedicated network", bad)
}

// diskPaths checks that all storage nodes reach the same LUN for each volume.
func (ck *clusterChecker) diskPaths() {
	var bad []api.Check
	ck.eachSharedVolume(func(id, name string) {
		wwids := map[string]string{}
		for _, node := range ck.storageNodes() {
			v, ok := ck.facts[node].Volumes[id]
			switch {
			case v.Unfenced:
				bad = append(bad, failure(volumes.UnfencedAdvice(name),
					"%s reaches the LUN of %s, but cannot be fenced from it", node, name))
			case !ok || v.State == api.StateAbsent:
				bad = append(bad,
					failure("make the LUN visible on that node (zoning, initiator, multipath); verify with "+
						"`lunarctl volume show`",
						"%s does not reach the LUN of %s: %s", node, name, orUnknown(v.Reason)))
			case v.State != api.Direct:
				bad = append(bad, warning("see `lunarctl volume show` for details", "%s has %s %s: %s",
					node, name, v.State, orUnknown(v.Reason)))
			}
			bad = append(bad, v.pathFindings(node, name)...)
			if v.WWID != "" && !ck.sameLUN(wwids, v.WWID) {
				wwids[v.WWID] = node
			}
		}
		if len(wwids) > 1 {
			bad = append(bad, failure("eject the volume before anything is written: the nodes would write to different disks",
				"the nodes use different LUNs for %s: %s", name, describeWWIDs(wwids)))
		}
	})
	ck.addOfSharedVolumes("disk-paths", "every node reaches the LUN of every volume", bad)
}

// sameLUN reports whether wwid names a LUN in wwids, either as a multipath map or as one of its
// paths.
func (ck *clusterChecker) sameLUN(wwids map[string]string, wwid string) bool {
	for known := range wwids {
		if device.SameLUN(known, wwid) {
			return true
		}
	}
	return false
}

// multipath finds maps with lost paths, and settings that make I/O hang or a takeover fail.
func (ck *clusterChecker) multipath() {
	bad := ck.degradedMaps()
	ck.eachSharedVolume(func(id, name string) {
		for _, node := range ck.storageNodes() {
			v := ck.facts[node].Volumes[id]
			if len(ck.members) > 1 {
				bad = append(bad, v.outageFindings(node, name)...)
				bad = append(bad, v.queueFindings(node, name)...)
			}
			if v.Map != "" {
				bad = append(bad, failure(
					"allow the map in [storage] devices on that node: lunard switches to it automatically",
					"%s uses %s for %s, but multipath has since claimed that device for %s: the node cannot take "+
						"the volume over",
					node, v.Device, name, v.Map))
			}
		}
	})
	ck.add("multipath", "no multipath map has lost a path, and no setting blocks a takeover", bad)
}

func (ck *clusterChecker) eachVolume(do func(id, name string)) {
	ids := slices.SortedFunc(maps.Keys(ck.volumes), func(a, b string) int { return strings.Compare(ck.volumes[a], ck.volumes[b]) })
	for _, id := range ids {
		do(id, ck.volumes[id])
	}
}

// storageNodes returns the nodes that answered and are not witnesses.
func (ck *clusterChecker) storageNodes() []string {
	var out []string
	for i := range ck.members {
		m := &ck.members[i]
		if _, ok := ck.facts[m.Name]; ok && !m.Witness() {
			out = append(out, m.Name)
		}
	}
	return out
}

func orUnknown(reason string) string {
	if reason == "" {
		return "no reason was reported"
	}
	return reason
}

func describeWWIDs(wwids map[string]string) string {
	var parts []string
	for _, w := range slices.Sorted(maps.Keys(wwids)) {
		parts = append(parts, fmt.Sprintf("%s on %s", w, wwids[w]))
	}
	return strings.Join(parts, ", ")
}

func (ck *clusterChecker) reservations() {
	var bad []api.Check
	ck.eachSharedVolume(func(id, name string) {
		methods := map[string]bool{}
		for _, node := range ck.storageNodes() {
			if m := ck.facts[node].Volumes[id].Method; m != "" {
				methods[m] = true
			}
		}
		switch {
		case len(methods) > 1:
			bad = append(bad, failure("give every node the same path to the LUN, and the same [fence] configuration",
				"the nodes fence %s by different means: %s", name, strings.Join(slices.Sorted(maps.Keys(methods)), ", ")))
		case methods[string(fence.Lease)]:
			bad = append(bad,
				warning("use a LUN with reservations (an NVMe namespace: added without --allow-unfenced), or a "+
					"fence agent ([fence] agent): a lease does not protect against a paused virtual machine",
					"%s is fenced by lease, the weaker method", name))
			bad = append(bad, ck.stallFindings(id, name)...)
		case len(methods) == 0 && len(ck.storageNodes()) > 1:
			bad = append(bad, warning(volumes.UnfencedAdvice(name), "no fencing is active for %s yet", name))
		}
	})
	ck.addOfSharedVolumes("reservations", "every volume is fenced by reservations or an agent", bad)
}

// watchdogs finds watchdogs that restart the machine even after a clean stop of lunard.
func (ck *clusterChecker) watchdogs() {
	var bad []api.Check
	for _, name := range slices.Sorted(maps.Keys(ck.facts)) {
		if watchdog := ck.facts[name].Watchdog; watchdog != "" {
			bad = append(bad,
				warning("load its driver with nowayout=0, or drain the node and expect a restart when lunard is stopped or updated",
					"%s of %s cannot be stopped: the machine restarts a few seconds after lunard exits, even "+
						"after a clean stop", watchdog, name))
		}
	}
	ck.add("watchdogs", "no watchdog restarts a machine whose lunard is stopped", bad)
}

// stallFindings reports how long a volume's takeover would wait for late writes, and whether one
// node waits less time than another node's writes may take.
func (ck *clusterChecker) stallFindings(id, name string) (bad []api.Check) {
	shortest, longest := "", ""
	for _, node := range ck.storageNodes() {
		v := ck.facts[node].Volumes[id]
		if v.MaxStall == 0 {
			continue
		}
		if shortest == "" || v.MaxStall < ck.facts[shortest].Volumes[id].MaxStall {
			shortest = node
		}
		if longest == "" || v.MaxStall > ck.facts[longest].Volumes[id].MaxStall {
			longest = node
		}
	}
	if longest == "" {
		return nil
	}
	least, most := ck.facts[shortest].Volumes[id], ck.facts[longest].Volumes[id]
	if least.MaxStall < most.MaxStall {
		bad = append(bad, failure("give every node the same timeouts for the LUN, and the same [fence] in_flight",
			"%s waits %s for a failed node's writes to %s, but writes from %s may arrive for %s",
			shortest, stallText(least.MaxStall), name, longest, stallText(most.MaxStall)))
	}
	advice := "use a LUN with reservations, or a fence agent"
	if most.LateAdvice != "" {
		advice += "; or " + most.LateAdvice + " on every node"
	}
	return append(bad,
		warning(advice,
			"virtual machines on %s would stall for %s after the loss of a node: the kernel may delay a write %s",
			name, stallText(most.MaxStall), cmp.Or(most.Late, "for [fence] in_flight")))
}

func stallText(d time.Duration) string {
	if d >= device.Endless {
		return "ever"
	}
	return d.String()
}

// multiNodeChecks names the checks that have nothing to look at on a single node.
var multiNodeChecks = []string{
	"nodes", "versions", "clocks", "networks:single-point-of-failure", "networks:heartbeats", "networks:mtu",
	"networks:open-to-clients", "networks:dedicated", "reservations",
}

// markNotApplicable replaces what those checks would claim. Their outcome stays Pass: older clients
// refuse one that they do not know.
func (ck *clusterChecker) markNotApplicable() {
	for i := range ck.results {
		if c := &ck.results[i]; len(ck.members) == 1 && c.Outcome == api.Pass && slices.Contains(multiNodeChecks, c.Name) {
			c.Found = "not applicable: there is one node"
			c.NotApplicable = true
		}
	}
}
