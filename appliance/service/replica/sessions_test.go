package replica

import (
	"strconv"
	"testing"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/stream"
)

func TestSessionWaitsForASlowMap(t *testing.T) {
	none, some := stream.Counts{}, stream.Counts{Wire: 1}
	if isIdle(10*time.Minute, none) || !isIdle(10*time.Minute, some) || !isIdle(2*time.Hour, none) {
		t.Error("only the first batch may take long, and not for ever")
	}
}

func TestSessionOutlastsTheEntryOfItsPoint(t *testing.T) {
	its, other := records.ReplicaPoint{Stored: "its"}, records.ReplicaPoint{Stored: "other"}
	for _, c := range []struct {
		making, entered records.ReplicaPoint
		deleting, over  bool
	}{
		{making: its, entered: other},
		{entered: its},
		{entered: its, deleting: true, over: true},
		{entered: other, over: true},
		{making: other, over: true},
	} {
		r := records.Replica{ID: "1", Deleting: c.deleting}
		r.Making, r.Points = c.making, []records.ReplicaPoint{c.entered}
		s := &receiveSession{replica: &r, stored: its.Stored}
		if s.isOver([]records.Replica{r}, time.Now()) != c.over {
			t.Errorf("%+v", c)
		}
	}
}

// A planned failover has stopped its hosts, and must not wait for the first copies of other replicas.
func TestFinalPointPassesOtherSessions(t *testing.T) {
	for _, sites := range []int{1, maxSessions / maxTransfers} {
		n := newNodeRunner(nil)
		n.running = true
		enter := func(site int, sender string) error {
			r := &records.Replica{ID: strconv.Itoa(len(n.sessions.byID)), Site: strconv.Itoa(site)}
			r.PeerRole = sender
			_, err := n.sessions.enter(&receiveSession{replica: r})
			return err
		}
		for _, c := range []struct {
			sender string
			room   int
		}{{"primary", sites * maxTransfers}, {"standby", maxFinals}} {
			for i := range c.room {
				if err := enter(i%sites, c.sender); err != nil {
					t.Fatalf("%+v is not received from %d sites: %v", c, sites, err)
				}
			}
			if enter(sites-1, c.sender) == nil || sites > 1 && enter(sites, c.sender) == nil {
				t.Errorf("%+v has no bound with %d sites", c, sites)
			}
		}
	}
}
