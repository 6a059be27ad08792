package networks

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/node/events"
	"lunar/netft"
	"lunar/netft/detector"
	"lunar/netft/network"
)

func TestIncarnationRises(t *testing.T) {
	path := filepath.Join(t.TempDir(), "heartbeat")
	now := time.Now()
	first, err := nextIncarnation(path, now)
	must(t, err)
	back, err := nextIncarnation(path, now.Add(-time.Hour))
	must(t, err)
	later, err := nextIncarnation(path, now.Add(time.Hour))
	must(t, err)
	if first == 0 || back != first+1 || later <= back {
		t.Fatalf("%d, then %d, then %d", first, back, later)
	}
	must(t, os.WriteFile(path, []byte("damaged"), 0o600))
	if again, err := nextIncarnation(path, now); err != nil || again != first {
		t.Fatalf("%d, %v", again, err)
	}
}

func TestPublishedInterfacesAreBounded(t *testing.T) {
	all := []network.Interface{{Name: "bare"}}
	for range 2 * maxInterfaces {
		i := network.Interface{Name: "eth"}
		for range 2 * maxAddresses {
			i.Addresses = append(i.Addresses, netip.MustParsePrefix("192.0.2.1/24"))
		}
		all = append(all, i)
	}
	got := publishable(all)
	if len(got) != maxInterfaces || got[0].Name != "eth" || len(got[0].Addresses) != maxAddresses {
		t.Fatalf("%d interfaces, the first %+v", len(got), got[0])
	}
}

// withoutDatabase returns the service of n1, and its interfaces as others would read them.
func withoutDatabase(t *testing.T) (*Service, json.RawMessage) {
	t.Helper()
	svc := &Service{deps: Deps{Node: "n1", Log: slog.New(slog.DiscardHandler)}}
	svc.deps.Fabric = NewFabric(&config.Config{Cluster: config.Cluster{Address: "127.0.0.1"}}, svc.deps.Log)
	text, err := json.Marshal(twoNets()[0].Interfaces)
	must(t, err)
	return svc, text
}

// A slow watch with the members from before a join races with one that has those after it.
func TestStaleMembersAreNotApplied(t *testing.T) {
	svc, text := withoutDatabase(t)
	var memberList atomic.Pointer[[]records.Member]
	current := func() []records.Member { return *memberList.Load() }
	before := []records.Member{{Name: "n1", Number: 1}}
	after := append(slices.Clone(before), records.Member{Name: "n2", Number: 2})
	many := "[" + strings.Repeat(strings.Trim(string(text), "[]")+",", 200)
	slow := members.NetworkRecords{Interfaces: map[string]json.RawMessage{"n1": json.RawMessage(strings.TrimSuffix(many, ",") + "]")}}
	for range 100 {
		memberList.Store(&before)
		var other sync.WaitGroup
		begun := make(chan struct{})
		other.Go(func() { close(begun); svc.applyNetworks(current, slow) })
		<-begun
		memberList.Store(&after)
		svc.applyNetworks(current, members.NetworkRecords{})
		other.Wait()
		if got := len(svc.topology.Load().nodes); got != len(after) {
			t.Fatalf("netft knows %d nodes after the join, want %d", got, len(after))
		}
	}
}

// The watch of the members comes last, with network records that it read before a change.
func TestStaleNetworksAreNotApplied(t *testing.T) {
	svc, text := withoutDatabase(t)
	var memberList atomic.Pointer[[]records.Member]
	current := func() []records.Member { return *memberList.Load() }
	memberList.Store(&[]records.Member{{Name: "n1", Number: 1}})
	svc.applyNetworks(current, members.NetworkRecords{Read: 7, Interfaces: map[string]json.RawMessage{"n1": text}})
	svc.applyNetworks(current, members.NetworkRecords{Read: 6})
	if got := len(svc.topology.Load().nodes[0].Interfaces); got != 2 {
		t.Fatalf("netft knows %d interfaces of the node that told of 2", got)
	}
	must(t, svc.deps.Fabric.Up(t.Context(), members.NetworkStart{}))
	svc.applyNetworks(current, members.NetworkRecords{Read: 3})
	if got := len(svc.topology.Load().nodes[0].Interfaces); got != 0 {
		t.Fatalf("netft knows %d interfaces of another cluster", got)
	}
}

