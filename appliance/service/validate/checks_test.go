package validate

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/datapath/device"
	"lunar/netft"
	"lunar/netft/network"
)

// findingsAfter applies change to a healthy cluster of n1 and n2, and returns what the checks find.
func findingsAfter(change func(*clusterChecker)) []api.Check {
	ck := clusterChecker{
		self: "n1", family: members.FamilyIPv6, volumes: map[string]string{"id": "Volume1"}, missing: map[string]error{},
		members: []records.Member{{Name: "n1", Number: 1}, {Name: "n2", Number: 2}}, facts: map[string]nodeFacts{},
		clocks: map[string]clockOffset{"n2": {ahead: time.Millisecond, uncertainty: time.Millisecond}}, view: network.Group(twoNets(), nil),
	}
	for _, n := range []string{"n1", "n2"} {
		ck.facts[n] = nodeFacts{
			Node: n, Version: "1", IPv6: true, Method: netft.MethodKernel,
			Volumes: map[string]volumeFacts{"id": {State: api.Direct, WWID: "w", Method: "reservations"}},
		}
	}
	first := ck.facts["n1"]
	first.Probes = []probeResult{{Peer: "n2", Network: "Client", Large: true}, {Peer: "n2", Network: "Cluster", Large: true}}
	ck.facts["n1"] = first
	change(&ck)
	return ck.checks()
}

