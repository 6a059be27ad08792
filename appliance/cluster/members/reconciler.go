package members

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
)

// Timing of memberReconciler.
const (
	reconcileInterval = 500 * time.Millisecond
	memberCallTimeout = 3 * time.Second
	learnerWait       = 15 * time.Second // for a member that was added to start
)

// memberReconciler starts and stops the local etcd member as the cluster's records demand. On the
// node of etcd's leader it also carries out planChange.
type memberReconciler struct {
	mgr     *Manager
	s       *nodeIdentity
	trigger <-chan struct{}
	pings   *http.Client

	// By node, while this node leads: its last good ping, or when it was first seen.
	lastHeard    map[string]time.Time
	badDisk      map[string]bool      // by node, from its last ping
	learnerAdded map[string]time.Time // by node
	lastLogged   string               // last error that was logged
}

func newMemberReconciler(mgr *Manager, s *nodeIdentity, trigger <-chan struct{}) *memberReconciler {
	pings := &http.Client{Transport: mgr.newPingTransport(s), Timeout: mgr.options.scaled(pingTimeout)}
	return &memberReconciler{
		mgr: mgr, s: s, trigger: trigger, pings: pings,
		lastHeard: map[string]time.Time{}, learnerAdded: map[string]time.Time{},
	}
}

func (w *memberReconciler) run(ctx context.Context) {
	defer w.pings.CloseIdleConnections()
	if w.s.membership().External {
		return
	}
	tick := time.NewTicker(w.mgr.options.scaled(reconcileInterval))
	defer tick.Stop()
	for {
		err := w.reconcile(ctx)
		// The voters end a handshake with a revoked certificate, so a member may never hear of its removal.
		if errors.Is(err, store.ErrUnavailable) && w.mgr.revokedElsewhere(ctx, w.s) {
			w.mgr.markEvicted()
		}
		if ctx.Err() != nil {
			return
		}
		w.logOnce(err)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-w.trigger:
		case <-w.memberStopped():
		}
	}
}

// memberStopped returns a channel that is closed when the local member stops, or nil if none runs.
func (w *memberReconciler) memberStopped() <-chan struct{} {
	if m, _ := w.mgr.Engine.running(); m != nil && m.Alive() {
		return m.Stopped()
	}
	return nil
}

// logOnce logs err unless it repeats the previous one.
func (w *memberReconciler) logOnce(err error) {
	text := ""
	if err != nil {
		text = err.Error()
	}
	if text != w.lastLogged && text != "" {
		w.mgr.log.Warn("cannot reconcile the cluster membership", "err", text)
	}
	w.lastLogged = text
}

func (w *memberReconciler) reconcile(ctx context.Context) error {
	// A member may stop without learning of its removal, and the voters refuse an evicted node.
	if m, _ := w.mgr.Engine.running(); m != nil && m.StoppedCleanly() && !m.Removed() && w.mgr.revokedElsewhere(ctx, w.s) {
		w.mgr.markEvicted()
		return nil
	}
	if m, _ := w.mgr.Engine.running(); m != nil && w.mgr.Engine.wasRemoved(ctx, m) {
		w.mgr.log.Info("this node is no longer a voter")
		w.mgr.Engine.bypassMember() // stopping can outlast the lease while a peer is unreachable
		if err := errors.Join(m.Stop(), w.mgr.Engine.becomeClient(w.s)); err != nil {
			return err
		}
	}
	w.useLocalVoter()
	ctx, cancel := context.WithTimeout(ctx, w.mgr.options.scaled(memberCallTimeout))
	defer cancel()
	own, err := store.Get[records.Member](ctx, w.mgr.KV, store.MemberKeys+w.mgr.node)
	if errors.Is(err, store.ErrNotFound) || status.Code(err) == codes.PermissionDenied {
		w.mgr.markEvicted()
		return nil
	}
	if err != nil {
		return err
	}
	members, err := w.mgr.KV.Etcd.MemberList(ctx)
	if err != nil {
		return store.Unavailable(err)
	}
	if err := errors.Join(w.reconcileLocal(ctx, &own.Value, members.Members), w.renewCert(ctx)); err != nil {
		return err
	}
	if m, _ := w.mgr.Engine.running(); m != nil && m.IsLeader() && !m.Stalled.Load() {
		return w.reconcileVoters(ctx, m)
	}
	clear(w.lastHeard)
	return nil
}