// This node loses its session during a leader election, and still evicts the silent node.
func TestEvictionOutlivesOwnSession(t *testing.T) {
	silent, calls := true, 0
	lostTwice := func(context.Context) error {
		if calls++; calls <= 2 {
			return fmt.Errorf("suspect: %w", elections.ErrSessionLost)
		}
		return nil
	}
	must(t, evictWhileSilent(t.Context(), func() bool { return silent }, lostTwice))
	if calls != 3 {
		t.Fatalf("asked %d times, want until it is done", calls)
	}
	calls, silent = 0, false
	must(t, evictWhileSilent(t.Context(), func() bool { return silent }, lostTwice))
	if calls != 0 {
		t.Fatal("a node that is back is evicted")
	}
	over, cancel := context.WithCancel(t.Context())
	cancel()
	silent = true
	if err := evictWhileSilent(over, func() bool { return silent }, lostTwice); !errors.Is(err, elections.ErrSessionLost) {
		t.Fatalf("in the end: %v", err)
	}
}

func TestInterfacesSettle(t *testing.T) {
	i := network.Interface{Name: "eth0", MAC: "02:00:00:00:00:01", Up: true, Carrier: true}
	i.Addresses = []netip.Prefix{netip.MustParsePrefix("192.0.2.1/24")}
	ready := i
	ready.Addresses = append(slices.Clone(i.Addresses), netip.MustParsePrefix("fe80::1/64"))
	without, down := i, i
	without.IPv6Disabled, down.Carrier = true, false
	if haveLinkLocal([]network.Interface{ready, i}) || !haveLinkLocal([]network.Interface{ready, without, down}) {
		t.Fatal("only an interface that runs with IPv6 and has no link-local address is not settled")
	}
}

// twoNets returns n1 and n2, each on a client network and on a cluster network.
func twoNets() []network.Node {
	var out []network.Node
	for i, name := range []string{"n1", "n2"} {
		host := byte(i + 1)
		address := func(net byte) []netip.Prefix {
			return []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 0, net, host}), 24)}
		}
		out = append(out, network.Node{Number: uint16(host), Name: name, Interfaces: []network.Interface{
			{Index: 2, Name: "Client", MTU: 1500, Up: true, Carrier: true, Gateway4: true, Addresses: address(1)},
			{Index: 3, Name: "Cluster", MTU: 1500, Up: true, Carrier: true, Addresses: address(2)},
		}})
	}
	return out
}

func TestNetworkSettingsAreChecked(t *testing.T) {
	view := network.Group(twoNets(), nil)
	role := func(s string) api.SetNetwork { return api.SetNetwork{Role: &s} }
	metric := func(n uint32) api.SetNetwork { return api.SetNetwork{Metric: &n} }
	_, err := changeSetting(view, "Nowhere", metric(5))
	apitest.WantRefusal(t, err, api.NotFound, `"Nowhere"`, "network list")
	_, err = changeSetting(view, "Client", role("public"))
	apitest.WantRefusal(t, err, api.Invalid, `"public"`, "cluster-and-client")
	_, err = changeSetting(view, "Client", role("auto"))
	apitest.WantRefusal(t, err, api.Invalid)
	_, err = changeSetting(view, "Client", metric(network.MaxMetric+1))
	apitest.WantRefusal(t, err, api.Invalid, "268435455")
	view.Settings, err = changeSetting(view, "Cluster", metric(100))
	must(t, err)
	_, err = changeSetting(view, "Client", metric(100))
	apitest.WantRefusal(t, err, api.Exists, "network Cluster already has the metric 100")
	settings, err := changeSetting(view, "Cluster", metric(0))
	must(t, err)
	i := slices.IndexFunc(settings, func(s network.Setting) bool { return s.Name == "Cluster" })
	if settings[i].Manual || settings[i].Metric != 0 {
		t.Fatalf("not automatic again: %+v", settings[i])
	}
}

func TestStateOfNetworks(t *testing.T) {
	nodes := twoNets()
	path := func(peer string, s detector.State) netft.PathStats {
		return netft.PathStats{Peer: peer, Network: "Cluster", State: s}
	}
	down := twoNets()
	down[0].Interfaces[1].Carrier = false
	for name, tt := range map[string]struct {
		nodes []network.Node
		self  uint16
		paths []netft.PathStats
		want  api.NetworkState
	}{
		"no heartbeats":          {nodes, 1, nil, api.NetworkUp},
		"no carrier":             {down, 1, nil, api.NetworkDown},
		"all":                    {nodes, 1, []netft.PathStats{path("n2", detector.Up), path("n3", detector.Up)}, api.NetworkUp},
		"one family is enough":   {nodes, 1, []netft.PathStats{path("n2", detector.Lost), path("n2", detector.Up)}, api.NetworkUp},
		"some":                   {nodes, 1, []netft.PathStats{path("n2", detector.Up), path("n3", detector.Lost)}, api.NetworkPartitioned},
		"none":                   {nodes, 1, []netft.PathStats{path("n2", detector.Lost)}, api.NetworkDown},
		"this node is not there": {nodes, 9, nil, api.NetworkUnavailable},
	} {
		w, ok := network.Group(tt.nodes, nil).Find("Cluster")
		if !ok {
			t.Fatalf("networks %+v", network.Group(tt.nodes, nil).Networks)
		}
		if got := networkState(&w, tt.self, tt.paths); got != tt.want {
			t.Errorf("%s: %s, want %s", name, got, tt.want)
		}
	}
}

