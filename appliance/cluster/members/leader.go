package members

import (
	"cmp"
	"context"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"lunar/appliance/cluster/etcd"
	"lunar/internal/clock"
)

const (
	electionWait = 300 * time.Millisecond // after the voter's first turn
	electionPoll = 2 * time.Millisecond
)

// ReplaceLeader begins an election now if the lost node leads the database, instead of after the
// election timeout, and waits briefly for its result. It does nothing on a node without a vote.
//
// It gives the member the message of a leadership transfer. Raft is safe whenever an election
// begins, so a caller that is wrong costs one change of the leader.
func (eng *Engine) ReplaceLeader(ctx context.Context, lost string) {
	m, _ := eng.running()
	if m == nil || !m.Alive() || !m.IsVoter() {
		return
	}
	server := m.Embed.Server
	term := server.Term()
	// Another voter's campaign may have ended the leader's term already.
	was := cmp.Or(server.Leader(), types.ID(eng.recentLeader.Load()))
	if leader := server.Cluster().Member(was); leader == nil || leader.Name != lost || was == server.MemberID() {
		return
	}
	c := candidacy{self: m.ID(), lost: uint64(was), lostTerm: term, voters: 1}
	for _, o := range server.Cluster().Members() {
		if !o.IsLearner && o.ID != was && o.ID != server.MemberID() {
			c.voters++
			if o.ID < server.MemberID() {
				c.rank++
			}
		}
	}
	if !m.Campaigning.Swap(true) {
		server.GoAttach(func() { eng.standForElection(context.WithoutCancel(ctx), m, c, lost) })
	}
	waiting, cancel := context.WithTimeout(ctx, eng.options.scaled(c.firstTurn()+electionWait))
	defer cancel()
	for server.Leader() == was || server.Leader() == 0 {
		if clock.Sleep(waiting, eng.options.scaled(electionPoll)) != nil {
			return
		}
	}
}

// standForElection takes the member's turns in both rounds.
func (eng *Engine) standForElection(ctx context.Context, m *etcd.Member, c candidacy, lost string) {
	defer m.Campaigning.Store(false)
	ctx, cancel := context.WithTimeout(ctx, eng.options.scaled(c.duration()))
	defer cancel()
	server := m.Embed.Server
	for began := time.Now(); ctx.Err() == nil; {
		elapsed := time.Since(began) / time.Duration(eng.options.slowdown())
		if message := c.campaign(elapsed, server.Lead()); message != nil {
			err := server.Process(ctx, message)
			eng.log.Info("the leader of the database is lost: this node is starting an election",
				"leader", lost, "err", err)
		}
		select {
		case <-time.After(eng.options.scaled(electionPoll)):
		case <-server.StoppingNotify():
			return
		}
	}
}

// etcd's peer connections have no effective timeout and survive a network outage. Afterwards TCP
// retransmits only when its backed-off timer fires, so an outage of 10 s costs up to 15 s more. A
// member without a leader therefore closes its stalled connections, and etcd redials ten times a
// second.
const (
	leaderPoll    = 100 * time.Millisecond
	pollsPerClose = 2               // consecutive polls without a leader
	peerSilent    = 2 * time.Second // longer than etcd's link heartbeat of 1.7 s
)

// pollsToForget is the number of polls without a leader after which recentLeader is cleared. A member that was cut off
// for longer must not force an election on its return.
const pollsToForget = 5

// watchLeader maintains recentLeader until ctx ends. Whenever there is no leader, it closes stalled peer connections
// and lets a deposed leader campaign.
func (eng *Engine) watchLeader(ctx context.Context) {
	wasLeader := false
	silent := 0
	for range clock.Ticks(ctx, eng.options.scaled(leaderPoll)) {
		m, _ := eng.running()
		var leader types.ID
		if m != nil {
			leader = m.Embed.Server.Leader()
		}
		if silent++; m == nil || leader != 0 {
			silent = 0
		}
		if silent == 0 || silent == pollsToForget {
			eng.recentLeader.Store(uint64(leader))
		}
		if silent == 0 {
			wasLeader = m != nil && uint64(leader) == m.ID()
		} else if wasLeader && isReclaimDue(silent, m.Transferring.Load()) {
			m.Embed.Server.GoAttach(func() { eng.reclaimLeadership(ctx, m) })
		}
		if silent == 0 || silent%pollsPerClose != 0 {
			continue
		}
		if n, err := etcd.CloseSilent(peerPort, eng.options.scaled(peerSilent)); n > 0 || err != nil {
			eng.log.Debug("connections to other members were closed: nothing passes", "connections", n, "err", err)
		}
	}
}
