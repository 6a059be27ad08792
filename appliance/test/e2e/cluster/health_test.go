package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// nodeIncarnation is one incarnation of a node.
type nodeIncarnation struct {
	node        string
	incarnation uint64
}

var fencedLine = regexp.MustCompile(`msg="node fenced" .*\bnode=(\S+) incarnation=(\d+).*`)

// fencings returns a line of the log for each life that any daemon so far has fenced.
func (b *testCluster) fencings() map[nodeIncarnation]string {
	lines := map[nodeIncarnation]string{}
	logs, _ := filepath.Glob(b.lab.Path("*.log"))
	for _, path := range logs {
		text, err := os.ReadFile(path)
		labtest.Check(b.t, err)
		for _, m := range fencedLine.FindAllStringSubmatch(string(text), -1) {
			incarnation, _ := strconv.ParseUint(m[2], 10, 64)
			lines[nodeIncarnation{m[1], incarnation}] = m[0]
		}
	}
	return lines
}

// awaitPowerSwitch waits, as an administrator must, until the fence agent has dealt with a machine that is off. Otherwise
// the agent would power the machine off again while it boots. A call after this one fails the test's next start.
func (b *testCluster) awaitPowerSwitch(n *lab.ClusterNode) {
	b.t.Helper()
	if !b.powerSwitch || !n.Host.Kernel().Off() {
		return
	}
	labtest.Check(b.t, lab.Poll(time.Minute, func() error {
		time.Sleep(50 * time.Millisecond)
		state, err := b.Others(n)[0].API.Node(b.ctx, n.Name)
		if err != nil {
			return err
		}
		var last uint64
		for _, session := range presentLine.FindAllStringSubmatch(b.logsOf(n), -1) {
			incarnation, _ := strconv.ParseUint(session[1], 10, 64)
			last = max(last, incarnation)
		}
		if state.Present || b.fencings()[nodeIncarnation{n.Name, last}] == "" {
			return fmt.Errorf("incarnation %d of %s is not fenced yet", last, n.Name)
		}
		return nil
	}))
}

// logsOf returns the output of all daemons that a node has had.
func (b *testCluster) logsOf(n *lab.ClusterNode) (all string) {
	logs, _ := filepath.Glob(b.lab.Path("*-" + n.Name + ".log"))
	for _, path := range logs {
		text, err := os.ReadFile(path)
		labtest.Check(b.t, err)
		all += string(text)
	}
	return all
}

var presentLine = regexp.MustCompile(`msg="this node is present in the cluster" .*\bincarnation=(\d+)`)

// healthWatch fails the test if a node that no fault has hit is fenced or loses its session.
type healthWatch struct {
	b       *testCluster
	present map[string]uint64 // incarnations
	hit     map[nodeIncarnation]bool
}

func (b *testCluster) watchHealth() *healthWatch {
	return &healthWatch{b: b, present: b.awaitHealth(), hit: map[nodeIncarnation]bool{}}
}

// expectOnly waits until the cluster is whole. Since the last call, only victims may have suffered.
func (w *healthWatch) expectOnly(victims ...*lab.ClusterNode) {
	w.b.t.Helper()
	now := w.b.awaitHealth()
	for _, n := range w.b.Nodes {
		was := w.present[n.Name]
		if !slices.Contains(victims, n) && now[n.Name] != was {
			w.b.t.Errorf("the healthy node %s has lost its session: incarnation %d, then %d", n.Name, was, now[n.Name])
			continue
		}
		for ; was < now[n.Name]; was++ {
			w.hit[nodeIncarnation{n.Name, was}] = true
		}
	}
	w.present = now
	w.check()
}

// check returns the number of healthy nodes that were fenced.
func (w *healthWatch) check() (fenced int) {
	w.b.t.Helper()
	for l, line := range w.b.fencings() {
		if _, member := w.present[l.node]; member && !w.hit[l] {
			w.b.t.Errorf("a healthy node was fenced: %s", line)
			fenced++
		}
	}
	return fenced
}

// writeTally adds up, for the nodes that do not coordinate, the overwrites that initiators have sent
// them and the direct writes that they have counted. The test's own probes add a few to those.
type writeTally struct {
	overwrites, direct uint64

	coordinator *lab.ClusterNode // at the last sample
	sent        map[*lab.ClusterNode]uint64
	counted     map[*lab.Process]uint64 // by daemon
}

// sample adds what has happened since the last call. It leaves out a node that coordinated then or
// does so now. What a daemon has counted between the last call and its end is lost.
func (w *writeTally) sample(b *testCluster) {
	coordinator := b.coordinator()
	sent, counted := map[*lab.ClusterNode]uint64{}, map[*lab.Process]uint64{}
	for _, n := range b.Nodes {
		now, was := b.counters(n).DirectWrites, w.counted[n.Process]
		counted[n.Process], sent[n] = now, b.ioLoad.Record.Overwrites(n.Name)
		if now < was {
			was = 0 // the volume was attached again
		}
		if w.coordinator != nil && n != coordinator && n != w.coordinator {
			w.direct += now - was
			w.overwrites += sent[n] - w.sent[n]
		}
	}
	w.coordinator, w.sent, w.counted = coordinator, sent, counted
}

func (w *writeTally) check(t *testing.T) {
	t.Logf("overwrites through the nodes without the mount: %d, direct by their counters: %d (%d %%)",
		w.overwrites, w.direct, 100*w.direct/max(1, w.overwrites))
	if 2*w.direct <= w.overwrites {
		t.Error("not more than half of those overwrites were direct")
	}
}

func (b *testCluster) counters(n *lab.ClusterNode) (c lab.IOCounters) {
	b.t.Helper()
	labtest.Check(b.t, lab.Poll(time.Minute, func() (err error) {
		c, err = n.IOCounters(b.ctx)
		return err
	}))
	return c
}
