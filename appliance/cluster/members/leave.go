package members

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"lunar/appliance/cluster/etcd"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
	"lunar/internal/durable"
)

// leavePoll is the interval at which Leave checks whether the vote has been handed over.
const leavePoll = 100 * time.Millisecond

// Leave takes this node out of its cluster: it hands its vote over, revokes its certificates and
// restarts with an empty database. The caller must have handed over the node's volumes.
//
// Without force it fails on the last node, where the database would be lost, and on a node that
// cannot reach the others. With force such a node only forgets the cluster and must be evicted
// there. It returns ErrAlone outside a cluster.
func (mgr *Manager) Leave(ctx context.Context, force bool) error {
	mgr.changeMu.Lock()
	defer mgr.changeMu.Unlock()
	s := mgr.Keyring.identity.Load()
	if s == nil || mgr.closed {
		return fmt.Errorf("cluster: leave: %w", ErrAlone)
	}
	mgr.leaving.Store(true)
	defer mgr.leaving.Store(false)
	wait := etcd.StartTimeout
	if force {
		wait = mgr.options.scaled(memberCallTimeout) // the handover takes several reconcile intervals
	}
	if err := mgr.deregister(ctx, s, wait); err != nil {
		if !force {
			return fmt.Errorf("cluster: leave: %w", err)
		}
		mgr.log.Warn("forcing this node to leave the cluster; evict it on another node", "err", err)
	}
	if err := mgr.forgetCluster(ctx); err != nil {
		return fmt.Errorf("cluster: leave: %w", err)
	}
	return nil
}

func (mgr *Manager) deregister(ctx context.Context, s *nodeIdentity, wait time.Duration) error {
	select {
	case <-mgr.Evicted():
		return nil // the others have forgotten it already
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	if err := mgr.setLeaving(ctx, true); err != nil {
		return err
	}
	if !s.membership().External {
		if err := mgr.handVoteOver(ctx); err != nil {
			back, cancel := context.WithTimeout(context.WithoutCancel(ctx), memberCallTimeout)
			defer cancel()
			return errors.Join(err, mgr.setLeaving(back, false))
		}
	}
	return mgr.Registry.removeMember(ctx, mgr.node)
}

func (mgr *Manager) setLeaving(ctx context.Context, leaving bool) error {
	err := store.RetryOnConflict(func() (bool, error) {
		members, err := mgr.Registry.Members(ctx)
		if err != nil {
			return false, err
		}
		if leaving && len(members) < 2 {
			return false, fmt.Errorf("%w: this is the last node: leaving removes the cluster and its database; "+
				"save the database with `lunarctl cluster save FILE` and use --force", store.ErrInUse)
		}
		_, err = store.Update(ctx, mgr.KV, store.MemberKeys+mgr.node, func(m *records.Member) ([]clientv3.Cmp, error) {
			m.Leaving = leaving
			return nil, nil
		})
		return true, err
	})
	mgr.triggerReconcile()
	return err
}

// handVoteOver waits until this node has no vote.
func (mgr *Manager) handVoteOver(ctx context.Context) error {
	for {
		own, err := mgr.Registry.Member(ctx, mgr.node) // fails briefly while the vote moves
		if m, _ := mgr.Engine.running(); err == nil && own.EtcdID == 0 && m == nil {
			return nil
		}
		if clock.Sleep(ctx, leavePoll) != nil {
			return fmt.Errorf("%w: no other node could take this node's vote in the cluster database; see `lunarctl cluster status`", store.ErrUnavailable)
		}
	}
}

// forgetCluster deletes the node's identity, its copy of the database and the cluster's sealing
// key, and reopens it as a node in no cluster.
func (mgr *Manager) forgetCluster(ctx context.Context) error {
	if err := mgr.halt(true); err != nil {
		mgr.log.Warn("the database did not stop cleanly", "err", err)
	}
	if err := dropIdentity(mgr.options.Dir); err != nil {
		return err
	}
	mgr.Keyring.identity.Store(nil)
	mgr.Keyring.revoked.set(nil)
	mgr.mu.Lock()
	mgr.evicted, mgr.isEvicted = make(chan struct{}), false
	mgr.mu.Unlock()
	return mgr.open(ctx)
}

// dropIdentity removes the cluster's files from a state directory, starting with the identity.
func dropIdentity(dir string) error {
	gone := filepath.Join(dir, identityDir+".left")
	err := errors.Join(os.RemoveAll(gone), os.Rename(filepath.Join(dir, identityDir), gone), durable.SyncFolder(dir))
	if err != nil {
		return err
	}
	return errors.Join(os.RemoveAll(gone), os.RemoveAll(filepath.Join(dir, "etcd")), os.RemoveAll(filepath.Join(dir, secretFile)))
}

// Forget does a forced Leave on the state directory of a node whose lunard cannot start, because it
// was evicted while it was down. It deletes the local copy of the database and returns the
// cluster's ID. It returns ErrLocked if a lunard runs, and ErrAlone outside a cluster.
func Forget(dir string) (id string, err error) {
	lock, err := lockDir(dir)
	if err != nil {
		return "", fmt.Errorf("cluster: leave: %w", err)
	}
	defer lock.release()
	s, err := loadIdentity(dir)
	if err == nil && s == nil {
		err = ErrAlone
	}
	if err == nil {
		id = s.membership().ID
		err = dropIdentity(dir)
	}
	if err != nil {
		return "", fmt.Errorf("cluster: leave: %w", err)
	}
	return id, nil
}

// Evict removes another node from the cluster: it deletes its record, revokes its certificates and
// gives its vote to another node. That does not cut it off from the disks, so it must be fenced or
// known to be off. Evict fails for this node itself, and if the remaining voters would lack a live
// majority.
func (mgr *Manager) Evict(ctx context.Context, node string) error {
	if err := mgr.evict(ctx, node); err != nil {
		return fmt.Errorf("cluster: evict %s: %w", node, err)
	}
	return nil
}

func (mgr *Manager) evict(ctx context.Context, node string) error {
	s := mgr.Keyring.identity.Load()
	switch {
	case s == nil:
		return ErrAlone
	case node == mgr.node:
		return fmt.Errorf("%w: a node cannot evict itself; use `lunarctl cluster leave`", store.ErrInUse)
	}
	m, err := mgr.Registry.Member(ctx, node)
	if err != nil {
		return err
	}
	if m.EtcdID != 0 {
		if err := mgr.checkQuorumWithout(ctx, s, m.EtcdID); err != nil {
			return err
		}
	}
	if err := mgr.Registry.removeMember(ctx, node); err != nil {
		return err
	}
	mgr.triggerReconcile()
	if m.EtcdID == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, store.CallTimeout)
	defer cancel()
	if _, err := mgr.KV.Etcd.MemberRemove(ctx, m.EtcdID); err != nil {
		mgr.log.Warn("cannot remove the evicted node from the voters; the leader will retry", "node", node, "err", err)
	}
	return nil
}

