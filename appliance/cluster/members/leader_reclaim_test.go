package members

import (
	"testing"
	"time"

	"lunar/appliance/cluster/etcd"
	"lunar/internal/eventually"
)

func memberOf(db *Manager) *etcd.Member {
	m, _ := db.Engine.running()
	return m
}

const patientElection = 6 * time.Second

// newPatientCluster returns three voters with a long election timeout. The first voter leads.
func newPatientCluster(t *testing.T) (nodes []*Manager) {
	t.Helper()
	for _, name := range []string{"n1", "n2", "n3"} {
		o := nodeOptions(t, name)
		o.electionTimeout = uint(patientElection.Milliseconds())
		nodes = append(nodes, openNode(t, o))
	}
	formCluster(t, nodes)
	for _, n := range nodes {
		waitMember(t, n, (*etcd.Member).IsVoter)
		eventually.True(t, "three voters", func() bool { return len(n.Keyring.otherVoters()) == 2 })
	}
	if !memberOf(nodes[0]).IsLeader() {
		t.Fatal("n1 does not lead")
	}
	return nodes
}

// TestReturningCandidate cuts a voter off, lets it campaign in vain, and reconnects it. The cluster must have a leader
// again before Raft's election timeout.
func TestReturningCandidate(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	nodes := newPatientCluster(t)
	leader, lone := memberOf(nodes[0]), memberOf(nodes[2])
	for _, n := range nodes[:2] {
		lone.Embed.Server.CutPeer(memberOf(n).Embed.Server.MemberID())
	}
	nodes[2].Engine.ReplaceLeader(t.Context(), "n1")
	eventually.True(t, "the end of the campaign", func() bool { return !lone.Campaigning.Load() })
	mustWrite(t, nodes[0], "during the cut")

	term, returned := leader.Embed.Server.Term(), time.Now()
	for _, n := range nodes[:2] {
		lone.Embed.Server.MendPeer(memberOf(n).Embed.Server.MemberID())
	}
	eventually.True(t, "a commit in a new term", func() bool { return leader.Embed.Server.Term() > term })
	took := time.Since(returned)
	if t.Log("the election took", took); took > patientElection-time.Second || !leader.IsLeader() {
		t.Errorf("the election took %v, and n1 leads: %v", took, leader.IsLeader())
	}
	mustSee(t, nodes[2], "during the cut")
}

func TestQuorumLacksLeader(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	nodes := newPatientCluster(t)
	mayCampaign := func(n *Manager) bool { return n.Engine.quorumLacksLeader(t.Context(), memberOf(n).ID()) }
	if mayCampaign(nodes[1]) {
		t.Error("n2 would depose the leader that the other voters follow")
	}
	must(t, nodes[2].Close())
	if !mayCampaign(nodes[0]) {
		t.Error("two of three voters are no quorum")
	}
	must(t, nodes[1].Close())
	if mayCampaign(nodes[0]) {
		t.Error("one of three voters is a quorum")
	}
}