func TestPortalsForClients(t *testing.T) {
	networks := network.Group(twoNets(), nil).Networks
	if got := toStrings(clientAddresses(networks, 2)); !slices.Equal(got, []string{"10.0.1.2"}) {
		t.Fatalf("with a network for clients: %v", got)
	}
	for i := range networks {
		networks[i].Role = network.RoleCluster
	}
	if got := toStrings(clientAddresses(networks, 2)); !slices.Equal(got, []string{"10.0.1.2", "10.0.2.2"}) {
		t.Fatalf("without one: %v", got)
	}
	networks[0].Role = network.RoleNone
	if got := clientAddresses(networks, 2); len(got) != 1 {
		t.Fatalf("a network of role none: %v", got)
	}
}

func TestVerdictTextHasEvidence(t *testing.T) {
	v := netft.Verdict{Peer: "n2", Method: netft.MethodKernel, Networks: map[uint16]string{7: "Cluster", 8: "LM"}}
	v.Kind, v.Silence, v.Threshold = detector.NodeLost, 10100*time.Millisecond, 10*time.Second
	v.Evidence = []detector.Evidence{
		{
			Stamp: detector.Stamp{Path: detector.Path{Network: 7, Family: 6}, Seen: 5, Heard: 5, Gaps: 3},
			State: detector.Lost, Silence: 10100 * time.Millisecond,
		},
		{Stamp: detector.Stamp{Path: detector.Path{Network: 8, Family: 4}}, State: detector.Lost, Down: "no carrier"},
	}
	const want = "node n2: node lost: unresponsive for 10.1s, the limit is 10s; timestamped by the kernel; " +
		"paths: Cluster IPv6 lost, silent for 10.1s, 3 missing, LM IPv4 lost (no carrier)"
	if got := verdictText(&v); got != want {
		t.Fatalf("got  %s\nwant %s", got, want)
	}
}

func TestFlappingDoesNotFillTheLog(t *testing.T) {
	h := verdictHandler{}
	v := netft.Verdict{Time: time.Now()}
	recorded := 0
	for range 10 * events.RateEvents {
		v.Kind = detector.NetworkDown
		if h.shouldRecord(&v) {
			recorded++
		}
	}
	v.Kind = detector.NodeLost
	if recorded != events.RateEvents || !h.shouldRecord(&v) {
		t.Fatalf("%d noted", recorded)
	}
	v.Kind, v.Time = detector.NetworkDown, v.Time.Add(2*events.RateWindow)
	if !h.shouldRecord(&v) {
		t.Fatal("the next minute begins again")
	}
}

func TestNetworkForLiveMigration(t *testing.T) {
	view := network.Group(twoNets(), nil)
	set := func(name string, r api.SetNetwork) {
		settings, err := changeSetting(view, name, r)
		must(t, err)
		view = network.Group(twoNets(), settings)
	}
	offered := func(want, down string) {
		t.Helper()
		var paths []netft.PathStats
		for _, name := range []string{"Client", "Cluster"} {
			var p, off netft.PathStats
			p.Peer, p.Network, p.State = "n2", name, detector.Up
			off.Peer, off.Network, off.State = "off", name, detector.Lost
			if name == down {
				p.State = detector.Lost
			}
			paths = append(paths, p, off)
		}
		for _, n := range describeNetworks(view, 1, paths) {
			if n.LiveMigration != (n.Name == want) {
				t.Errorf("%s: live migration %v, want it on %s", n.Name, n.LiveMigration, want)
			}
		}
	}
	on, auto, none := true, false, api.RoleNone
	offered("Client", "") // the second lowest metric
	offered("Cluster", "Client")
	set("Client", api.SetNetwork{LiveMigration: &on})
	set("Cluster", api.SetNetwork{LiveMigration: &on})
	offered("Cluster", "")
	offered("Client", "Cluster")
	set("Client", api.SetNetwork{LiveMigration: &on, Role: &none})
	offered("Client", "")
	set("Client", api.SetNetwork{LiveMigration: &auto})
	offered("Cluster", "")
}