// checkQuorumWithout returns ErrInUse unless a majority of the voters other than id is alive.
func (mgr *Manager) checkQuorumWithout(ctx context.Context, s *nodeIdentity, id uint64) error {
	list, err := mgr.KV.Etcd.MemberList(ctx)
	if err != nil {
		return store.Unavailable(err)
	}
	members, err := mgr.Registry.Members(ctx)
	if err != nil {
		return err
	}
	voters, living := 0, 0
	pings := mgr.queryClient(s, mgr.options.scaled(pingTimeout))
	for i := range members {
		m := &members[i]
		e := byAddress(list.Members, m.Address)
		if e == nil || e.IsLearner || e.ID == id {
			continue
		}
		voters++
		p, err := pingNode(ctx, pings, m.Address)
		living += asInt(err == nil && p.Voter)
	}
	if living < majority(voters) || voters == 0 {
		return fmt.Errorf("%w: of the other %d voters, %d are up, and quorum requires %d; start the others first",
			store.ErrInUse, voters, living, max(1, majority(voters)))
	}
	return nil
}

// markEvicted closes the Evicted channel, unless the node is leaving by itself.
func (mgr *Manager) markEvicted() {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	if mgr.isEvicted || mgr.leaving.Load() {
		return
	}
	mgr.isEvicted = true
	mgr.log.Error("this node was evicted from its cluster; `lunarctl cluster leave --force` makes it standalone")
	close(mgr.evicted)
}

// Evicted returns a channel that is closed when this node learns of its eviction, which an isolated
// node may never do. Leave replaces the channel.
func (mgr *Manager) Evicted() <-chan struct{} {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	return mgr.evicted
}
