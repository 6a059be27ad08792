package members

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
)

// addressPool assigns loopback addresses to the nodes of one test.
type addressPool struct {
	mu    sync.Mutex // guards given
	given map[string]netip.Addr
}

func newAddressPool() *addressPool { return &addressPool{given: map[string]netip.Addr{}} }

// loopbackNetwork is one node's Network.
type loopbackNetwork struct {
	*addressPool
	node   string
	noIPv6 bool

	mu     sync.Mutex // guards what follows
	starts []NetworkStart
	up     bool
}

func (w *loopbackNetwork) Address(cluster string, number uint16, family AddressFamily) netip.Addr {
	w.addressPool.mu.Lock()
	defer w.addressPool.mu.Unlock()
	key := fmt.Sprint(cluster, number, family)
	if !w.given[key].IsValid() {
		w.given[key] = netip.MustParseAddr(etcdtest.NewAddress())
	}
	return w.given[key]
}

func (w *loopbackNetwork) IPv6() bool { return !w.noIPv6 }

func (w *loopbackNetwork) Family(context.Context) (AddressFamily, error) {
	if w.noIPv6 {
		return FamilyIPv4, nil
	}
	return FamilyIPv6, nil
}

func (*loopbackNetwork) CheckIPv6(NetworkPeer, []NetworkPeer, json.RawMessage) error { return nil }

func (w *loopbackNetwork) Interfaces(context.Context) (json.RawMessage, error) {
	return json.RawMessage(`["` + w.node + `"]`), nil
}

func (w *loopbackNetwork) Up(_ context.Context, s NetworkStart) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.up {
		return errors.New("it is up")
	}
	w.starts, w.up = append(w.starts, s), true
	return nil
}

func (w *loopbackNetwork) Down() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.up = false
	return nil
}

func (w *loopbackNetwork) last(t *testing.T) (NetworkStart, bool) {
	t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.starts) == 0 {
		t.Fatal("the network never came up")
	}
	return w.starts[len(w.starts)-1], w.up
}

// assignedOptions returns options for a node without cluster.address.
func assignedOptions(t *testing.T, ws *addressPool, name string) (Options, *loopbackNetwork) {
	o, w := nodeOptions(t, name), &loopbackNetwork{addressPool: ws, node: name}
	o.nodeAPIHost, o.Config.Address, o.Network = o.Config.Address, "", w
	return o, w
}

func TestClusterGivesAddresses(t *testing.T) {
	t.Parallel()
	ws := newAddressPool()
	oa, wa := assignedOptions(t, ws, "a")
	ob, wb := assignedOptions(t, ws, "b")
	a, b := openNode(t, oa), openNode(t, ob)
	must(t, a.Init(t.Context()))
	must(t, b.Join(t.Context(), oa.nodeAPIHost, newTokenOf(t, a)))
	mustWrite(t, b, "over the given addresses")
	mustSee(t, a, "over the given addresses")

	members, err := b.Registry.Members(t.Context())
	must(t, err)
	for i, number := range []uint16{1, 2} {
		want := ws.given[fmt.Sprint(a.Keyring.InCluster(), number, FamilyIPv6)]
		if members[i].Address != want.String() {
			t.Fatalf("member %+v, want address %v", members[i], want)
		}
	}
	if b.Address() != members[1].Address || b.Keyring.Family() != FamilyIPv6 {
		t.Fatalf("address %q, family %q", b.Address(), b.Keyring.Family())
	}
	began, _ := wa.last(t)
	joined, _ := wb.last(t)
	if began.Key != joined.Key || began.Key == [HeartbeatKeyBytes]byte{} {
		t.Fatalf("keys %x and %x", began.Key, joined.Key)
	}
	want := []NetworkPeer{{"a", 1, members[0].Address, json.RawMessage(`["a"]`)}}
	if got := fmt.Sprint(joined.Peers); joined.Number != 2 || got != fmt.Sprint(want) || joined.Address.String() != members[1].Address {
		t.Fatalf("b began with %+v, want peers %v", joined, want)
	}
	n, err := a.Registry.Networks(t.Context())
	must(t, err)
	if string(n.Interfaces["a"]) != `["a"]` || string(n.Interfaces["b"]) != `["b"]` {
		t.Fatalf("interfaces %v", n.Interfaces)
	}

	must(t, b.Close())
	if _, up := wb.last(t); up {
		t.Fatal("a closed node keeps its address")
	}
	b = openNode(t, ob)
	again, up := wb.last(t)
	if !up || again.Address != joined.Address || again.Peers != nil || again.Key != joined.Key {
		t.Fatalf("after a restart: %+v", again)
	}
	must(t, b.Leave(t.Context(), false))
	if _, up := wb.last(t); up || b.Address() != "" {
		t.Fatal("a node that left keeps its address")
	}
	if n, err = a.Registry.Networks(t.Context()); err != nil || n.Interfaces["b"] != nil {
		t.Fatalf("interfaces of a node that left: %v, %v", n.Interfaces, err)
	}
}

