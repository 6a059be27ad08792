package cluster

import (
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// TestReturningVoterKeepsOtherLeases cuts a voter off while the database leader pauses, so that the voter campaigns
// alone. Its return deposes the leader, which must not cost the healthy nodes their leases.
func TestReturningVoterKeepsOtherLeases(t *testing.T) {
	skipInCI(t)
	const (
		wanted, maxRounds = 4, 20
		leaderPause       = 400 * time.Millisecond // too short for the third voter to campaign
		campaignLine      = "the leader of the database is lost"
	)
	b := newTestClusterOf(t, lab.ClusterConfig{
		Lease: labtest.ExpiringLease().String(), Profile: "default",
		Extra: "\n[network]\nbpf = \"off\"\n", // or the kernel would answer heartbeats for the paused leader
	}, testLimit)
	b.awaitOwnMembers()
	staged := 0
	for round := 0; staged < wanted && round < maxRounds; round++ {
		before := b.awaitHealth()
		leader, err := b.Leader(b.ctx)
		labtest.Check(t, err)
		voter, third := b.Others(leader)[0], b.Others(leader)[1]
		if b.coordinator() != third {
			labtest.Check(t, b.Move(b.ctx, third))
		}
		campaigns := strings.Count(voter.Log(), campaignLine)

		labtest.Check(t, leader.Freeze(b.ctx))
		time.Sleep(leaderPause)
		err = voter.Isolate(b.ctx)
		leader.Thaw()
		labtest.Check(t, err)
		time.Sleep(time.Second)
		if strings.Count(voter.Log(), campaignLine) > campaigns {
			staged++
		}
		labtest.Check(t, voter.Reconnect(b.ctx))
		time.Sleep(2 * b.lease)

		for name, incarnation := range b.awaitHealth() {
			if name != voter.Name && incarnation != before[name] {
				t.Fatalf("round %d: the healthy node %s lost its lease when %s returned", round, name, voter.Name)
			}
		}
	}
	if staged < wanted {
		t.Errorf("the voter campaigned in only %d of %d rounds", staged, maxRounds)
	}
}
