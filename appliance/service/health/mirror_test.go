package health

import (
	"strings"
	"testing"

	"lunar/appliance/api"
)

// mirrorOf takes the state of each copy, on n1, n2 and so on. A trailing "!" marks a complete copy.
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
		"offline! offline!":  "mirror-waiting: volume V is waiting for the copy on node n1 or n2",

		"current! current! current!":  "",
		"current! current! resyncing": "mirror-third-copy: volume V has two current copies: the copy on node n3",
		"current! resyncing failed":   "mirror-disk-failed: volume V has only one current copy: the copy on node n2",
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

func TestOnlyAFailedReplacementIsAProblem(t *testing.T) {
	m := mirrorOf("current! current!")
	m.Replacement = &mirrorOf("resyncing").Copies[0]
	if got := problemsOfMirror(t, m); len(got) != 0 {
		t.Errorf("got %+v", got)
	}
	m.Replacement.State = api.CopyFailed
	if got := problemsOfMirror(t, m); len(got) != 1 || !strings.Contains(got[0].Advice, "mirror replace V n1:DEVICE") {
		t.Errorf("got %+v", got)
	}
}

func TestAdviceForAWaitingMirror(t *testing.T) {
	for states, want := range map[string]string{
		"offline! offline!": "start node n1 with the volume online or start node n2 with the volume online; the volume then",
		"stale failed!":     "make disk /dev/a of node n2 work again; the volume then",
		"offline offline":   "start node n1 with the volume online and start node n2 with",
		"waiting waiting":   "`lunarctl volume show V`",
	} {
		if got := problemsOfMirror(t, mirrorOf(states)); len(got) != 1 || !strings.HasPrefix(got[0].Advice, want) {
			t.Errorf("%s: got %+v, want the advice %q", states, got, want)
		}
	}
}

func TestCopyThatAwaitsConversionIsNotReplaced(t *testing.T) {
	m := mirrorOf("current! stale")
	m.Unconverted = true
	m.Waiting = "update node n1"
	if got := problemsOfMirror(t, m); len(got) != 1 || got[0].Kind != "mirror-degraded" || got[0].Advice != m.Waiting {
		t.Errorf("got %+v", got)
	}
}

func TestDetailsOfAMirrorReachItsProblem(t *testing.T) {
	damage := func(kind api.DamageKind) []api.MirrorDamage {
		return []api.MirrorDamage{{Kind: kind, Image: "web", Offset: 8192, Length: 4096}}
	}
	const place = "image web (4KiB at byte 8192)"
	for _, c := range []struct {
		states     string
		change     func(*api.Mirror)
		kind, text string
	}{
		{"current! stale", func(m *api.Mirror) { m.Copies[1].Reason = "it hangs" },
			"mirror-degraded", "node n2 is stale (disk /dev/a: it hangs)"},
		{"current! current! stale", func(m *api.Mirror) { m.Copies[2].ResyncStopped = true },
			"mirror-resync-stopped", "two current copies"},
		{"waiting waiting", func(m *api.Mirror) { m.Waiting = "both have run alone" },
			"mirror-waiting", "is waiting (both have run alone)"},
		{"current! current!", func(m *api.Mirror) { m.Damage = damage(api.DamageUnreadable) }, "mirror-unreadable", place},
		{"current! current!", func(m *api.Mirror) {
			m.Copies[1].ReadErrors = 1
			m.Damage = damage(api.DamageRepaired)
		}, "mirror-read-errors", "has had unreadable sectors; the last verification repaired " + place},
		{"current! current!", func(m *api.Mirror) {
			m.Verification = &api.MirrorVerification{Different: 4096}
			m.Damage = damage(api.DamageDifferent)
		}, "mirror-differs", place},
	} {
		m := mirrorOf(c.states)
		c.change(m)
		if got := problemsOfMirror(t, m); len(got) != 1 || got[0].Kind != c.kind || !strings.Contains(got[0].Text, c.text) {
			t.Errorf("got %+v, want %s with %q", got, c.kind, c.text)
		}
	}
}

func TestUnavailableMirrorNamesItsCause(t *testing.T) {
	for _, reason := range []string{"MirrorUnserved", "Mirror"} { // the second is from a node of 0.8
		var a statusBuilder
		a.volumeAccess(new(volumeIn("V", api.StateAbsent, reason)))
		if len(a.Problems) != 1 || !strings.Contains(a.Problems[0].Text, "no node serves a current copy") ||
			!strings.HasSuffix(a.Problems[0].Key, "0d1453d6") {
			t.Errorf("%s: %+v", reason, a.Problems)
		}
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

func TestOtherCausesOnAMirrorAreReported(t *testing.T) {
	var a statusBuilder
	a.otherNodes([]api.VolumeDetail{{Volume: volumeIn("V", api.Direct, ""), Nodes: []api.VolumeNode{
		nodeIn("n2", api.Redirected, "Mirror"), nodeIn("n3", api.Paused, "Mirror,LeaseLost"),
	}}})
	if len(a.Problems) != 1 || !strings.Contains(a.Problems[0].Text, "n3 volume V is paused: this node cannot renew") {
		t.Errorf("%+v", a.Problems)
	}
}
