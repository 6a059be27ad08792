package members

import (
	"context"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"lunar/appliance/cluster/etcd"
	"lunar/internal/clock"
)

// Timing of an election that ReplaceLeader starts.
const (
	candidateStagger = 60 * time.Millisecond // between voters, so that their votes do not split
	electionWait     = 300 * time.Millisecond
	electionPoll     = 2 * time.Millisecond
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
	was := server.Leader()
	if leader := server.Cluster().Member(was); leader == nil || leader.Name != lost {
		return
	}
	var turn time.Duration
	for _, o := range server.Cluster().Members() {
		if !o.IsLearner && o.ID != was && o.ID < server.MemberID() {
			turn += candidateStagger
		}
	}
	ctx, cancel := context.WithTimeout(ctx, turn+electionWait)
	defer cancel()
	stood := false
	for began := time.Now(); server.Leader() == was || server.Leader() == 0; {
		if !stood && time.Since(began) >= turn {
			stood = true
			err := server.Process(ctx, &raftpb.Message{Type: raftpb.MsgTimeoutNow.Enum(), From: new(uint64(was)), To: new(m.ID())})
			eng.log.Info("the leader of the database is lost: this node stands for election", "leader", lost, "err", err)
		}
		if clock.Sleep(ctx, electionPoll) != nil {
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

// resetStalledPeers closes stalled peer connections whenever there is no leader, until ctx ends.
func (eng *Engine) resetStalledPeers(ctx context.Context) {
	tick := time.NewTicker(leaderPoll)
	defer tick.Stop()
	for silent := 0; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		m, _ := eng.running()
		if silent++; m == nil || m.Embed.Server.Leader() != 0 {
			silent = 0
		}
		if silent == 0 || silent%pollsPerClose != 0 {
			continue
		}
		if n, err := etcd.CloseSilent(peerPort, peerSilent); n > 0 || err != nil {
			eng.log.Debug("connections to other members were closed: nothing passes", "connections", n, "err", err)
		}
	}
}
