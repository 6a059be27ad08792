package mirror

import (
	"context"
	"fmt"
	"time"

	"lunar/datapath/drbd"
)

// refusalLimit is how long a node without a session has to show that its kernel still runs.
const refusalLimit = 400 * time.Millisecond

// BeginTrim gives the peer's disk more time until the caller has called end and the discards are complete. A trim can
// queue gigabytes of discards, which the peer executes one at a time.
func (k *Keeper) BeginTrim(ctx context.Context) (end func(), err error) {
	if err := k.takeTurn(ctx); err != nil {
		return nil, err
	}
	defer k.endTurn()
	k.trims.Add(1)
	end = func() { k.trims.Add(-1) }
	f, err := k.protocol.observe(k.record())
	if err == nil {
		err = k.followTrims(ctx, f.peer())
	}
	if err != nil {
		end()
		return nil, fmt.Errorf("prepare the mirror for a trim: %w", err)
	}
	return end, nil
}

// followTrims sets the timeout of the peer's disk. The caller holds the keeper's turn.
//
// Recent kernels return from FITRIM before its discards are complete, and do not count pending discards. So the timeout
// stays long until no discard has been completed for the whole of that timeout.
func (k *Keeper) followTrims(ctx context.Context, peer string) error {
	t := &k.tasks
	if k.trims.Load() == 0 && time.Since(t.discarded) >= drbd.MaxDiskTimeout {
		return k.restoreTimeout(ctx, peer)
	}
	if discards := k.resource.Discards(); k.trims.Load() > 0 || discards != t.discards {
		t.discards = discards
		t.discarded = time.Now()
	}
	if k.isLost(ctx, peer) { // otherwise each new connection would be cut
		return nil
	}
	t.longTimeout = true
	return k.resource.SetDiskTimeout(ctx, drbd.MaxDiskTimeout)
}

// restoreTimeout ends the timeout of a trim. That change waits for DRBD's sender, which a lost peer can block. So a
// silent peer first gets time to lose its session. A loss within the last heartbeat's validity still takes the long
// timeout to detect.
func (k *Keeper) restoreTimeout(ctx context.Context, peer string) error {
	t, usual := &k.tasks, k.host.linkTimeout()
	if t.longTimeout && !k.host.Membership.Hears(peer) && time.Since(t.discarded) < drbd.MaxDiskTimeout+2*usual {
		return nil
	}
	if err := k.resource.SetDiskTimeout(ctx, usual); err != nil {
		return err
	}
	t.longTimeout = false
	return nil
}

// cutLostPeer disconnects from a node that is lost during the timeout of a trim. Under large writes, DRBD would take
// that whole timeout to detect the loss. The next connection has the usual timeout.
func (k *Keeper) cutLostPeer(ctx context.Context, peer string) error {
	if err := k.resource.Disconnect(ctx); err != nil {
		return fmt.Errorf("disconnect from the lost node %s: %w", peer, err)
	}
	k.tasks.longTimeout = false
	k.log.Info("disconnected the mirror's link, because the other node was lost during a trim", "peer", peer)
	return nil
}

// isLost reports whether a node has neither a session nor a kernel that answers. Without eBPF, its heartbeats end with
// lunard, but its kernel still refuses connections.
func (k *Keeper) isLost(ctx context.Context, node string) bool {
	membership := k.host.Membership
	if membership.HasSession(node) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, refusalLimit)
	defer cancel()
	return membership.AwaitRefusal(ctx, node) != nil && !membership.Hears(node)
}
