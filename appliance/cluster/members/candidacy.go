package members

import (
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// Timing of the elections that ReplaceLeader starts.
const (
	candidateStagger = 60 * time.Millisecond  // between the voters in the first round
	campaignTime     = 220 * time.Millisecond // before and after each turn of the second round
)

// candidacy decides when one voter campaigns after the loss of the leader.
//
// A failed campaign must not be left to Raft's election timeout, which can outlast the sessions of all healthy nodes.
// Campaigns fail in two ways:
//   - Two voters campaign in the same term and split the votes. Each turn therefore has a term of its own, and a later
//     turn supersedes an earlier turn.
//   - The candidate lacks the lost leader's last entries. Each voter therefore has another turn in a second round.
//
// A campaign needs two syncs within campaignTime. After the second round, only Raft's election timeout applies.
type candidacy struct {
	self, lost uint64 // member IDs
	lostTerm   uint64 // of the last applied entry, which is nearly always the lost leader's term
	voters     int    // not counting the lost leader
	rank       int    // of this voter, from 0
	turns      int    // that this voter has had
	ignored    bool   // the first turn had no effect, so lostTerm is out of date
	vacant     bool   // there has been no leader at some time
}

// duration returns the time that both rounds take.
func (c *candidacy) duration() time.Duration { return c.secondTurn(c.voters) }

// firstTurn returns when this voter's turn in the first round begins.
func (c *candidacy) firstTurn() time.Duration { return time.Duration(c.rank) * candidateStagger }

// secondTurn returns when a turn of the second round begins.
func (c *candidacy) secondTurn(rank int) time.Duration {
	return time.Duration(c.voters-1)*candidateStagger + time.Duration(rank+1)*campaignTime
}

// campaign returns the message that starts this voter's campaign, or nil if no campaign is due. Call it for the whole
// duration, since a slow voter's campaign may depose a new leader.
func (c *candidacy) campaign(elapsed time.Duration, leader uint64) *raftpb.Message {
	// The first voter comes last in the second round, since its campaign is the most likely to have failed.
	secondRank := (c.rank + c.voters - 1) % c.voters
	if c.turns == 1 && leader == c.lost && elapsed >= c.firstTurn()+campaignTime/2 {
		c.ignored = true
	}
	c.vacant = c.vacant || leader == 0
	var turn int
	switch {
	case c.turns == 0 && elapsed >= c.firstTurn():
		turn = c.rank
	case c.turns == 1 && elapsed >= c.secondTurn(secondRank):
		turn = c.voters + secondRank
	default:
		return nil
	}
	c.turns++
	if leader != 0 && (leader != c.lost || c.vacant) { // a successor, or the lost leader in a new term
		return nil
	}
	// A turn uses two terms: the message's term makes a candidate of an earlier turn a follower, and the follower
	// campaigns in the next term. Raft ignores the message if a later turn has begun.
	term := c.lostTerm + 2*uint64(turn)
	if c.ignored {
		term = 0 // the current term
	}
	return &raftpb.Message{Type: raftpb.MsgTimeoutNow.Enum(), From: new(c.lost), To: new(c.self), Term: new(term)}
}
