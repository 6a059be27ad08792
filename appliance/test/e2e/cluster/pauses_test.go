package cluster

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/datapath/device/loopdev"
)

// pathsEnv names the folder in which fenceAgent finds a link to each node's path to the LUN.
const pathsEnv = "LUNAR_AGENT_PATHS"

// fenceAgent runs the test binary as a fence agent. It cuts a node's path, as a SAN switch would.
func fenceAgent(node string) (status int) {
	if err := loopdev.Cut(filepath.Join(os.Getenv(pathsEnv), node)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	return 0
}

// pauseRow is an event and the aim for the longest command on the unaffected nodes.
type pauseRow struct {
	name        string
	aim         time.Duration
	begin       func(*testCluster, *lab.ClusterNode) (end func())
	coordinator bool // the event hits the coordinator
	fatal       bool // the node loses its membership
	ownKernels  bool // the node keeps its mount while another takes over, which the host's kernel must not risk
}

var pauseRows = []pauseRow{
	{name: "volume move", aim: 300 * time.Millisecond, begin: (*testCluster).moveTo},
	{name: "kill -9 of the coordinator", aim: time.Second, begin: (*testCluster).kill, coordinator: true, fatal: true},
	{name: "kill -9 of another node", aim: 300 * time.Millisecond, begin: (*testCluster).kill, fatal: true},
	{name: "one network cut", aim: 300 * time.Millisecond, begin: (*testCluster).cutBusyNetwork},
	{name: "both networks of the coordinator cut", aim: 2500 * time.Millisecond, begin: (*testCluster).isolate,
		coordinator: true, fatal: true, ownKernels: true},
	{name: "both networks of another node cut", aim: time.Second, begin: (*testCluster).isolate, fatal: true},
}

// TestPauses prints how long I/O stalls, over LUNAR_PAUSES runs of each event. The median must meet
// the aim, and the worst run twice the aim. The nodes have a fence agent; LUNAR_PROFILE sets
// cluster.profile and network.profile. In every second run the lost node leads the database.
//
// In most rows the nodes share a kernel, so they are granted no extents. The wait for a recall from the lost
// node is therefore measured separately, with a resize, which involves all nodes. TestPausesWithGrants
// has the figures of nodes that hold grants.
func TestPauses(t *testing.T) {
	runs, _ := strconv.Atoi(os.Getenv("LUNAR_PAUSES"))
	if runs <= 0 {
		t.Skip("make suite NAME=pauses runs it")
	}
	table := fmt.Sprintf("| ms, of %d runs | median | worst | aim |\n|---|---|---|---|\n", runs)
	add := func(t *testing.T, name string, took []time.Duration, aim time.Duration) {
		t.Log(name, took)
		slices.Sort(took)
		median, worst, bar := (took[(runs-1)/2]+took[runs/2])/2, took[runs-1], "–"
		if aim > 0 {
			bar = fmt.Sprint(aim.Milliseconds())
		}
		table += fmt.Sprintf("| %s | %d | %d | %s |\n", name, median.Milliseconds(), worst.Milliseconds(), bar)
		if aim > 0 && (median > aim || worst > 2*aim) {
			t.Errorf("%s misses its aim", name)
		}
	}
	for _, row := range pauseRows {
		t.Run(row.name, func(t *testing.T) {
			b, io, recall := newPauseCluster(t, true, row.ownKernels), make([]time.Duration, runs), make([]time.Duration, runs)
			for run := range runs {
				io[run], recall[run] = b.measurePause(row, run)
			}
			b.finish()
			b.ejectAndCheck()
			add(t, row.name, io, row.aim)
			if row.fatal && !row.coordinator {
				add(t, "… a change that recalls its layouts", recall, 0)
			}
		})
	}
	t.Run("apart", func(t *testing.T) {
		b, said, served := newPauseCluster(t, false, false), make([]time.Duration, runs), make([]time.Duration, runs)
		for run := range runs {
			said[run], served[run] = b.checkIsolated(b.Others(b.coordinator())[run%2],
				3*time.Second+time.Duration(run)*170*time.Millisecond)
			b.awaitHealth()
		}
		b.finish()
		b.ejectAndCheck()
		add(t, "a node that is apart says so", said, unavailableBar)
		add(t, "… and serves after its networks' return", served, serveBar)
	})
	fmt.Print(table)
}

func newPauseCluster(t *testing.T, agent, ownKernels bool) *testCluster {
	paths, profile := t.TempDir(), cmp.Or(os.Getenv("LUNAR_PROFILE"), "default")
	t.Setenv(pathsEnv, paths)
	config := lab.ClusterConfig{
		Second: true, Front: true, Profile: profile, Lease: "2s", OwnKernels: ownKernels,
		Extra: fmt.Sprintf("\n[network]\nprofile = %q\n", profile),
	}
	if ownKernels {
		config.Agent = lab.PowerSwitch
	} else if agent {
		var err error
		config.Agent, err = os.Executable()
		labtest.Check(t, err)
	}
	b := newTestClusterOf(t, config, testLimit)
	for _, n := range b.Nodes {
		if !ownKernels {
			labtest.Check(t, os.Symlink(n.Path.Path, filepath.Join(paths, n.Name)))
		}
	}
	b.awaitOwnMembers()
	b.loadWithLocks(10 * time.Millisecond)
	return b
}

// chooseVictim picks the node to fail, and moves the volume to it or away from it.
func (b *testCluster) chooseVictim(row pauseRow, run int) *lab.ClusterNode {
	if !row.fatal {
		return b.Others(b.coordinator())[run%2]
	}
	n, err := b.Leader(b.ctx)
	labtest.Check(b.t, err)
	if run%2 == 1 {
		n = b.Others(n)[run/2%2]
	}
	if to := n; (b.coordinator() == n) != row.coordinator {
		if !row.coordinator {
			to = b.Others(n)[0]
		}
		// Retry, because the node's path may have only just returned.
		labtest.Check(b.t, lab.Poll(time.Minute, func() error { return b.Move(b.ctx, to) }))
	}
	return n
}

// measurePause measures one event: the longest command, and a resize that begins right after the
// event.
func (b *testCluster) measurePause(row pauseRow, run int) (io, recall time.Duration) {
	// A command to the previous victim may still wait for the initiator's timeout, and would count for this event.
	b.awaitCommands(time.Now(), func(string) bool { return true })
	n := b.chooseVictim(row, run)
	b.ioLoad.FailBack()
	time.Sleep(400 * time.Millisecond)
	from := time.Now()
	b.t.Logf("%s: %s", from.Format("15:04:05.000"), n.Name)
	end := row.begin(b, n)
	_, err := b.Others(n)[0].API.ChangeImage(b.ctx, lab.ClusterImage, api.ChangeImage{Size: imageSize + int64(run+1)*mib})
	labtest.Check(b.t, err)
	recall = time.Since(from)
	time.Sleep(300 * time.Millisecond)
	to, counts := time.Now(), func(path string) bool { return !row.fatal || path != n.Name }
	b.awaitCommands(to, counts)
	for _, kind := range []load.OperationKind{load.Direct, load.Redirected, load.PathLost} {
		io = max(io, b.ioLoad.Record.Longest(kind, from, to, counts).Took)
	}
	if row.fatal {
		labtest.Check(b.t, n.RestorePath())
	}
	fencings := b.logLines("event=node.fenced")
	end()
	b.awaitHealth()
	if len(b.logLines("event=node.fenced")) > len(fencings) {
		b.t.Fatalf("a node was fenced after the return of %s:\n%s", n.Name,
			strings.Join(b.logLines("fenced|cluster session|coordinates volume|barrier|node connected"), "\n"))
	}
	return io.Round(time.Millisecond), recall.Round(time.Millisecond)
}

// awaitCommands waits for the commands that began before the given time on the paths that count.
func (b *testCluster) awaitCommands(before time.Time, counts func(path string) bool) {
	for _, n := range b.Nodes {
		for counts(n.Name) && b.ioLoad.Record.Pending(n.Name, before) {
			time.Sleep(5 * time.Millisecond)
		}
	}
}

// logLines returns the matching lines of all nodes' logs, by time.
func (b *testCluster) logLines(pattern string) (lines []string) {
	match := regexp.MustCompile(pattern)
	for _, n := range b.Nodes {
		for line := range strings.SplitSeq(n.Log(), "\n") {
			if match.MatchString(line) {
				lines = append(lines, line+" on "+n.Name)
			}
		}
	}
	slices.Sort(lines)
	return lines
}

func (b *testCluster) moveTo(n *lab.ClusterNode) func() {
	labtest.Check(b.t, b.Move(b.ctx, n))
	return func() {}
}

// cutBusyNetwork takes down the link over which the node reaches the coordinator.
func (b *testCluster) cutBusyNetwork(n *lab.ClusterNode) func() {
	c, err := b.coordinator().API.Cluster(b.ctx)
	labtest.Check(b.t, err)
	route, err := n.Host.Run(b.ctx, "ip", "route", "get", c.Address)
	labtest.Check(b.t, err)
	network := b.Network
	if slices.Contains(strings.Fields(route), strings.TrimPrefix(b.Second.Bridge, "lunar-")) {
		network = b.Second
	}
	labtest.Check(b.t, n.Host.Cut(b.ctx, network))
	return func() {
		labtest.Check(b.t, n.Host.Restore(b.ctx, network))
		time.Sleep(time.Second) // for heartbeats to pass again
	}
}
