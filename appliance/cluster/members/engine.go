package members

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/store"
)

// Engine runs the local etcd member, if there is one, and routes database calls to it, to the other
// voters or to an external etcd. It is safe for concurrent use.
type Engine struct {
	node    string
	options Options
	log     *slog.Logger
	kv      *store.KV // its calls go through clients
	keyring *Keyring
	marks   atomic.Pointer[highWaterMarks] // nil without an external etcd

	clients *etcd.ClientSwitch
	routeMu sync.Mutex // serialises the decisions to use or bypass the local member

	probe     diskProbe
	diskLow   atomic.Bool // the state disk is nearly full
	suspended atomic.Bool // the member is stopped until its disk is usable

	recentLeader atomic.Uint64 // the leader's member ID; outlasts the start of an election

	mu     sync.Mutex       // guards member and remote
	member *etcd.Member     // nil if none runs here
	remote *clientv3.Client // to the voters or an external etcd; nil if there are none

	backpressure atomic.Bool // this member's database is above the threshold
}

// openAlone starts or dials the database of a node that is in no cluster.
func (eng *Engine) openAlone(ctx context.Context) error {
	hook := etcd.NewFatalHook()
	if len(eng.options.Config.Endpoints) > 0 {
		remote, err := eng.connectExternal(ctx, hook)
		if err != nil {
			return err
		}
		hook.Running.Store(true)
		eng.setRunning(nil, remote)
		eng.clients.Set(remote, false)
		return nil
	}
	dir := filepath.Join(eng.options.Dir, "etcd")
	m, err := etcd.StartMember(dir, standaloneConfig(dir, eng.options, etcd.NewLogger(eng.log, hook)), nil, hook.Died)
	if err != nil {
		return err
	}
	if err := m.WaitReady(ctx); err != nil {
		return errors.Join(err, m.Stop())
	}
	hook.Running.Store(true)
	eng.setRunning(m, nil)
	eng.clients.Set(m.Client, false)
	return nil
}

func (eng *Engine) setRunning(m *etcd.Member, remote *clientv3.Client) {
	eng.mu.Lock()
	defer eng.mu.Unlock()
	eng.member, eng.remote = m, remote
}

func (eng *Engine) running() (*etcd.Member, *clientv3.Client) {
	eng.mu.Lock()
	defer eng.mu.Unlock()
	return eng.member, eng.remote
}

// Ping does a linearizable read. It returns ErrUnavailable if the database does not answer.
func (eng *Engine) Ping(ctx context.Context) error {
	if _, err := eng.kv.Etcd.Get(ctx, store.Root, clientv3.WithCountOnly()); err != nil {
		if errors.Is(err, store.ErrRolledBack) {
			return err
		}
		return fmt.Errorf("%w: %w", store.ErrUnavailable, err)
	}
	return nil
}

// voterURLs returns the sorted client URLs of the voters, or nil with an external etcd.
func (eng *Engine) voterURLs(ctx context.Context) ([]string, error) {
	m, _ := eng.running()
	s := eng.keyring.identity.Load()
	if s == nil || s.membership().External {
		return nil, nil
	}
	client := eng.kv.Etcd
	if m != nil && m.IsVoter() {
		client = m.Client
	}
	resp, err := client.MemberList(ctx)
	if err != nil {
		return nil, store.Unavailable(err)
	}
	var urls []string
	for _, m := range resp.Members {
		if !m.IsLearner {
			urls = append(urls, m.ClientURLs...)
		}
	}
	slices.Sort(urls)
	return urls, nil
}

// External reports whether the database is the etcd of cluster.endpoints.
func (eng *Engine) External() bool { return len(eng.options.Config.Endpoints) > 0 }

// recordNoVoter stores that this node has no etcd member. If that fails, the next start finds it
// out.
func (eng *Engine) recordNoVoter(s *nodeIdentity) {
	if !s.membership().Voter {
		return
	}
	if err := s.update(func(id *localMembership) { id.Voter = false }); err != nil {
		eng.log.Warn("cannot record that this node is no longer a voter", "err", err)
	}
}

func (eng *Engine) etcdDir() string { return filepath.Join(eng.options.Dir, "etcd") }
func (eng *Engine) walDir() string  { return filepath.Join(eng.etcdDir(), "member", "wal") }

// openVoter starts the etcd member from its local files. If the cluster has removed it, the node
// continues as a client of the others.
func (eng *Engine) openVoter(ctx context.Context, s *nodeIdentity) error {
	m, err := eng.launch(s, "")
	if err != nil {
		return err
	}
	switch err := m.WaitReady(ctx); {
	case err != nil && eng.wasRemoved(ctx, m):
		eng.log.Info("this node was removed from the voters; continuing as a database client")
		return errors.Join(m.Stop(), eng.becomeClient(s))
	case err != nil:
		return errors.Join(err, m.Stop())
	}
	_, remote := eng.running()
	eng.setRunning(m, remote)
	if !m.IsVoter() {
		eng.clients.Set(remote, false)
		return nil
	}
	eng.clients.Set(m.Client, false)
	return nil
}

// wasRemoved reports whether the member has stopped because the cluster removed it.
func (eng *Engine) wasRemoved(ctx context.Context, m *etcd.Member) bool {
	if !m.StoppedCleanly() {
		return false
	}
	_, remote := eng.running()
	if m.Removed() || remote == nil {
		return m.Removed()
	}
	ctx, cancel := context.WithTimeout(ctx, memberCallTimeout)
	defer cancel()
	list, err := remote.MemberList(ctx)
	return err == nil && !slices.ContainsFunc(list.Members, func(e *etcdserverpb.Member) bool { return e.ID == m.ID() })
}

// launch starts an etcd member with listeners.
func (eng *Engine) launch(s *nodeIdentity, peers string) (*etcd.Member, error) {
	hook := etcd.NewFatalHook()
	calls := etcd.NewCallFilter(eng.keyring.revoked.has)
	cfg := clusterConfig(eng.etcdDir(), eng.options, s, calls, peers, etcd.NewLogger(eng.log, hook))
	m, err := etcd.StartMember(eng.etcdDir(), cfg, calls, hook.Died)
	if err != nil {
		calls.Cancel()
		return nil, addressError(err, s.membership().Address)
	}
	hook.Running.Store(true)
	return m, nil
}

// becomeClient routes calls to the other voters and deletes the local member's files.
func (eng *Engine) becomeClient(s *nodeIdentity) error {
	_, remote := eng.running()
	eng.setRunning(nil, remote)
	eng.clients.Set(remote, false)
	eng.recordNoVoter(s)
	return os.RemoveAll(eng.etcdDir())
}
