package members

import (
	"context"
	"fmt"
	"hash/crc32"
	"sync"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/internal/querytimeout"
)

// Status is the cluster as this node sees it.
type Status struct {
	ID         string // "": in no cluster
	Node       string
	Address    string
	Members    []MemberStatus
	Voters     int // of the database
	LiveVoters int // voters that answer this node
	Leader     string
	Full       bool // the database refuses to grow
	Advice     []Advice
}

// Advice says what a user should do. The ID is part of an alert's key, and never changes.
type Advice struct{ ID, Text string }

// badDiskID returns the ID of the advice about a node's state disk. The sentence is only the input of the checksum that
// released keys contain.
func badDiskID(node string) string {
	seed := "The disk of the state directory of node " + node +
		" is nearly full or fails: free some space there, or replace it."
	return fmt.Sprintf("%08x", crc32.ChecksumIEEE([]byte(seed)))
}

// RaftRole is a member's role in the database.
type RaftRole string

// The roles of a member.
const (
	RaftVoter   RaftRole = "voter"
	RaftLearner RaftRole = "learner" // becomes a voter when it has caught up
	RaftClient  RaftRole = "client"
)

// MemberStatus is a member's record with its state as seen from this node.
type MemberStatus struct {
	records.Member
	RaftRole RaftRole
	Alive    bool // it answers on NodePort

	badDisk bool
}

// Status pings every member. If the database does not answer, it returns ErrUnavailable together
// with the locally known fields.
func (mgr *Manager) Status(ctx context.Context) (Status, error) {
	st := Status{Node: mgr.node, Full: mgr.Engine.diskLow.Load()}
	s := mgr.Keyring.identity.Load()
	if s == nil {
		return st, nil
	}
	id := s.membership()
	st.ID, st.Address = id.ID, id.Address
	ctx, cancel := context.WithTimeout(ctx, querytimeout.Of(ctx, mgr.options.scaled(memberCallTimeout)))
	defer cancel()
	members, err := mgr.Registry.Members(ctx)
	if err != nil {
		return st, fmt.Errorf("cluster: status: %w", err)
	}
	var list []*etcdserverpb.Member
	if !id.External {
		resp, err := mgr.KV.Etcd.MemberList(ctx)
		if err != nil {
			return st, fmt.Errorf("cluster: status: %w", store.Unavailable(err))
		}
		list = resp.Members
	}
	st.Members = mgr.pingMembers(ctx, s, members, list)
	st.Leader = mgr.Engine.leaderName(list)
	st.summarize(id.External)
	return st, nil
}

func (mgr *Manager) pingMembers(ctx context.Context, s *nodeIdentity, members []records.Member, list []*etcdserverpb.Member) []MemberStatus {
	out := make([]MemberStatus, len(members))
	pings := mgr.queryClient(s, querytimeout.Of(ctx, mgr.options.scaled(pingTimeout)))
	var all sync.WaitGroup
	for i := range members {
		m := &out[i]
		m.Member, m.RaftRole = members[i], RaftClient
		if e := byAddress(list, m.Address); e != nil {
			m.RaftRole = RaftVoter
			if e.IsLearner {
				m.RaftRole = RaftLearner
			}
		}
		all.Go(func() {
			p, err := pingNode(ctx, pings, m.Address)
			m.badDisk = p.BadDisk
			m.Alive = err == nil && p.Node == m.Name && (p.Voter || m.RaftRole != RaftVoter)
		})
	}
	all.Wait()
	return out
}

// leaderName returns the name of etcd's leader, or "" if it is unknown or no member runs here.
func (eng *Engine) leaderName(list []*etcdserverpb.Member) string {
	m, _ := eng.running()
	if m == nil {
		return ""
	}
	for _, e := range list {
		if e.ID == m.Embed.Server.Lead() {
			return e.Name
		}
	}
	return ""
}

func (st *Status) summarize(external bool) {
	nodes, witnesses := 0, 0
	for i := range st.Members {
		m := &st.Members[i]
		st.Voters += asInt(m.RaftRole == RaftVoter)
		st.LiveVoters += asInt(m.RaftRole == RaftVoter && m.Alive)
		witnesses += asInt(m.Witness())
		nodes += asInt(!m.Witness())
		if m.badDisk && (m.Name != st.Node || !st.Full) {
			st.Advice = append(st.Advice, Advice{badDiskID(m.Name), "The disk of the state directory of node " +
				m.Name + " is nearly full or fails: free some space there, or replace it."})
		}
	}
	if !external && nodes == 2 && witnesses == 0 {
		st.Advice = append(st.Advice, Advice{"540ad2d0", "A two-node cluster may lose quorum when one node fails: " +
			"add a witness on any third machine, or a third node."})
	}
	if st.Full {
		st.Advice = append(st.Advice,
			Advice{"e31968b7", "The disk of the state directory is nearly full: free some space there."})
	}
}
