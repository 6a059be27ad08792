package health

import (
	"strings"
	"testing"

	"lunar/appliance/api"
)

// mirrorOf takes the state of each copy, on n1 and n2. A trailing "!" marks a complete copy.
func mirrorOf(states string) *api.Mirror {
	m := &api.Mirror{}
	for i, word := range strings.Fields(states) {
		state, complete := strings.CutSuffix(word, "!")
		disk := api.MirrorDisk{Node: "n" + string(rune('1'+i)), Device: "/dev/a"}
		m.Copies = append(m.Copies, api.MirrorCopy{MirrorDisk: disk, State: api.CopyState(state), Complete: complete})
	}
	return m
}

// problemsOfMirror returns the problems that a node reports which does not coordinate the volume.
func problemsOfMirror(t *testing.T, m *api.Mirror, nodes ...api.Node) []api.Problem {
	t.Helper()
	var a statusBuilder
	a.nodes(nodes, nil)
	a.Problems = nil
	v := volumeIn("V", api.Redirected, string(api.CauseMirror))
	v.Mirror = m
	a.volumes([]api.Volume{v}, nil)
	if len(a.Mirrors) != 1 {
		t.Errorf("the status has the mirrors %+v", a.Mirrors)
	}
	return a.Problems
}

func TestMirrorProblems(t *testing.T) {
	for states, want := range map[string]string{
		"current! current!":  "",
		"current!":           "mirror-one-copy: volume V has only one copy, on node n1",
		"current! offline":   "mirror-degraded: volume V has only one current copy: the copy on node n2 is offline",
		"stale current!":     "mirror-degraded: volume V has only one current copy: the copy on node n1 is stale",
		"current! resyncing": "mirror-resyncing: volume V has only one current copy: the copy on node n2 is resyncing",
		"current! failed":    "mirror-disk-failed: volume V has only one current copy: disk /dev/a of node n2 is missing",
		"stale offline!":     "mirror-waiting: volume V is waiting for the copy on node n2: n1 stale; n2 offline",
		"waiting! offline!":  "mirror-waiting: volume V is waiting for the copy on node n2",
		"offline offline!":   "mirror-waiting: volume V is waiting for the copy on node n2",
		"waiting offline":    "mirror-waiting: volume V is waiting for the copy on node n2",
	} {
		problems := problemsOfMirror(t, mirrorOf(states))
		if want == "" && len(problems) == 0 {
			continue
		}
		if len(problems) != 1 || want == "" || !strings.HasPrefix(problems[0].Kind+": "+problems[0].Text, want) {
			t.Errorf("%s: got %+v, want %q", states, problems, want)
		}
	}
}

func TestWriteCacheOfACopy(t *testing.T) {
	m := mirrorOf("current! current!")
	m.Copies[1].WriteCache = true
	if got := problemsOfMirror(t, m); len(got) != 1 || !strings.Contains(got[0].Text, "node n2") ||
		got[0].Kind != "mirror-write-cache" {
		t.Errorf("got %+v", got)
	}
}

func TestMaintenanceExcusesOnlyAWorkingDisk(t *testing.T) {
	drained := api.Node{Name: "n2", State: api.NodeDown, Maintenance: true}
	for states, want := range map[string]api.Health{
		"current! offline": api.HealthNotice, "current! failed": api.HealthWarning,
		"offline current!": api.HealthWarning, "stale offline!": api.HealthCritical,
	} {
		if problems := problemsOfMirror(t, mirrorOf(states), drained); len(problems) != 1 || problems[0].Health != want {
			t.Errorf("%s: got %+v, want %s", states, problems, want)
		}
	}
}

func TestDifferingCopies(t *testing.T) {
	m := mirrorOf("current! current!")
	m.Verification = &api.MirrorVerification{Different: 4096}
	if problems := problemsOfMirror(t, m); len(problems) != 1 || problems[0].Kind != "mirror-differs" {
		t.Errorf("%+v", problems)
	}
}

func TestOtherCausesOnAMirrorAreReported(t *testing.T) {
	var a statusBuilder
	a.otherNodes([]api.VolumeDetail{{Volume: volumeIn("V", api.Direct, ""), Nodes: []api.VolumeNode{
		nodeIn("n2", api.Redirected, "Mirror"), nodeIn("n3", api.Paused, "Mirror,LeaseLost"),
	}}})
	if len(a.Problems) != 1 || !strings.Contains(a.Problems[0].Text, "n3 volume V is paused: this node cannot renew") {
		t.Errorf("%+v", a.Problems)
	}
}
