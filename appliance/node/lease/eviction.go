package lease

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/node/fence"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/node/operation"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// EvictedAdvice is the hint for the user of an evicted node.
const EvictedAdvice = "`lunarctl cluster leave --force` makes it a standalone node, which can join again."

// HandOverLimit bounds the unmount at the planned end of a term. Then the file system is shut down.
const HandOverLimit = guard.UnmountGrace

// awaitEviction stops I/O as soon as this node is evicted from the cluster. The process must
// survive to answer the API and `cluster leave`, so the guard is released once no volume is
// mounted. While multipath may still queue writes, it stays, and ends lunard at its deadline.
func (m *Membership) awaitEviction(ctx context.Context) {
	select {
	case <-m.mgr.deps.DB.Evicted():
	case <-ctx.Done():
		return
	}
	m.mgr.deps.Log.Error("this node was evicted from its cluster: stopping I/O. " + EvictedAdvice)
	drained := m.mgr.failover.StopIO(ctx, m.deadline.margin())
	m.mgr.failover.StopAllTerms("this node was evicted from the cluster")
	m.stop() // the watches will get no more updates
	mayQueue := func() bool { return !drained && m.mgr.failover.MayQueueIO() }
	for end := time.Now().Add(max(HandOverLimit, m.TTL)); time.Now().Before(end); time.Sleep(NodePoll) {
		if mayQueue() {
			drained = m.mgr.failover.StopIO(context.WithoutCancel(ctx), m.deadline.margin())
		}
		if !mayQueue() && m.releaseGuard() == nil {
			break
		}
	}
	m.Session.Close()
}

// Suspect evicts an incarnation of a node whose process is gone for certain: its machine refuses
// connections. It spares a node that is stopping, which closes its ports before it records that it has left. Evicting it
// in between would get it fenced. If it dies instead, its session expires.
func (mgr *Manager) Suspect(node string, incarnation uint64) {
	m := mgr.Current()
	if m == nil || m.Elections == nil || m.View().Nodes[node].Incarnation != incarnation {
		return
	}
	if m.View().Nodes[node].Stopping { // an election of another leader would drop its record too
		return
	}
	suspect := fmt.Sprint(node, " ", incarnation)
	if _, running := m.suspects.LoadOrStore(suspect, true); running { // each volume and each refused connection reports it
		return
	}
	m.Go(func() {
		defer m.suspects.Delete(suspect)
		ctx, cancel := context.WithTimeout(context.Background(), operation.RecordTimeout)
		defer cancel()
		m.replaceLeader(ctx, node)
		if view, err := m.Elections.View(ctx); err == nil && view.Nodes[node].Stopping {
			return
		}
		if _, err := m.Elections.Suspect(ctx, node, incarnation,
			"its machine refuses connections: lunard has stopped"); err != nil {
			mgr.deps.Log.Warn("a node was not evicted", "node", node, "error", err)
		}
	})
}

// replaceLeader starts a leader election in the database if the lost node is its leader.
func (m *Membership) replaceLeader(ctx context.Context, lost string) {
	m.leaderMu.Lock()
	defer m.leaderMu.Unlock()
	m.mgr.deps.DB.ReplaceLeader(ctx, lost)
}

// checkDisconnected suspects a node that has disconnected, if its lunard has exited. Otherwise
// changes would wait for the node's grants until its session expires, about two seconds later.
func (mgr *Manager) checkDisconnected(node protocol.NodeID) {
	m, name := mgr.Current(), string(node)
	if m == nil || m.Session == nil {
		return
	}
	present, ok := m.View().Nodes[name]
	if !ok || present.Stopping {
		return
	}
	m.Go(func() {
		if mgr.refusesConnections(context.Background(), name) && !m.View().Nodes[name].Stopping {
			mgr.Suspect(name, present.Incarnation)
		}
	})
}

// A process that dies may close its listener a little after its connections.
const (
	refusalTries = 3
	refusalPause = 20 * time.Millisecond
)

// refusesConnections reports whether a node's machine answers that lunard does not listen there.
func (mgr *Manager) refusesConnections(ctx context.Context, node string) bool {
	address, known := mgr.AddressOf(node)
	ctx, cancel := context.WithTimeout(ctx, mgr.PeerSilence())
	defer cancel()
	for try := 0; known && try < refusalTries && clock.Sleep(ctx, time.Duration(try)*refusalPause) == nil; try++ {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(address, strconv.Itoa(LayoutPort)))
		if errors.Is(err, unix.ECONNREFUSED) {
			return true
		}
		if err == nil {
			_ = conn.Close()
		}
	}
	return false
}

// AwaitSessionEnd waits for the time left of the victim's session, or until its guard proves that
// lunard has exited. The guard is not called while lunard still listens, since it would kill it. A lunard whose mirror
// holds I/O ends only some time after its session.
func (mgr *Manager) AwaitSessionEnd(ctx context.Context, victim fence.Node, left time.Duration) error {
	session, cancel := context.WithTimeout(ctx, left)
	defer cancel()
	if mgr.AwaitRefusal(session, victim.Name) == nil {
		if _, err := mgr.FenceByGuard(session, victim); err == nil {
			return nil
		}
	}
	<-session.Done()
	return ctx.Err()
}
