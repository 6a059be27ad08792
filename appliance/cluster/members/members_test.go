package members

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
	"lunar/internal/eventually"
)

// nodeOptions returns options for a node that can enter a cluster. Its voters are never replaced
// merely because the machine is slow.
func nodeOptions(t *testing.T, name string) Options {
	log := slog.New(slog.DiscardHandler)
	if os.Getenv("LUNAR_TEST_LOG") != "" {
		log = slog.New(slog.NewTextHandler(os.Stderr, nil)).With("at", name)
	}
	return Options{
		Dir: t.TempDir(), Node: name, Log: log, VoterTimeout: time.Hour,
		Config: config.Cluster{Address: etcdtest.NewAddress(), Role: config.RoleNode},
	}
}

func openNode(t *testing.T, o Options) *Manager {
	t.Helper()
	db, err := Open(t.Context(), o)
	must(t, err)
	t.Cleanup(func() {
		if err := db.Close(); err != nil {
			t.Error(err)
		}
	})
	return db
}

func newNode(t *testing.T, name string) *Manager {
	t.Helper()
	return openNode(t, nodeOptions(t, name))
}

func newCluster(t *testing.T, names ...string) []*Manager {
	t.Helper()
	var nodes []*Manager
	for _, name := range names {
		nodes = append(nodes, newNode(t, name))
	}
	formCluster(t, nodes)
	return nodes
}

func formCluster(t *testing.T, nodes []*Manager) {
	t.Helper()
	must(t, nodes[0].Init(t.Context()))
	for _, n := range nodes[1:] {
		must(t, n.Join(t.Context(), "", newTokenOf(t, nodes[0])))
	}
}

// whenAvailable requires call to succeed, and retries while the database is electing a leader.
func whenAvailable(t *testing.T, call func() error) {
	t.Helper()
	var err error
	eventually.True(t, "the database", func() bool {
		err = call()
		return !errors.Is(err, store.ErrUnavailable)
	})
	must(t, err)
}

func newTokenOf(t *testing.T, db *Manager) string {
	t.Helper()
	var token string
	whenAvailable(t, func() (err error) {
		token, err = db.NewToken(t.Context(), 0)
		return err
	})
	return token
}

// waitVoters waits until exactly the named nodes vote, as db sees it.
func waitVoters(t *testing.T, db *Manager, want ...string) {
	t.Helper()
	var got []string
	for end := time.Now().Add(etcdtest.WaitLimit); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		st, err := db.Status(t.Context())
		got = got[:0]
		for i := range st.Members {
			if m := &st.Members[i]; m.RaftRole == RaftVoter && m.Alive {
				got = append(got, m.Name)
			} else if m.RaftRole != RaftClient {
				got = append(got, m.Name+":"+string(m.RaftRole))
			}
		}
		if err == nil && slices.Equal(got, want) {
			return
		}
	}
	t.Fatalf("voters %v, want %v", got, want)
}

