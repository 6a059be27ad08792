package lease

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/config"
	"lunar/appliance/node/fence"
	"lunar/datapath/protocol"
)

// viewLimit bounds the read of a fresh view by LastView.
const viewLimit = time.Second

// View reads the current state of the elections from the database.
func (mgr *Manager) View(ctx context.Context) (*elections.View, error) {
	e, err := mgr.Elections(ctx)
	if err != nil {
		return nil, err
	}
	return e.View(ctx)
}

// LastView reads the state of the elections. If that fails, it returns the last known state.
func (mgr *Manager) LastView(ctx context.Context) *elections.View {
	ctx, cancel := context.WithTimeout(ctx, viewLimit)
	defer cancel()
	if v, err := mgr.View(ctx); err == nil {
		return v
	}
	if m := mgr.Current(); m != nil {
		return m.View()
	}
	return &elections.View{}
}

// ViewPoll is the interval of polls that wait for the view to change.
const ViewPoll = 20 * time.Millisecond

// NodePoll is the interval of polls that wait for a node.
const NodePoll = 50 * time.Millisecond

// viewTimeout wraps the context's error when AwaitView gives up.
type viewTimeout struct{ error }

func (t viewTimeout) Unwrap() error { return t.error }

// IsViewTimeout reports whether AwaitView gave up waiting.
func IsViewTimeout(err error) bool {
	var timeout viewTimeout
	return errors.As(err, &timeout)
}

// AwaitView polls the elections until done returns true, for at most limit. It returns the last
// view that it passed to done.
func AwaitView(
	ctx context.Context, e *elections.Coordinators, limit time.Duration, done func(*elections.View) bool,
) (*elections.View, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	tick := time.NewTicker(ViewPoll)
	defer tick.Stop()
	for {
		view, err := e.View(ctx)
		if err != nil || done(view) {
			return view, err
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return view, viewTimeout{ctx.Err()}
		}
	}
}

// IsPresent reads from the database whether a node has a session.
func (m *Membership) IsPresent(ctx context.Context, node string) (bool, error) {
	view, err := m.Elections.View(ctx)
	if err != nil {
		return false, err
	}
	_, ok := view.Nodes[node]
	return ok, nil
}

// HasSession reports whether a node is present in the last known view.
func (mgr *Manager) HasSession(name string) bool {
	m := mgr.Current()
	if m == nil {
		return false
	}
	_, ok := m.View().Nodes[name]
	return ok
}

// OthersServe reports whether the last known view has another node that can serve initiators.
func (mgr *Manager) OthersServe() bool {
	m := mgr.Current()
	if m == nil || !m.Shared {
		return false
	}
	present := m.View().Nodes
	return slices.ContainsFunc(m.Others(), func(o records.Member) bool { _, ok := present[o.Name]; return ok })
}

// LayoutHolders returns the other nodes, which may hold layouts of earlier terms.
func (mgr *Manager) LayoutHolders() []protocol.NodeID {
	var out []protocol.NodeID
	for _, o := range mgr.Current().Others() {
		out = append(out, protocol.NodeID(o.Name))
	}
	return out
}

// NumberOf returns a member's number, or 0 if it is not known.
func (mgr *Manager) NumberOf(node string) uint16 {
	for _, o := range mgr.Current().Members() {
		if o.Name == node {
			return o.Number
		}
	}
	return 0
}

// AddressOf returns a member's cluster address, and whether the member is known.
func (mgr *Manager) AddressOf(node string) (string, bool) {
	for _, o := range mgr.Current().Members() {
		if o.Name == node {
			return o.Address, true
		}
	}
	return "", false
}

// Admitted implements fence.Admission with a fresh read of the database.
func (mgr *Manager) Admitted(ctx context.Context, node fence.Node) (bool, error) {
	view, err := mgr.Current().Elections.View(ctx)
	if err != nil {
		return false, err
	}
	present, ok := view.Nodes[node.Name]
	return ok && present.Incarnation&math.MaxUint32 == uint64(node.Incarnation), nil
}

// PresentNodes reads from the database which nodes have a session.
func (mgr *Manager) PresentNodes(ctx context.Context) (nodes []fence.Node, err error) {
	view, err := mgr.Current().Elections.View(ctx)
	if err != nil {
		return nil, err
	}
	for name, p := range view.Nodes {
		number := mgr.NumberOf(name)
		if number == 0 {
			return nil, fmt.Errorf("node %s is not known here yet", name)
		}
		nodes = append(nodes, fence.Node{Name: name, Number: number, Incarnation: uint32(p.Incarnation)})
	}
	return nodes, nil
}

// HasLeft reports whether an absent incarnation of the member with that number has left in order.
func (mgr *Manager) HasLeft(ctx context.Context, number uint16, incarnation uint32) bool {
	m := mgr.Current()
	for _, o := range m.Others() {
		if o.Number == number {
			return m.Elections.LeftInOrder(ctx, o.Name, uint64(incarnation))
		}
	}
	return false
}

// AbsentMembers lists the members that may have volumes and are not present.
func (mgr *Manager) AbsentMembers(ctx context.Context) (names []string, err error) {
	m := mgr.Current()
	view, err := m.Elections.View(ctx)
	if err != nil {
		return []string{"the database"}, err
	}
	for _, o := range m.Others() {
		if _, present := view.Nodes[o.Name]; !present && !o.Witness() {
			names = append(names, o.Name)
		}
	}
	return names, nil
}

// StandaloneStatus returns the member status that a node in no cluster shows for itself.
func (mgr *Manager) StandaloneStatus() members.MemberStatus {
	return members.MemberStatus{
		Member: records.Member{Name: mgr.deps.Node, Address: mgr.deps.DB.Address(), Role: config.RoleNode}, RaftRole: members.RaftVoter, Alive: true,
	}
}
