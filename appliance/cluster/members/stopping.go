package members

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
)

// Timing of AwaitOthers.
const (
	stoppingPoll  = 100 * time.Millisecond
	stoppingGrace = 2 * time.Second // for other nodes that are about to be stopped too
)

// AwaitOthers delays a shutdown while other stopping nodes need this node's vote to stop cleanly.
// Call it between closing the session and closing the database. It returns when the others have a
// majority without this node, none of them is stopping, the database is down, or ctx ends.
func (eng *Engine) AwaitOthers(ctx context.Context) {
	began := time.Now()
	for ctx.Err() == nil {
		stopping, needed := eng.voteNeeded(ctx)
		if !needed || !stopping && time.Since(began) > stoppingGrace {
			return
		}
		_ = clock.Sleep(ctx, stoppingPoll)
	}
}

// voteNeeded reports whether another node is stopping, and whether the nodes with a session would
// lose the database without this one.
func (eng *Engine) voteNeeded(ctx context.Context) (stopping, needed bool) {
	s := eng.keyring.identity.Load()
	m, _ := eng.running()
	if s == nil || m == nil || !m.IsVoter() {
		return false, false
	}
	ctx, cancel := context.WithTimeout(ctx, memberCallTimeout)
	defer cancel()
	list, err := eng.kv.Etcd.MemberList(ctx)
	if err != nil {
		return false, false
	}
	sessions, err := eng.kv.Etcd.Get(ctx, store.SessionKeys, clientv3.WithPrefix())
	if err != nil {
		return false, false
	}
	present := map[string]bool{}
	for _, kv := range sessions.Kvs {
		if r, err := store.Decode[elections.Presence](kv); err == nil && r.Value.Node != eng.node {
			present[r.Value.Address] = true
			stopping = stopping || r.Value.Stopping
		}
	}
	return stopping, len(present) > 0 && !hasMajority(list.Members, present)
}

// hasMajority reports whether the voters at the given addresses are a majority.
func hasMajority(list []*etcdserverpb.Member, present map[string]bool) bool {
	voters, left := 0, 0
	for _, e := range list {
		voters += asInt(!e.IsLearner)
	}
	for address := range present {
		if e := byAddress(list, address); e != nil && !e.IsLearner {
			left++
		}
	}
	return left >= majority(voters)
}
