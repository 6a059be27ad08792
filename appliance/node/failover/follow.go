package failover

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
	"lunar/datapath/protocol"
	"lunar/datapath/volume"
	"lunar/datapath/wire"
	"lunar/datapath/wire/mux"
	"lunar/netft/peerconn"
)

// remoteCoordinator holds the connections to a volume's coordinator on another node.
type remoteCoordinator struct {
	node        string
	epoch       uint64
	incarnation uint64 // of this node, when it dialed
	followed    bool   // the last Follow succeeded, so the term is acknowledged
	calls       *wire.Client
	data        *mux.DataPath
}

// dial returns the clients for coordinator c. They connect in the background.
func (mgr *Manager) dial(volumeID string, c elections.Coordinator, address string) (_ *remoteCoordinator, err error) {
	self, incarnation := protocol.NodeID(mgr.deps.Node), mgr.deps.Membership.Incarnation()
	r := &remoteCoordinator{node: c.Node, epoch: c.Epoch, incarnation: incarnation}
	tls, err := mgr.deps.DB.ClientTLS(c.Node)
	if err != nil {
		return nil, err
	}
	serverID := fmt.Sprint(c.Node, " ", c.Incarnation)
	r.data, err = mgr.redirector.DataPath(serverID, mux.DataPathOptions{
		Address: net.JoinHostPort(address, strconv.Itoa(lease.NBDPort)), TLS: tls, Volume: volumeID,
		Node: self, Incarnation: incarnation, Wrap: peerconn.Outgoing,
	})
	if err != nil {
		return nil, err
	}
	r.calls, err = wire.Dial(wire.ClientOptions{
		Address: net.JoinHostPort(address, strconv.Itoa(lease.LayoutPort)), TLS: tls, Volume: volumeID, Epoch: c.Epoch,
		Node: self, Incarnation: incarnation, Data: r.data, Sentinels: coordinator.Sentinels(), Log: mgr.deps.Log,
		Dial: mgr.dialer(c), Timing: mgr.deps.Membership.WireTiming(),
		Pool: &mgr.links, ServerID: serverID,
	})
	if err != nil {
		return nil, errors.Join(err, r.data.Close())
	}
	return r, nil
}

// dialer returns the dial function for c's node. A refused connection means that lunard has died
// there, so it reports the node as suspect.
func (mgr *Manager) dialer(c elections.Coordinator) func(ctx context.Context, address string) (net.Conn, error) {
	dial := wire.DialTCP(mgr.deps.Membership.PeerSilence())
	return func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := dial(ctx, address)
		if errors.Is(err, unix.ECONNREFUSED) {
			mgr.deps.Membership.Suspect(c.Node, c.Incarnation) //nolint:contextcheck // it outlives the connection that failed
		}
		return peerconn.Outgoing(conn), err
	}
}

func (r *remoteCoordinator) close() error { return errors.Join(r.calls.Close(), r.data.Close()) }

// follow points the volume's data path at the last observed coordinator.
func (pt *Participant) follow(ctx context.Context) error {
	pt.mu.Lock()
	seen, own := pt.seen, pt.own
	pt.mu.Unlock()
	att, release := pt.v.Borrow()
	if att == nil {
		return nil
	}
	defer release()
	c := seen.Coordinator
	switch chooseFollow(followFacts{self: pt.mgr.deps.Node, mounted: own != nil, seen: c}) {
	case followOwn:
	case followNobody:
		att.IO.OrphanAfterAnswers()
	case followLater:
		if c.Epoch > att.IO.Status().Epoch {
			// The vacancy may have passed unseen. Writes should wait for the new coordinator, not
			// time out on the old one: each BUSY uses up one of an initiator's few retries.
			att.IO.OrphanAfterAnswers()
		}
	case followOther:
		if !pt.remote.serves(att.IO, *c, pt.mgr.deps.Membership.Incarnation()) {
			return pt.followRemote(ctx, att, *c)
		}
	}
	return nil
}

// serves reports whether vol follows c through r, under the given incarnation of this node. r may be nil.
func (r *remoteCoordinator) serves(vol *volume.Volume, c elections.Coordinator, incarnation uint64) bool {
	return r.matches(c, incarnation) && r.followed && vol.Status().Epoch == c.Epoch && !vol.Status().Orphan
}

func isMounted(s elections.TermState) bool {
	return s == elections.StateMounted || s == elections.StateOpen
}

