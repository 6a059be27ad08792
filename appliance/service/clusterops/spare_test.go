package clusterops

import (
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/elections"
)

// nodesIn returns n1, n2 and so on in the given states. The first nodes vote.
func nodesIn(voters int, states ...api.NodeState) (nodes []api.Node) {
	for i, state := range states {
		n := api.Node{Name: "n" + string(rune('1'+i)), State: state, Vote: "client"}
		n.Answers = state != api.NodeDown && state != api.NodeSilent
		if i < voters {
			n.Vote = "voter"
		}
		nodes = append(nodes, n)
	}
	return nodes
}

// sessionsOf takes sessions as "host target node".
func sessionsOf(all ...string) (out api.Sessions) {
	for _, text := range all {
		f := strings.Split(text, " ")
		out.Sessions = append(out.Sessions, api.Session{Initiator: f[0], Target: f[1], Node: f[2]})
	}
	return out
}

func TestOutagesWithoutANode(t *testing.T) {
	const up, down, drained = api.NodeUp, api.NodeDown, api.NodeDrained
	const quorum, hosts = "the cluster would lose its quorum, since ", " would lose the last path to a target: "
	three, fourthDrained := nodesIn(3, up, up, up), nodesIn(3, up, up, up, drained)
	for name, test := range map[string]struct {
		redundancy
		want string
	}{
		"healthy":           {redundancy{nodes: three}, ""},
		"single":            {redundancy{nodes: nodesIn(1, up), sessions: sessionsOf("a t n1")}, ""},
		"only voter":        {redundancy{nodes: nodesIn(1, up, up)}, quorum + "it has only 1 voter"},
		"voter down":        {redundancy{nodes: nodesIn(3, up, up, down)}, quorum + "n3 is down"},
		"voter drained":     {redundancy{nodes: nodesIn(3, up, drained, up)}, quorum + "n2 is drained"},
		"one of five down":  {redundancy{nodes: nodesIn(5, up, up, down, up, up)}, ""},
		"client down":       {redundancy{nodes: nodesIn(3, up, up, up, down)}, ""},
		"down already":      {redundancy{nodes: nodesIn(3, down, drained, up)}, ""},
		"external database": {redundancy{nodes: nodesIn(0, up, down)}, ""},
		"disks": {redundancy{nodes: fourthDrained, paths: map[string][]string{
			"Shared": {"n1", "n2"}, "Own": {"n1"}, "Drained": {"n1", "n4"}, "Foreign": {"n4"}, "Lost": nil,
		}}, "no node would reach the disk of Drained, Own"},
		"hosts": {redundancy{nodes: fourthDrained, sessions: sessionsOf(
			"multipath t n1", "multipath t n2", "twice t n1", "twice t n1", "target t n1", "target u n2",
			"drained t n1", "drained t n4", "discovery  n1", "foreign t n4",
		)}, "3 hosts" + hosts + "drained, target, twice"},
		"voter stopping": {redundancy{nodes: three, presence: map[string]elections.Presence{"n2": {Stopping: true}}},
			quorum + "n2 is stopping"},
		"volume offline": {redundancy{
			nodes: three, targets: map[string][]string{"t": {"v", "nowhere"}},
			presence: map[string]elections.Presence{
				"n1": {Paths: map[string]bool{"v": true}},
				"n2": {Paths: map[string]bool{"v": false}, Detached: map[string]uint64{"v": 1}},
				"n3": {Paths: map[string]bool{"v": false}},
			},
			sessions: sessionsOf("offline t n1", "offline t n2", "redirected t n1", "redirected t n3"),
		}, "1 host" + hosts + "offline"},
		"many hosts": {redundancy{nodes: three, sessions: sessionsOf(
			"a t n1", "b t n1", "c t n1", "d t n1", "e t n1", "f t n1", "g t n1",
		)}, "7 hosts" + hosts + "a, b, c, d, e and 2 more"},
		"no answer": {redundancy{nodes: three, sessions: api.Sessions{Silent: []string{"n1"}}},
			"its hosts are unknown, since it does not answer"},
	} {
		if got := strings.Join(test.outagesWithout("n1"), "; "); got != test.want {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestMaintenanceEnds(t *testing.T) {
	for age, want := range map[time.Duration]bool{
		23 * time.Hour: true, 25 * time.Hour: false, -time.Minute: true, -1000 * time.Hour: false,
	} {
		if got := inMaintenance(time.Now().Add(-age)); got != want {
			t.Errorf("%v after a drain: %v", age, got)
		}
	}
}

func TestQuorumAdviceIgnoresOnlyMaintenance(t *testing.T) {
	c := &api.Cluster{Voters: 5, Living: 3, Nodes: nodesIn(5, api.NodeDown, api.NodeDown, api.NodeUp, api.NodeUp, api.NodeUp)}
	c.Nodes[0].Maintenance = true
	if got := quorumAdvice(c); len(got) != 1 || !strings.HasPrefix(got[0], "Quorum at risk: n1 and n2 are down.") {
		t.Errorf("a failure during maintenance: %q", got)
	}
	c.Nodes[1].Maintenance = true
	if got := quorumAdvice(c); got != nil {
		t.Errorf("maintenance alone: %q", got)
	}
}
