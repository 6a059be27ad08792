package export

import (
	"context"
	"errors"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/node/lease"
	"lunar/datapath/volume"
)

var errNotInContact = errors.New("this node has no contact with the cluster")

// otherNodes is the exchange of acknowledgements with the other nodes that serve a unit.
type otherNodes interface {
	inContact() bool
	// incarnation has the number 0 while there is no session.
	incarnation() sessionIncarnation
	// count returns the number of members that serve units, including this node.
	count() int
	// bind returns the lease of the acknowledgements that count, and that need not be repeated.
	bind(ctx context.Context) (elections.AckLease, error)
	acknowledge(ctx context.Context, acks ...elections.Acknowledgement) (elections.AckLease, error)
	leave(ctx context.Context, naa string) error
	// awaitApplied waits until the record is in force on the nodes that have a session.
	awaitApplied(ctx context.Context, naa string, revision int64) error
	// awaitPreemption and awaitReset wait until each node has ended the commands that the record aborts,
	// or can no longer write.
	awaitPreemption(ctx context.Context, naa string, revision int64) error
	awaitReset(ctx context.Context, naa string, revision int64) error
}

// sessionIncarnation identifies an incarnation also across a change of the cluster.
type sessionIncarnation struct {
	session *elections.Session
	number  uint64
}

// clusterNodes implements otherNodes with the current membership. Outside a cluster there is nobody to
// tell or to wait for.
type clusterNodes struct {
	membership *lease.Manager
}

// ifShared calls do if this node is in a cluster.
func (c clusterNodes) ifShared(do func(*lease.Membership) error) error {
	m := c.membership.Current()
	if m == nil || !m.Shared {
		return nil
	}
	select {
	case <-m.Ready():
		return do(m)
	default:
		return elections.ErrSessionLost
	}
}

func (c clusterNodes) inContact() bool {
	m := c.membership.Current()
	return m != nil && c.membership.CheckReady() == nil && !m.Isolated() && m.Session.Incarnation() != 0
}

func (c clusterNodes) incarnation() (now sessionIncarnation) {
	_ = c.ifShared(func(m *lease.Membership) error {
		now = sessionIncarnation{m.Session, m.Session.Incarnation()}
		return nil
	})
	return now
}

func (c clusterNodes) count() int {
	if m := c.membership.Current(); m != nil {
		return 1 + len(m.Others())
	}
	return 1
}

func (c clusterNodes) bind(ctx context.Context) (id elections.AckLease, err error) {
	err = c.ifShared(func(m *lease.Membership) (err error) {
		id, err = m.Session.BindAcknowledgements(ctx)
		return err
	})
	return id, err
}

func (c clusterNodes) acknowledge(
	ctx context.Context, acks ...elections.Acknowledgement,
) (id elections.AckLease, err error) {
	err = c.ifShared(func(m *lease.Membership) (err error) {
		id, err = m.Session.AckReservations(ctx, acks...)
		return err
	})
	return id, err
}

func (c clusterNodes) leave(ctx context.Context, naa string) error {
	return c.ifShared(func(m *lease.Membership) error { return m.Session.LeaveReservations(ctx, naa) })
}

func (c clusterNodes) awaitApplied(ctx context.Context, naa string, revision int64) error {
	return c.ifShared(func(m *lease.Membership) error { return m.Session.AwaitReservations(ctx, naa, revision) })
}

func (c clusterNodes) awaitPreemption(ctx context.Context, naa string, revision int64) error {
	return c.awaitAbort(ctx, elections.Abort{NAA: naa, Revision: revision})
}

func (c clusterNodes) awaitReset(ctx context.Context, naa string, revision int64) error {
	return c.awaitAbort(ctx, elections.Abort{NAA: naa, Revision: revision, Reset: true})
}

func (c clusterNodes) awaitAbort(ctx context.Context, a elections.Abort) error {
	return c.ifShared(func(m *lease.Membership) error {
		a.Grace = volume.MaxWriteWait
		for _, member := range m.Others() {
			a.Nodes = append(a.Nodes, member.Name)
		}
		return m.Elections.AwaitAbort(ctx, a)
	})
}
