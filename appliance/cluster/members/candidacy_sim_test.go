package members

import (
	"io"
	"log"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"lunar/internal/seeds"
)

const (
	simLeader   uint64 = 1
	simLostTerm uint64 = 70
)

// simVoter is a real Raft node on a simulated disk. Its election timer never fires.
type simVoter struct {
	*raft.RawNode
	candidacy
	storage  *raft.MemoryStorage
	notices  time.Duration // when the voter notices the loss of the leader
	syncTime time.Duration

	leader  uint64      // as etcd reports it, before the sync
	syncing *raft.Ready // nil if the disk is idle
	synced  time.Duration
	stands  bool // no new leader was known when the voter noticed the loss
}

func mustSimulate(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newSimVoters returns the followers of a lost leader, whose last entries have reached only some of them.
func newSimVoters(t *testing.T, random *rand.Rand, count int) (voters []*simVoter) {
	members := &raftpb.ConfState{}
	for i := range uint64(count) + 1 {
		members.Voters = append(members.Voters, simLeader+i)
	}
	for rank, id := range members.GetVoters()[1:] {
		v := &simVoter{
			storage: raft.NewMemoryStorage(), leader: simLeader,
			candidacy: candidacy{self: id, lost: simLeader, lostTerm: simLostTerm, voters: count, rank: rank},
			notices:   time.Duration(random.IntN(50)) * electionPoll,
			syncTime:  time.Duration(random.IntN(40)) * time.Millisecond,
		}
		last := &raftpb.SnapshotMetadata{ConfState: members, Index: new(uint64(1)), Term: new(simLostTerm)}
		mustSimulate(t, v.storage.ApplySnapshot(&raftpb.Snapshot{Metadata: last}))
		mustSimulate(t, v.storage.SetHardState(&raftpb.HardState{Term: last.Term, Commit: last.Index}))
		for i := range random.Uint64N(3) {
			mustSimulate(t, v.storage.Append([]*raftpb.Entry{{Term: last.Term, Index: new(2 + i)}}))
		}
		var err error
		v.RawNode, err = raft.NewRawNode(&raft.Config{
			ID: id, Storage: v.storage, ElectionTick: electionTimeout / leaderTick, HeartbeatTick: 1,
			CheckQuorum: true, PreVote: true, MaxInflightMsgs: 8, MaxSizePerMsg: 1 << 20,
			Logger: &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
		})
		mustSimulate(t, err)
		heartbeat := &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: new(simLeader), To: new(id), Term: last.Term}
		mustSimulate(t, v.Step(heartbeat))
		voters = append(voters, v)
	}
	return voters
}

// advance runs the voter at one instant, and returns the messages that it sends.
func (v *simVoter) advance(t *testing.T, now time.Duration) []*raftpb.Message {
	if now == v.notices {
		v.stands = v.leader == simLeader || v.leader == raft.None
	}
	if m := v.campaign(now-v.notices, v.leader); m != nil && v.stands {
		mustSimulate(t, v.Step(m))
	}
	if v.syncing == nil && v.HasReady() {
		v.syncing = new(v.Ready())
		if v.syncing.SoftState != nil {
			v.leader = v.syncing.Lead
		}
		if v.syncing.MustSync {
			v.synced = now + v.syncTime
		}
	}
	if v.syncing == nil || now < v.synced {
		return nil
	}
	ready := *v.syncing
	v.syncing = nil
	mustSimulate(t, v.storage.Append(ready.Entries))
	v.Advance(ready)
	return ready.Messages
}

// simulateElection returns when the running voters agreed on a new leader for good. ok is false if they did not.
func simulateElection(t *testing.T, running []*simVoter) (took time.Duration, ok bool) {
	for now := time.Duration(0); now < 2*running[0].duration(); now += electionPoll {
		for _, from := range running {
			for _, m := range from.advance(t, now) {
				if to := slices.IndexFunc(running, func(v *simVoter) bool { return v.self == m.GetTo() }); to >= 0 {
					mustSimulate(t, running[to].Step(m))
				}
			}
		}
		ok = !slices.ContainsFunc(running, func(v *simVoter) bool {
			return v.leader == raft.None || v.leader == simLeader || v.leader != running[0].leader
		})
		if !ok {
			took = now
		}
	}
	return took, ok
}

// TestCandidacySimulation checks that the voters agree on a new leader without Raft's election timeout, whichever
// voter notices the loss first and whichever has the longest log.
func TestCandidacySimulation(t *testing.T) {
	for _, c := range []struct {
		followers, running int
		limit              time.Duration
	}{
		{2, 2, 750 * time.Millisecond}, // the least that the default lease has left before I/O stops
		{4, 4, 1300 * time.Millisecond},
		{4, 3, 1300 * time.Millisecond},
	} {
		for _, seed := range seeds.List(t, 100) {
			random := rand.New(rand.NewPCG(seed, 0))
			voters := newSimVoters(t, random, c.followers)
			random.Shuffle(len(voters), func(i, j int) { voters[i], voters[j] = voters[j], voters[i] })
			if took, ok := simulateElection(t, voters[:c.running]); !ok || took > c.limit {
				t.Errorf("LUNAR_SEED=%d: %d of %d voters had no leader after %v", seed, c.running, c.followers+1, took)
			}
		}
	}
}

func TestCandidacyWithOutdatedTerm(t *testing.T) {
	voters := newSimVoters(t, rand.New(rand.NewPCG(1, 0)), 2)
	for _, v := range voters {
		v.lostTerm = 1
	}
	if _, ok := simulateElection(t, voters); !ok {
		t.Error("no leader was elected")
	}
}

func TestCandidacySparesAReelectedLeader(t *testing.T) {
	c := candidacy{self: 2, lost: simLeader, lostTerm: simLostTerm, voters: 2}
	if c.campaign(0, simLeader) == nil || c.campaign(electionPoll, raft.None) != nil {
		t.Fatal("the first round has not exactly one campaign")
	}
	if m := c.campaign(c.duration(), simLeader); m != nil {
		t.Error("the second round deposes the leader again:", m)
	}
}