// useLocalVoter routes calls to the local member once it votes. It consults no other node, because
// the only voter known so far may have died.
func (w *memberReconciler) useLocalVoter() {
	w.mgr.Engine.routeMu.Lock()
	defer w.mgr.Engine.routeMu.Unlock()
	m, _ := w.mgr.Engine.running()
	if m == nil || !m.Alive() || w.mgr.Engine.shouldBypass(m) || !m.IsVoter() || w.mgr.Engine.clients.IsCurrent(m.Client) {
		return
	}
	w.mgr.Engine.clients.Set(m.Client, false)
	w.mgr.log.Info("this node votes in the cluster database")
}

// reconcileLocal starts the member that the leader has added for this node, or updates the
// endpoints.
func (w *memberReconciler) reconcileLocal(ctx context.Context, own *records.Member, list []*etcdserverpb.Member) error {
	i := slices.IndexFunc(list, func(m *etcdserverpb.Member) bool { return m.ID == own.EtcdID })
	if own.EtcdID != 0 && i >= 0 && w.mgr.Engine.mayStartMember() {
		return w.startLearner(ctx, list[i], list)
	}
	w.updateEndpoints(list)
	return nil
}

// updateEndpoints passes the voters' addresses to the remote client and stores them for the next
// start.
func (w *memberReconciler) updateEndpoints(list []*etcdserverpb.Member) {
	var urls []string
	for _, m := range list {
		if !m.IsLearner {
			urls = append(urls, m.ClientURLs...)
		}
	}
	slices.Sort(urls)
	if len(urls) == 0 || slices.Equal(urls, w.s.membership().Peers) {
		return
	}
	w.s.change(func(id *localMembership) { id.Peers = urls })
	if others := w.mgr.Keyring.otherVoters(); len(others) > 0 {
		urls = others // the local member is never called over the network
	}
	if _, remote := w.mgr.Engine.running(); remote != nil {
		remote.SetEndpoints(urls...)
	}
	if err := w.s.flush(); err != nil {
		w.mgr.log.Warn("cannot save the voters' addresses yet", "err", err)
	}
}

// startLearner runs the etcd member that the leader has added for this node. A member that has run
// before is removed instead: without its files it could vote twice.
func (w *memberReconciler) startLearner(ctx context.Context, own *etcdserverpb.Member, list []*etcdserverpb.Member) error {
	if own.Name != "" || !own.IsLearner {
		_, err := w.mgr.KV.Etcd.MemberRemove(ctx, own.ID)
		return err
	}
	if err := os.RemoveAll(w.mgr.Engine.etcdDir()); err != nil {
		return err
	}
	if err := w.s.update(func(id *localMembership) { id.Voter = true }); err != nil {
		return err
	}
	m, err := w.mgr.Engine.launch(w.s, initialCluster(w.mgr.node, own.ID, list))
	if err != nil {
		return errors.Join(err, w.s.update(func(id *localMembership) { id.Voter = false }))
	}
	_, remote := w.mgr.Engine.running()
	w.mgr.Engine.setRunning(m, remote)
	return nil
}

func initialCluster(node string, own uint64, list []*etcdserverpb.Member) string {
	var parts []string
	for _, m := range list {
		name := m.Name
		if m.ID == own {
			name = node
		}
		if name == "" {
			name = fmt.Sprintf("%x", m.ID)
		}
		for _, u := range m.PeerURLs {
			parts = append(parts, name+"="+u)
		}
	}
	return strings.Join(parts, ",")
}

// renewCert reissues this node's certificate when it is close to expiry.
func (w *memberReconciler) renewCert(ctx context.Context) error {
	now := time.Now()
	if w.s.certValidity(now) > pki.RenewBefore {
		return nil
	}
	r, err := w.mgr.Registry.clusterRecord(ctx)
	if err != nil {
		return err
	}
	ca, err := w.mgr.Keyring.authority(&r.Value)
	if err != nil || ca.Cert.NotAfter.Sub(now) < pki.RenewBefore {
		return err
	}
	cert, err := ca.Issue(w.mgr.node, w.s.membership().Address, w.s.key.Public(), now)
	if err != nil {
		return err
	}
	_, err = store.Update(ctx, w.mgr.KV, store.MemberKeys+w.mgr.node, func(m *records.Member) ([]clientv3.Cmp, error) {
		m.Serials = append(m.Serials, pki.SerialOf(cert))
		return nil, nil
	})
	if err != nil {
		return err
	}
	return w.s.setCert(cert)
}

// reconcileVoters makes the next change of etcd's membership.
func (w *memberReconciler) reconcileVoters(ctx context.Context, m *etcd.Member) error {
	members, err := w.mgr.Registry.Members(ctx)
	if err != nil {
		return err
	}
	list, err := m.Client.MemberList(ctx)
	if err != nil {
		return store.Unavailable(err)
	}
	w.pingAll(ctx, members)
	nodes, err := w.candidates(ctx, m, members, list.Members)
	if err != nil {
		return err
	}
	return w.apply(ctx, m, planChange(nodes), nodes)
}