func (pt *Participant) followRemote(ctx context.Context, att *volumes.Attachment, c elections.Coordinator) error {
	vol := att.IO
	// StopIO misses a volume that comes online after it. Without a coordinator, that volume can do no I/O.
	if !pt.mgr.deps.Membership.Current().Guarded() && vol.Status().Reason&volume.LeaseLost == 0 {
		return fmt.Errorf("follow node %s: %w", c.Node, elections.ErrSessionLost)
	}
	address, ok := pt.mgr.deps.Membership.AddressOf(c.Node)
	if !ok {
		return fmt.Errorf("volume %s: its coordinator %s is not a member known to this node", pt.v.Name(), c.Node)
	}
	limited, cancel := pt.termContext(ctx, c)
	defer cancel()
	if err := pt.confirmDisk(limited, att, confirmedTerm{pt.mgr.deps.Membership.Incarnation(), c.Epoch}); err != nil {
		return fmt.Errorf("follow node %s: %w", c.Node, err)
	}
	was := pt.remote
	if was.matches(c, pt.mgr.deps.Membership.Incarnation()) {
		return pt.followVia(limited, vol, c, was, func() {})
	}
	if was != nil && was.epoch == c.Epoch {
		return pt.followAsNewIncarnation(limited, vol, c, address)
	}
	next, err := pt.mgr.dial(pt.v.ID, c, address)
	if err != nil {
		return fmt.Errorf("volume %s: coordinator %s: %w", pt.v.Name(), c.Node, err)
	}
	err = pt.followVia(limited, vol, c, next, func() {})
	pt.remote = next // even after an error, because some images may use it already
	if was != nil {
		err = errors.Join(err, was.close())
	}
	return err
}

// followAsNewIncarnation replaces the connections of this node's previous incarnation to the same coordinator.
//
// A Hello from a new incarnation makes the coordinator drop this node's grants, so no I/O may be in flight under them.
// The pause ends with the coordinator's first answer, since from then on the previous incarnation can attach nothing.
// Each image stays paused until an attach that began after the pause has succeeded, but does not wait for other images.
func (pt *Participant) followAsNewIncarnation(
	ctx context.Context, vol *volume.Volume, c elections.Coordinator, address string,
) error {
	resume := sync.OnceFunc(func() { vol.Resume(volume.InitialisingLayout) })
	defer resume() // a Suspend that fails leaves the volume paused too
	if err := vol.Suspend(ctx, volume.InitialisingLayout); err != nil {
		return err
	}
	next, err := pt.mgr.dial(pt.v.ID, c, address)
	if err != nil {
		return fmt.Errorf("volume %s: coordinator %s: %w", pt.v.Name(), c.Node, err)
	}
	closePrevious := sync.OnceValue(pt.remote.close)
	err = pt.followVia(ctx, vol, c, next, func() {
		_ = closePrevious() // returned below
		resume()
	})
	pt.remote = next // even after an error, because some images may use it already
	return errors.Join(err, closePrevious())
}

// matches reports whether r connects the given incarnation of this node to c. r may be nil.
func (r *remoteCoordinator) matches(c elections.Coordinator, incarnation uint64) bool {
	return r != nil && r.node == c.Node && r.epoch == c.Epoch && r.incarnation == incarnation
}

func (pt *Participant) followVia(
	ctx context.Context, vol *volume.Volume, c elections.Coordinator, r *remoteCoordinator, answered func(),
) error {
	err := vol.FollowAndNotify(ctx, r.calls, answered)
	r.followed = err == nil
	if r.followed {
		pt.mgr.followed.add(pt.v.ID)
	}
	pt.renewIfExpelled(err, c)
	return err
}

// termContext returns a context that ends after followLimit, or when a change of c's term is
// observed.
func (pt *Participant) termContext(ctx context.Context, c elections.Coordinator) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, followLimit)
	pt.mu.Lock()
	defer pt.mu.Unlock()
	if pt.seen.Coordinator == nil || pt.seen.Coordinator.Epoch != c.Epoch {
		cancel()
	}
	pt.interrupt = cancel
	return ctx, cancel
}

// expelledAfter is how long the current coordinator may refuse this node before the node concludes
// that it was expelled.
const expelledAfter = 3 * time.Second

// renewIfExpelled starts a new incarnation of this node if the current coordinator has expelled the
// last one.
func (pt *Participant) renewIfExpelled(err error, c elections.Coordinator) {
	if !errors.Is(err, protocol.ErrStale) || pt.KnownEpoch() != c.Epoch {
		pt.refusedSince = time.Time{}
		return
	}
	if pt.refusedSince.IsZero() {
		pt.refusedSince = time.Now()
	}
	if time.Since(pt.refusedSince) > expelledAfter {
		pt.refusedSince = time.Time{}
		pt.mgr.deps.Membership.Current().Session.Renew("the coordinator of volume " + pt.v.Name() + " has expelled it")
	}
}

// detachLimit bounds the wait of a volume that goes offline for a coordinator that does not answer.
const detachLimit = time.Second

// sendDetaches tells a remote coordinator of the images that were closed while the volume did not follow it. ctx may
// have ended.
func (pt *Participant) sendDetaches(ctx context.Context) {
	att, release := pt.v.TryBorrow()
	defer release()
	if att == nil || pt.remote == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), detachLimit)
	defer cancel()
	att.IO.SendDetaches(ctx, pt.remote.calls)
}

// unfollow closes the connections to a remote coordinator.
func (pt *Participant) unfollow() {
	if pt.remote == nil {
		return
	}
	if err := pt.remote.close(); err != nil {
		pt.log.Warn("the connection to the coordinator was not closed", "node", pt.remote.node, "error", err)
	}
	pt.remote = nil
}
