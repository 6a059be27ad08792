package members

import (
	"context"
	"net/http"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"lunar/appliance/cluster/etcd"
)

// lateAnswerWait is how long the remaining voters may take to report a successor once a majority has answered.
const lateAnswerWait = 30 * time.Millisecond

// isReclaimDue reports whether a deposed leader campaigns after that many polls without a leader. The first attempt
// leaves another voter's campaign its campaignTime, and a planned transfer gets more. Later attempts cover a second
// term that arrives during the campaign. Raft ignores an attempt while the member is a candidate.
func isReclaimDue(polls int, transferring bool) bool {
	const first, second, third = 4, 7, 10
	return polls == first && !transferring || polls == second || polls == third
}

// reclaimLeadership starts a campaign of a leader that was deposed and has no successor.
//
// A voter that campaigned while it was cut off returns with a higher term. The term deposes the leader, but the voter's
// log is too old to win, and Raft's election timeout can outlast the sessions of all healthy nodes. The deposed leader
// knows the new term and has the longest log, so it wins at once.
//
// A leader that has lost its quorum must not campaign, or it would return with a higher term itself.
func (eng *Engine) reclaimLeadership(ctx context.Context, m *etcd.Member) {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	if !m.Alive() || !m.IsVoter() || m.Stalled.Load() || !eng.quorumLacksLeader(ctx, m.ID()) {
		return
	}
	if server := m.Embed.Server; server.Lead() == 0 {
		err := server.Process(ctx, &raftpb.Message{Type: raftpb.MsgTimeoutNow.Enum(), From: new(m.ID()), To: new(m.ID())})
		eng.log.Info("the database has had no leader since this node lost leadership: starting an election", "err", err)
	}
}

// quorumLacksLeader reports whether a majority of the voters answers a ping, and no voter follows another leader.
func (eng *Engine) quorumLacksLeader(ctx context.Context, self uint64) bool {
	identity := eng.keyring.identity.Load()
	if identity == nil {
		return false
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	others := hostsOf(eng.keyring.otherVoters())
	missing := majority(len(others)+1) - 1
	for ping := range callNodes[pingResponse](ctx, eng.keyring.clientTLS(identity, ""), http.MethodGet, others, pathPing) {
		if ping.err != nil || !ping.value.Voter {
			continue
		}
		if ping.value.Leader != 0 && ping.value.Leader != self {
			return false
		}
		missing--
		if missing == 0 {
			time.AfterFunc(lateAnswerWait, cancel)
		}
	}
	return missing <= 0
}