// pingAll pings every member and records the results.
func (w *memberReconciler) pingAll(ctx context.Context, members []records.Member) {
	var mu sync.Mutex // guards heard and w.badDisk
	var all sync.WaitGroup
	now := time.Now()
	heard := map[string]time.Time{}
	w.badDisk = map[string]bool{}
	for i := range members {
		member := &members[i]
		all.Go(func() {
			alive, badDisk := w.ping(ctx, member)
			mu.Lock()
			defer mu.Unlock()
			w.badDisk[member.Name] = badDisk
			before, known := w.lastHeard[member.Name]
			heard[member.Name] = before
			if alive || !known {
				heard[member.Name] = now
			}
		})
	}
	all.Wait()
	w.lastHeard = heard
}

func (w *memberReconciler) ping(ctx context.Context, member *records.Member) (alive, badDisk bool) {
	if member.Name == w.mgr.node {
		return true, w.mgr.Engine.diskLow.Load()
	}
	p, err := pingNode(ctx, w.pings, member.Address)
	return err == nil && p.Node == member.Name && (p.Voter || member.EtcdID == 0 || time.Since(w.learnerAdded[member.Name]) < learnerWait), p.BadDisk
}

// candidates matches member records with etcd's members by address, and corrects each record's
// EtcdID.
func (w *memberReconciler) candidates(
	ctx context.Context, m *etcd.Member, members []records.Member, list []*etcdserverpb.Member,
) ([]voterCandidate, error) {
	var nodes []voterCandidate
	known := map[uint64]bool{}
	for i := range members {
		r := &members[i]
		s := voterCandidate{name: r.Name, number: r.Number, witness: r.Witness(), leaving: r.Leaving, badDisk: w.badDisk[r.Name]}
		s.alive = time.Since(w.lastHeard[r.Name]) < w.mgr.options.VoterTimeout
		if e := byAddress(list, r.Address); e != nil {
			s.id, s.learner, s.voter, s.leader = e.ID, e.IsLearner, !e.IsLearner, e.ID == m.ID()
			s.starting = e.Name == ""
			known[e.ID] = true
		}
		if s.id != r.EtcdID {
			if err := w.mgr.Registry.setEtcdID(ctx, r.Name, s.id); err != nil {
				return nil, err
			}
		}
		nodes = append(nodes, s)
	}
	for _, e := range list {
		if !known[e.ID] {
			nodes = append(nodes, voterCandidate{id: e.ID, voter: !e.IsLearner, learner: e.IsLearner})
		}
	}
	return nodes, nil
}

func byAddress(list []*etcdserverpb.Member, address string) *etcdserverpb.Member {
	peer := endpoint(address, peerPort)
	i := slices.IndexFunc(list, func(m *etcdserverpb.Member) bool { return slices.Contains(m.PeerURLs, peer.String()) })
	if i < 0 {
		return nil
	}
	return list[i]
}

func (w *memberReconciler) apply(ctx context.Context, m *etcd.Member, next memberChange, nodes []voterCandidate) error {
	var err error
	switch next.kind {
	case noChange:
		return nil
	case addLearner:
		err = w.addLearner(ctx, m, next.name)
	case promoteLearner:
		_, err = m.Client.MemberPromote(ctx, next.id)
	case dropMember:
		_, err = m.Client.MemberRemove(ctx, next.id)
	case transferLeader:
		m.Transferring.Store(true)
		_, err = m.Client.MoveLeader(ctx, next.id)
		m.Transferring.Store(false)
	}
	if err != nil && strings.Contains(err.Error(), "learner") {
		return nil // the learner has not caught up yet
	}
	if err == nil && (next.kind == promoteLearner || next.kind == dropMember) {
		w.mgr.log.Info("the cluster's voters have changed",
			"change", changeNames[next.kind], "node", next.name, "seats", len(nodes))
		w.mgr.triggerReconcile()
	}
	return err
}

var changeNames = map[changeKind]string{addLearner: "add", promoteLearner: "promote", dropMember: "remove", transferLeader: "hand over"}

func (w *memberReconciler) addLearner(ctx context.Context, m *etcd.Member, name string) error {
	node, err := w.mgr.Registry.Member(ctx, name)
	if err != nil {
		return err
	}
	peer := endpoint(node.Address, peerPort)
	w.learnerAdded[name] = time.Now()
	added, err := m.Client.MemberAddAsLearner(ctx, []string{peer.String()})
	if err != nil {
		return err
	}
	return w.mgr.Registry.setEtcdID(ctx, name, added.Member.ID)
}