func mustWrite(t *testing.T, db *Manager, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), etcdtest.WaitLimit)
	defer cancel()
	for {
		err := db.catalog.Append(ctx, records.Event{Text: text})
		if err == nil {
			return
		}
		if ctx.Err() != nil {
			t.Fatalf("%s: %v", text, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// mustEvict evicts a node, and retries while the other voters answer too slowly.
func mustEvict(t *testing.T, db *Manager, node string) {
	t.Helper()
	err := db.Evict(t.Context(), node)
	for end := time.Now().Add(etcdtest.WaitLimit); errors.Is(err, store.ErrInUse) && time.Now().Before(end); {
		time.Sleep(100 * time.Millisecond)
		err = db.Evict(t.Context(), node)
	}
	must(t, err)
}

func mustSee(t *testing.T, db *Manager, text string) {
	t.Helper()
	var events []records.Event
	whenAvailable(t, func() (err error) {
		events, _, err = db.catalog.Events(t.Context())
		return err
	})
	if !slices.ContainsFunc(events, func(e records.Event) bool { return e.Text == text }) {
		t.Fatalf("%s does not see %q in %v", db.node, text, events)
	}
}

func TestInitKeepsWhatWasThere(t *testing.T) {
	t.Parallel()
	o := nodeOptions(t, "a")
	o.Config.Profile = config.ProfileFast
	db := openNode(t, o)
	v, err := db.catalog.AddVolume(t.Context(), records.Volume{Name: "V", WWID: "w"})
	must(t, err)
	sealed := db.Keyring.Seal("secret", "use")
	events, revision, err := db.catalog.Events(t.Context())
	must(t, err)
	followed := make(chan error, 1)
	stop := errors.New("stop")
	go func() {
		followed <- db.catalog.Follow(t.Context(), revision, func(records.Event) error { return stop })
	}()
	must(t, db.Init(t.Context()))
	wantErr(t, db.Init(t.Context()), ErrMember)
	must(t, db.catalog.Append(t.Context(), records.Event{Text: "after"}))
	wantErr(t, <-followed, stop)
	check := func(db *Manager) {
		t.Helper()
		got, err := db.catalog.Volumes(t.Context())
		must(t, err)
		secret, err := db.Keyring.Unseal(sealed, "use")
		must(t, err)
		if len(events) != 0 || len(got) != 1 || got[0].ID != v.ID || string(secret) != "secret" || db.Keyring.Number() != 1 || db.Keyring.InCluster() == "" {
			t.Fatalf("volumes %+v, number %d", got, db.Keyring.Number())
		}
		waitVoters(t, db, "a")
	}
	check(db)
	must(t, db.Close())
	check(openNode(t, o))
}

func TestInitNeedsAnAddress(t *testing.T) {
	t.Parallel()
	db := open(t, t.TempDir())
	wantErr(t, db.Init(t.Context()), ErrAddress)
	_, err := db.NewToken(t.Context(), 0)
	wantErr(t, err, ErrAlone)
	wantErr(t, db.Leave(t.Context(), false), ErrAlone)
	wantErr(t, db.Evict(t.Context(), "x"), ErrAlone)
	o := nodeOptions(t, "n")
	o.Config.Address = "192.0.2.77"
	db = openNode(t, o)
	wantErr(t, db.Init(t.Context()), ErrAddress)
}

// TestThreeNodes goes through the life of a cluster: joins, a voter's death, its replacement, its
// return, an eviction and a second join.
func TestThreeNodes(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	start := func(name string) *Manager {
		o := nodeOptions(t, name)
		o.VoterTimeout = 8 * time.Second
		return openNode(t, o)
	}
	a, b := start("a"), start("b")
	must(t, a.Init(t.Context()))
	must(t, b.Join(t.Context(), "", newTokenOf(t, a)))
	waitVoters(t, a, "a")
	mustWrite(t, b, "two")
	mustSee(t, a, "two")
	sealed := a.Keyring.Seal("shared", "u")
	if s, err := b.Keyring.Unseal(sealed, "u"); err != nil || string(s) != "shared" {
		t.Fatalf("%v", err)
	}

	c := start("c")
	must(t, c.Join(t.Context(), "", newTokenOf(t, b)))
	waitVoters(t, a, "a", "b", "c")
	members, err := b.Registry.Members(t.Context())
	must(t, err)
	if len(members) != 3 || members[2].Number != 3 || members[2].Address != c.options.Config.Address {
		t.Fatalf("members %+v", members)
	}

	d := start("d")
	must(t, d.Join(t.Context(), "", newTokenOf(t, c)))
	waitVoters(t, d, "a", "b", "c")

	started := time.Now()
	must(t, a.Close()) // was the leader
	mustWrite(t, d, "without a")
	t.Logf("first write %v after the leader was closed", time.Since(started))
	waitVoters(t, b, "b", "c", "d")
	t.Logf("voter replaced after %v", time.Since(started))
	mustSee(t, c, "without a")

	a = openNode(t, a.options)
	mustSee(t, a, "without a")
	waitVoters(t, a, "b", "c", "d")

	mustEvict(t, b, "d")
	waitVoters(t, b, "a", "b", "c")
	wantErr(t, b.Evict(t.Context(), "d"), store.ErrNotFound)
	wantErr(t, b.Evict(t.Context(), "b"), store.ErrInUse)
	short, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if err := d.catalog.Append(short, records.Event{Text: "from outside"}); err == nil {
		t.Fatal("an evicted node writes")
	}
	must(t, d.Leave(t.Context(), true))
	must(t, d.Join(t.Context(), "", newTokenOf(t, a)))
	mustWrite(t, d, "back")
	mustSee(t, b, "back")
	if m, err := d.Registry.Member(t.Context(), "d"); err != nil || m.Number != 5 {
		t.Fatalf("%+v, %v", m, err)
	}
}

func TestLeaveHandsTheVoteOver(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	nodes := newCluster(t, "a", "b")
	a, b := nodes[0], nodes[1]
	must(t, a.catalog.Append(t.Context(), records.Event{Text: "kept"}))
	wantErr(t, b.Evict(t.Context(), "a"), store.ErrInUse) // the only voter
	must(t, a.Leave(t.Context(), false))
	mustSee(t, b, "kept")
	mustWrite(t, b, "alone")
	waitVoters(t, b, "b")
	if a.Keyring.InCluster() != "" {
		t.Fatal("still in")
	}
	events, _, err := a.catalog.Events(t.Context())
	must(t, err)
	if len(events) != 0 {
		t.Fatalf("events %v", events)
	}
	wantErr(t, b.Leave(t.Context(), false), store.ErrInUse)
	must(t, b.Leave(t.Context(), true))
	must(t, b.Init(t.Context()))
}

func TestWitness(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	nodes := newCluster(t, "a", "b")
	o := nodeOptions(t, "w")
	o.Config.Role = config.RoleWitness
	w := openNode(t, o)
	must(t, w.Join(t.Context(), "", newTokenOf(t, nodes[0])))
	waitVoters(t, w, "a", "b", "w")
	m, err := nodes[1].Registry.Member(t.Context(), "w")
	must(t, err)
	if !m.Witness() {
		t.Fatalf("%+v", m)
	}
	must(t, nodes[0].Close())
	mustWrite(t, nodes[1], "by b and the witness")
}

// The first voter dies before the second has noticed its own promotion.
func TestVoterOutlivesTheOnlyOneItKnew(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	var nodes []*Manager
	for _, name := range []string{"a", "b", "c"} {
		nodes = append(nodes, newNode(t, name))
	}
	a, b, c := nodes[0], nodes[1], nodes[2]
	must(t, a.Init(t.Context()))
	must(t, b.Join(t.Context(), "", newTokenOf(t, a)))
	must(t, c.Join(t.Context(), "", newTokenOf(t, a)))
	waitMember(t, b, func(*etcd.Member) bool { return true })
	b.stopBackground()
	waitMember(t, b, func(m *etcd.Member) bool { return m.IsVoter() && !b.Engine.clients.IsCurrent(m.Client) })
	waitMember(t, c, func(m *etcd.Member) bool {
		// The reconciler of b is stopped and cannot promote c.
		if mb, _ := b.Engine.running(); mb.IsLeader() {
			ma, _ := a.Engine.running()
			_, err := mb.Client.MoveLeader(t.Context(), ma.ID())
			t.Logf("a leads again: %v", err)
		}
		return m.IsVoter()
	})
	must(t, a.Close())
	b.startBackground(t.Context(), b.Keyring.identity.Load())
	mustWrite(t, b, "by b and c")
}

// IsVoter returns, and does not end its goroutine, while the cluster removes the member.
func TestRemovedMemberIsAsked(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	nodes := newCluster(t, "a", "b", "c")
	waitVoters(t, nodes[0], "a", "b", "c")
	waitMember(t, nodes[2], (*etcd.Member).IsVoter)
	m, _ := nodes[2].Engine.running()
	asked := make(chan bool)
	go func() {
		defer close(asked)
		for m.Alive() {
			m.IsVoter()
			time.Sleep(time.Millisecond)
		}
		asked <- m.IsVoter()
	}()
	mustEvict(t, nodes[0], "c")
	// The answer may be either: the member can stop before it learns of its removal.
	if _, ok := <-asked; !ok || !m.StoppedCleanly() {
		t.Fatalf("answered %v, removed %v", ok, m.StoppedCleanly())
	}
}

// waitMember waits until db runs a member that satisfies is.
func waitMember(t *testing.T, db *Manager, is func(*etcd.Member) bool) {
	t.Helper()
	for end := time.Now().Add(etcdtest.WaitLimit); time.Now().Before(end); time.Sleep(time.Millisecond) {
		if m, _ := db.Engine.running(); m != nil && is(m) {
			return
		}
	}
	t.Fatalf("no such member in %s", db.node)
}

func TestJoinIsRefused(t *testing.T) {
	t.Parallel()
	a, other := newCluster(t, "a")[0], newCluster(t, "x")[0]
	n := newNode(t, "n")
	ctx := t.Context()
	refused := func(err, want error, says string) {
		t.Helper()
		wantErr(t, err, want)
		if !strings.Contains(err.Error(), says) {
			t.Fatalf("%v does not say %q", err, says)
		}
	}
	good := newTokenOf(t, a)
	refused(n.Join(ctx, "", "lunar-nonsense"), ErrToken, "lunarctl cluster token")
	refused(n.Join(ctx, "", good[:len(good)-3]), ErrToken, "copied")
	refused(n.Join(ctx, other.options.Config.Address, good), ErrToken, "another cluster")
	wrong, err := parseToken(good)
	must(t, err)
	wrong.secret[0] ^= 1
	refused(n.Join(ctx, "", wrong.String()), ErrToken, "never issued it")
	mixed := newToken(other.Keyring.InCluster(), pki.FingerprintOf(a.Keyring.identity.Load().ca), a.options.Config.Address)
	refused(n.Join(ctx, "", mixed.String()), ErrToken, "another cluster")

	short, err := a.NewToken(ctx, time.Second)
	must(t, err)
	v, err := n.catalog.AddVolume(ctx, records.Volume{Name: "V", WWID: "w"})
	must(t, err)
	refused(n.Join(ctx, "", good), ErrNotEmpty, "eject")
	must(t, n.catalog.RemoveVolume(ctx, v.ID))

	twin := newNode(t, "a")
	refused(twin.Join(ctx, "", good), store.ErrExists, "evict")
	must(t, n.Join(ctx, a.options.Config.Address, good))
	m := newNode(t, "m")
	refused(m.Join(ctx, "", good), ErrToken, "node n has used it")
	refused(n.Join(ctx, "", newTokenOf(t, a)), ErrMember, "leave")
	parsed, err := parseToken(short)
	must(t, err)
	eventually.True(t, "the token's expiry", func() bool {
		_, err := a.Registry.checkToken(ctx, parsed.secret[:])
		return err != nil
	})
	refused(m.Join(ctx, "", short), ErrToken, "expired")

	_, err = a.catalog.WebSetupStore().Replace(ctx, records.WebSetup{On: true})
	must(t, err)
	code, err := a.NewBrowserToken(ctx, 0)
	must(t, err)
	must(t, a.Registry.RevokeBrowserTokens(ctx))
	refused(m.Join(ctx, "", code), ErrToken, "browser setup ended")
}

// TestTokenLetsOneIn has eight nodes race for one token.
func TestTokenLetsOneIn(t *testing.T) {
	t.Parallel()
	a := newCluster(t, "a")[0]
	token, err := parseToken(newTokenOf(t, a))
	must(t, err)
	results := make(chan error)
	for i := range 8 {
		name := fmt.Sprintf("n%d", i)
		csr, err := pki.NewRequest(name, pki.NewKey())
		must(t, err)
		go func() {
			_, err := a.admit(t.Context(), &joinRequest{
				Cluster: token.cluster[:], Secret: token.secret[:], Node: name, Address: etcdtest.NewAddress(), Role: config.RoleNode, Mirrors: true, Request: csr,
			})
			results <- err
		}()
	}
	in := 0
	for range 8 {
		if err := <-results; err == nil {
			in++
		} else if !errors.Is(err, ErrToken) && !errors.Is(err, store.ErrConflict) {
			t.Error(err)
		}
	}
	members, err := a.Registry.Members(t.Context())
	must(t, err)
	if in != 1 || len(members) != 2 {
		t.Fatalf("%d got in, members %+v", in, members)
	}
}
