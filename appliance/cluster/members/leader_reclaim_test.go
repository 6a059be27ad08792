package members

import (
	"fmt"
	"slices"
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

// newPatientCluster returns the voters of a cluster with a long election timeout. The first voter leads.
func newPatientCluster(t *testing.T, size int) []*Manager {
	t.Helper()
	var nodes []*Manager
	for i := range size {
		o := nodeOptions(t, fmt.Sprint("n", i+1))
		o.electionTimeout = uint(patientElection.Milliseconds())
		nodes = append(nodes, openNode(t, o))
	}
	formCluster(t, nodes)
	var voters []*Manager
	eventually.True(t, "the voters", func() bool {
		voters = slices.DeleteFunc(slices.Clone(nodes), func(n *Manager) bool {
			m := memberOf(n)
			return m == nil || !m.IsVoter()
		})
		return len(voters) == voterCount(size)
	})
	for _, n := range voters {
		eventually.True(t, "all voters", func() bool { return len(n.Keyring.otherVoters()) == len(voters)-1 })
	}
	if !memberOf(nodes[0]).IsLeader() {
		t.Fatal("n1 does not lead")
	}
	return voters
}

// TestReturningCandidate cuts a voter off, lets it campaign in vain, and reconnects it. The cluster must have a leader
// again before Raft's election timeout.
func TestReturningCandidate(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	checkReturningCandidate(t, newPatientCluster(t, 3))
}

// With five voters the deposed leader needs the votes of two followers that have recently heard from it.
func TestReturningCandidateAmongFive(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	checkReturningCandidate(t, newPatientCluster(t, 7))
}

func checkReturningCandidate(t *testing.T, nodes []*Manager) {
	t.Helper()
	others, last := nodes[:len(nodes)-1], nodes[len(nodes)-1]
	leader, lone := memberOf(nodes[0]), memberOf(last)
	for _, n := range others {
		lone.Embed.Server.CutPeer(memberOf(n).Embed.Server.MemberID())
	}
	last.Engine.ReplaceLeader(t.Context(), "n1")
	eventually.True(t, "the end of the campaign", func() bool { return !lone.Campaigning.Load() })
	mustWrite(t, nodes[0], "during the cut")

	term, returned := leader.Embed.Server.Term(), time.Now()
	for _, n := range others {
		lone.Embed.Server.MendPeer(memberOf(n).Embed.Server.MemberID())
	}
	eventually.True(t, "a commit in a new term", func() bool { return leader.Embed.Server.Term() > term })
	took := time.Since(returned)
	if t.Log("the election took", took); took > patientElection-time.Second || !leader.IsLeader() {
		t.Errorf("the election took %v, and n1 leads: %v", took, leader.IsLeader())
	}
	mustSee(t, last, "during the cut")
}

func TestQuorumLacksLeader(t *testing.T) {
	t.Parallel()
	if !inOwnProcess(t, checkLeaks) {
		return
	}
	nodes := newPatientCluster(t, 3)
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