func TestValidation(t *testing.T) {
	alter := func(ck *clusterChecker, change func(*nodeFacts)) {
		f := ck.facts["n2"]
		change(&f)
		ck.facts["n2"] = f
	}
	volume := func(ck *clusterChecker, v volumeFacts) {
		alter(ck, func(f *nodeFacts) { f.Volumes = map[string]volumeFacts{"id": v} })
	}
	for _, c := range findingsAfter(func(*clusterChecker) {}) {
		if c.Outcome != api.Pass || c.Name == "" || c.Found == "" {
			t.Errorf("a good cluster: %+v", c)
		}
	}
	for name, tt := range map[string]struct {
		change func(*clusterChecker)
		want   api.Outcome
		check  string
		says   string
	}{
		"version": {func(ck *clusterChecker) { alter(ck, func(f *nodeFacts) { f.Version = "2" }) }, api.Warning, "versions", "1 on n1; 2 on n2"},
		"late": {func(ck *clusterChecker) {
			ck.clocks["n2"] = clockOffset{-5 * time.Second, 0}
		}, api.Warning, "clocks", "5s behind that of n1"},
		"very late": {func(ck *clusterChecker) {
			ck.clocks["n2"] = clockOffset{2 * time.Minute, 0}
		}, api.Failure, "clocks", "2m0s ahead of that of n1"},
		"no answer": {func(ck *clusterChecker) {
			delete(ck.facts, "n2")
			ck.missing["n2"] = os.ErrDeadlineExceeded
		}, api.Failure, "nodes", "node n2 does not answer"},
		"one network": {func(ck *clusterChecker) {
			nodes := twoNets()
			nodes[1].Interfaces[0].Carrier = false
			ck.view = network.Group(nodes, nil)
		}, api.Warning, "networks:single-point-of-failure", "Cluster is the only network between n1 and n2"},
		"no network": {func(ck *clusterChecker) {
			nodes := twoNets()
			nodes[1].Interfaces[0].Carrier, nodes[1].Interfaces[1].Up = false, false
			ck.view = network.Group(nodes, nil)
		}, api.Failure, "networks:single-point-of-failure", "no working network in common"},
		"firewall": {func(ck *clusterChecker) {
			alter(ck, func(f *nodeFacts) { f.Silent = []silentPath{{"n1", "Cluster", "IPv6"}} })
		}, api.Failure,
			"networks:heartbeats", "n2 receives no heartbeats from n1 on Cluster"},
		"fallback": {func(ck *clusterChecker) {
			alter(ck, func(f *nodeFacts) { f.Method, f.Fallback = "socket", "no BTF" })
		}, api.Warning, "networks:heartbeats", "no BTF"},
		"mtu": {func(ck *clusterChecker) {
			alter(ck, func(f *nodeFacts) { f.Probes = []probeResult{{Peer: "n1", Network: "Cluster", Size: 9000}} })
		}, api.Failure, "networks:mtu", "9000 bytes"},
		"duplicate": {func(ck *clusterChecker) {
			nodes := twoNets()
			nodes[1].Interfaces[1].Addresses = nodes[0].Interfaces[1].Addresses
			ck.view = network.Group(nodes, nil)
		}, api.Failure, "networks:duplicate-addresses", "10.0.2.1"},
		"clients": {func(ck *clusterChecker) { alter(ck, func(f *nodeFacts) { f.Sessions = []string{"10.0.2.2"} }) }, api.Warning,
			"networks:open-to-clients", "network Cluster has role cluster"},
		"not dedicated": {func(ck *clusterChecker) {
			for i := range ck.view.Networks {
				ck.view.Networks[i].Role = network.RoleClusterAndClient
			}
		}, api.Warning, "networks:dedicated", "no network is dedicated to the cluster"},
		"no IPv6": {func(ck *clusterChecker) {
			alter(ck, func(f *nodeFacts) { f.IPv6 = false })
		}, api.Failure, "networks:ipv6", "IPv6 is off on n2"},
		"no path": {func(ck *clusterChecker) {
			volume(ck, volumeFacts{State: api.StateAbsent, Reason: "no device"})
		}, api.Failure, "disk-paths", "no device"},
		"other LUN": {func(ck *clusterChecker) {
			volume(ck, volumeFacts{State: api.Direct, WWID: "x", Method: "reservations"})
		}, api.Failure, "disk-paths", "w on n1, x on n2"},
		"lease": {func(ck *clusterChecker) {
			ck.facts["n1"].Volumes["id"] = volumeFacts{State: api.Direct, WWID: "w", Method: "lease"}
			volume(ck, ck.facts["n1"].Volumes["id"])
		}, api.Warning, "reservations", "fenced by lease"},
		"claimed by multipath": {func(ck *clusterChecker) {
			volume(ck, volumeFacts{State: api.Direct, WWID: "w", Method: "reservations", Device: "/dev/sda", Map: "/dev/dm-0"})
		}, api.Failure, "multipath", "n2 uses /dev/sda for"},
		"nowayout": {func(ck *clusterChecker) {
			alter(ck, func(f *nodeFacts) { f.Watchdog = "/dev/watchdog0" })
		}, api.Warning, "watchdogs", "/dev/watchdog0 of n2"},
		"an older kernel": {func(ck *clusterChecker) {
			alter(ck, func(f *nodeFacts) { f.Fallback, f.NoTCX = "the kernel is too old", true })
		}, api.Pass, "networks:heartbeats", "older than Linux 6.6"},
		"a long stand": {func(ck *clusterChecker) {
			ck.facts["n1"].Volumes["id"] = volumeFacts{State: api.Direct, WWID: "w", Method: "lease",
				MaxStall: 5 * time.Minute, Late: "5m0s (iSCSI)"}
			volume(ck, ck.facts["n1"].Volumes["id"])
		}, api.Warning, "reservations",
			"stall for 5m0s after the loss of a node: the kernel may delay a write 5m0s (iSCSI)"},
		"a short stand": {func(ck *clusterChecker) {
			ck.facts["n1"].Volumes["id"] = volumeFacts{State: api.Direct, WWID: "w", Method: "lease", MaxStall: 33 * time.Second}
			volume(ck, ck.facts["n1"].Volumes["id"])
		}, api.Warning, "reservations", "stall for 33s"},
		"a newer XFS": {func(ck *clusterChecker) {
			ck.facts["n1"].Volumes["id"] = volumeFacts{XFSFeatures: 0xeb}
			alter(ck, func(f *nodeFacts) { f.Kernel = "6.1.0" })
		}, api.Failure, "xfs-features", "n2 runs Linux 6.1.0 and cannot take Volume1 over, whose XFS has exchange (Linux 6.10), parent"},
		"an unknown XFS": {func(ck *clusterChecker) {
			ck.facts["n1"].Volumes["id"] = volumeFacts{XFSFeatures: 1 << 30}
			alter(ck, func(f *nodeFacts) { f.Kernel = "6.1.0" })
		}, api.Warning, "xfs-features", "kernel of n2"},
		"one waits too little": {func(ck *clusterChecker) {
			ck.facts["n1"].Volumes["id"] = volumeFacts{State: api.Direct, WWID: "w", Method: "lease", MaxStall: time.Minute}
			volume(ck, volumeFacts{State: api.Direct, WWID: "w", Method: "lease", MaxStall: device.Endless})
		}, api.Failure, "reservations", "n1 waits 1m0s for a failed node's writes to"},
		"two means": {func(ck *clusterChecker) {
			volume(ck, volumeFacts{State: api.Direct, WWID: "w", Method: "lease"})
		}, api.Failure, "reservations", "lease, reservations"},
	} {
		checks := findingsAfter(tt.change)
		if !slices.ContainsFunc(checks, func(c api.Check) bool {
			return c.Outcome == tt.want && c.Name == tt.check && strings.Contains(c.Found, tt.says)
		}) {
			t.Errorf("%s: no %s of %s with %q in %+v", name, tt.want, tt.check, tt.says, checks)
		}
	}
}

func TestStateDiskIsMeasured(t *testing.T) {
	for want, disk := range map[api.Outcome]*stateDiskFacts{
		api.Pass:    measureStateDisk(t.TempDir(), time.Hour),
		api.Warning: measureStateDisk(t.TempDir(), time.Nanosecond),
		api.Failure: measureStateDisk(t.TempDir()+"/none", time.Hour),
	} {
		ck := clusterChecker{members: make([]records.Member, 2), facts: map[string]nodeFacts{"new": {StateDisk: disk}, "old": {}}}
		if ck.stateDisks(); len(ck.results) != 1 || ck.results[0].Outcome != want {
			t.Errorf("%+v, want %s", ck.results, want)
		}
	}
}