// TestJoinSideBySide lets nodes in at the same moment: each gets an address of its own, and none is
// refused.
func TestJoinSideBySide(t *testing.T) {
	t.Parallel()
	o, _ := assignedOptions(t, newAddressPool(), "a")
	a := openNode(t, o)
	must(t, a.Init(t.Context()))
	for round := range 5 {
		addresses := make([]string, 4)
		var all sync.WaitGroup
		for i := range addresses {
			name := fmt.Sprintf("b%d-%d", round, i)
			token, err := parseToken(newTokenOf(t, a))
			must(t, err)
			csr, err := pki.NewRequest(name, pki.NewKey())
			must(t, err)
			all.Go(func() {
				answer, err := a.admit(t.Context(), &joinRequest{
					Cluster: token.cluster[:], Secret: token.secret[:], Node: name, Role: config.RoleNode, Request: csr, Mirrors: true, IPv6: true,
				})
				if err != nil {
					t.Errorf("%s: %v", name, err)
					return
				}
				addresses[i] = answer.Address
			})
		}
		all.Wait()
		if slices.Sort(addresses); len(slices.Compact(addresses)) != 4 {
			t.Errorf("addresses %v", addresses)
		}
	}
}

func TestJoinWithAnotherKindOfAddress(t *testing.T) {
	t.Parallel()
	ws := newAddressPool()
	oa, _ := assignedOptions(t, ws, "a")
	a := openNode(t, oa)
	must(t, a.Init(t.Context()))
	refused := func(o Options, by *Manager, at, says string) {
		t.Helper()
		db := openNode(t, o)
		err := db.Join(t.Context(), at, newTokenOf(t, by))
		wantErr(t, err, ErrAddress)
		if !strings.Contains(err.Error(), says) || db.Keyring.InCluster() != "" {
			t.Fatalf("%v does not say %q", err, says)
		}
	}
	refused(nodeOptions(t, "hand"), a, oa.nodeAPIHost, "remove cluster.address")
	old, w := assignedOptions(t, ws, "old")
	w.noIPv6 = true
	refused(old, a, oa.nodeAPIHost, "IPv6")

	manual := newNode(t, "h")
	must(t, manual.Init(t.Context()))
	given, _ := assignedOptions(t, ws, "given")
	refused(given, manual, manual.Address(), "set cluster.address")
}

func TestIPv4ClusterAddress(t *testing.T) {
	t.Parallel()
	o, w := assignedOptions(t, newAddressPool(), "a")
	w.noIPv6 = true
	db := openNode(t, o)
	must(t, db.Init(t.Context()))
	if db.Keyring.Family() != FamilyIPv4 || db.Address() != w.given[fmt.Sprint(db.Keyring.InCluster(), 1, FamilyIPv4)].String() {
		t.Fatalf("family %q, address %q", db.Keyring.Family(), db.Address())
	}
}

func TestRestoreWithGivenAddress(t *testing.T) {
	t.Parallel()
	ws := newAddressPool()
	o, _ := assignedOptions(t, ws, "a")
	db := openNode(t, o)
	must(t, db.Init(t.Context()))
	id, file := db.Keyring.InCluster(), filepath.Join(t.TempDir(), "saved")
	_, err := db.Engine.Save(t.Context(), file)
	must(t, err)
	must(t, db.Close())
	must(t, os.RemoveAll(o.Dir))
	must(t, os.Mkdir(o.Dir, 0o700))
	_, err = Restore(t.Context(), RestoreOptions{Dir: o.Dir, Node: "a", Config: o.Config, File: file, Log: o.Log, Network: o.Network})
	must(t, err)
	db = openNode(t, o)
	if want := ws.given[fmt.Sprint(id, db.Keyring.Number(), FamilyIPv6)]; db.Keyring.InCluster() != id || db.Address() != want.String() || db.Keyring.Number() < 2 {
		t.Fatalf("cluster %s, number %d, address %s, want %v", db.Keyring.InCluster(), db.Keyring.Number(), db.Address(), want)
	}
	mustWrite(t, db, "after the restore")
}

func TestNetworkSettings(t *testing.T) {
	t.Parallel()
	db := newNode(t, "a")
	must(t, db.Init(t.Context()))
	ctx, cancel := context.WithTimeout(t.Context(), etcdtest.WaitLimit)
	defer cancel()
	var seen []string
	stop := errors.New("stop")
	followed := make(chan error, 1)
	go func() {
		followed <- db.Registry.WatchNetworks(ctx, func(n NetworkRecords) error {
			if seen = append(seen, string(n.Settings)); string(n.Settings) == `[2]` {
				return stop
			}
			return nil
		})
	}()
	must(t, db.Registry.StoreNetworks(ctx, 0, json.RawMessage(`[1]`)))
	wantErr(t, db.Registry.StoreNetworks(ctx, 0, json.RawMessage(`[3]`)), store.ErrConflict)
	n, err := db.Registry.Networks(ctx)
	must(t, err)
	must(t, db.Registry.StoreNetworks(ctx, n.Revision, json.RawMessage(`[2]`)))
	wantErr(t, <-followed, stop)
	if slices.Contains(seen, `[3]`) {
		t.Fatalf("seen %v", seen)
	}
	wantErr(t, db.Registry.PublishInterfaces(ctx, json.RawMessage(`[`)), ErrNetwork)
	wantErr(t, db.Registry.PublishInterfaces(ctx, json.RawMessage(`"`+strings.Repeat("x", maxNetworkBytes)+`"`)), ErrNetwork)
	must(t, db.Registry.PublishInterfaces(ctx, json.RawMessage(`[7]`)))
	before, err := db.Registry.Networks(ctx)
	must(t, err)
	must(t, db.Registry.PublishInterfaces(ctx, json.RawMessage(`[7]`)))
	if string(before.Interfaces["a"]) != `[7]` {
		t.Fatalf("interfaces %v", before.Interfaces)
	}
}
