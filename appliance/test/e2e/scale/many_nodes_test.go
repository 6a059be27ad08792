package scale

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/lease"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/datapath/wire"
	"lunar/internal/bars"
)

const wideLease = time.Minute

// wideCluster has many volumes. Volume i holds one image, which is LUN i of lab.ClusterTarget.
type wideCluster struct {
	*lab.Cluster
	t       *testing.T
	ctx     context.Context
	began   time.Time
	volumes int
	rounds  int // of writes so far
}

// startWideCluster starts nodes with two networks, the default heartbeats and a long lease. The first node runs
// release, if that is not empty.
func startWideCluster(t *testing.T, nodes, luns int, release string) *wideCluster {
	skipUnlessLong(t)
	ctx, l := labtest.Open(t, 15*time.Minute, "qemu-io", "ss")
	w := &wideCluster{t: t, ctx: ctx, began: time.Now()}
	var firstBin string
	if release != "" {
		firstBin = labtest.ReleaseDir(ctx, t, l, release)
	}
	var err error
	w.Cluster, err = l.Cluster(ctx, lab.ClusterConfig{
		Nodes: nodes, Size: 320 << 20, MoreLUNs: luns - 1, Second: true, Profile: "default", PoolMiB: 16,
		Lease: wideLease.String(), FirstBin: firstBin,
	})
	labtest.Check(t, err)
	t.Cleanup(func() { labtest.Check(t, w.Crash(context.WithoutCancel(ctx))) }) // an orderly stop would pass all volumes from node to node
	w.logf("%d nodes have joined", nodes)
	return w
}

func (w *wideCluster) logf(format string, args ...any) {
	w.t.Helper()
	w.t.Logf("%3.0f s: %s", time.Since(w.began).Seconds(), fmt.Sprintf(format, args...))
}

func (w *wideCluster) addVolumes(count int, format string) {
	_, err := lab.CreateOpenTarget(w.ctx, w.Nodes[0].API, lab.ClusterTarget)
	labtest.Check(w.t, err)
	for i := range count {
		n := w.Nodes[i%len(w.Nodes)]
		name := fmt.Sprint("V", i)
		_, err := n.API.AddVolume(w.ctx, api.AddVolume{
			Device: n.Paths()[i].Path, Name: name, Format: format, AllowUnfenced: true,
		})
		labtest.Check(w.t, err)
		_, err = n.API.CreateImage(w.ctx, api.CreateImage{Image: name + "/disk.img", Size: 16 << 20})
		labtest.Check(w.t, err)
		_, err = n.API.Map(w.ctx, lab.ClusterTarget, api.Map{Image: name + "/disk.img"})
		labtest.Check(w.t, err)
	}
	w.volumes = count
}

// checkServed returns an error unless n serves all LUNs, through coordinators among the living nodes.
func (w *wideCluster) checkServed(n *lab.ClusterNode, living []*lab.ClusterNode) error {
	volumes, err := n.API.Volumes(w.ctx)
	targets, targetsErr := n.API.Targets(w.ctx)
	if err := errors.Join(err, targetsErr); err != nil {
		return err
	}
	if len(volumes) != w.volumes || len(targets) != 1 || len(targets[0].LUNs) != w.volumes {
		return fmt.Errorf("node %s lacks volumes or LUNs", n.Name)
	}
	for i, v := range volumes {
		alive := slices.ContainsFunc(living, func(o *lab.ClusterNode) bool { return o.Name == v.Coordinator })
		if !alive || v.State != api.Direct && v.State != api.Redirected {
			return fmt.Errorf("node %s: %s is %s (%s), coordinator %q", n.Name, v.Name, v.State, v.Reason, v.Coordinator)
		}
		if lun := targets[0].LUNs[i]; lun.State != api.LUNOnline {
			return fmt.Errorf("node %s: LUN %d is %s: %s", n.Name, i, lun.State, lun.Reason)
		}
	}
	return nil
}

// verifyAndWrite waits until the living nodes serve. It then reads all earlier writes to each image, and adds a write.
// Each round uses another node for an image.
func (w *wideCluster) verifyAndWrite(living []*lab.ClusterNode, when string) {
	w.t.Helper()
	for _, n := range living {
		labtest.Check(w.t, lab.Poll(3*time.Minute, func() error { return w.checkServed(n, living) }))
	}
	w.logf("%d nodes serve %d volumes %s", len(living), w.volumes, when)
	for lun := range w.volumes {
		block := func(round int) string { return fmt.Sprintf("-P %d %dM 64k", 1+lun+round, round) }
		var commands []string
		for round := range w.rounds {
			commands = append(commands, "read "+block(round))
		}
		commands = append(commands, "write "+block(w.rounds), "flush")
		url := fmt.Sprintf("iscsi://%s/%s/%d", living[(lun+w.rounds+1)%len(living)].Portal(), lab.ClusterTarget, lun)
		if out, err := lab.QemuIO(w.ctx, url, commands...); err != nil || strings.Contains(out, "failed") {
			w.t.Fatalf("%s %s: %v\n%s", url, when, err, out)
		}
	}
	w.rounds++
}

// cpuTimes returns the CPU time of each node's daemon and guard.
func (w *wideCluster) cpuTimes() []time.Duration {
	times := make([]time.Duration, len(w.Nodes))
	for i, n := range w.Nodes {
		for _, pid := range n.PIDs() {
			var used unix.Timespec
			labtest.Check(w.t, unix.ClockGettime(^int32(pid)<<3|2, &used)) // the ID that clock_getcpuclockid returns
			times[i] += time.Duration(used.Nano())
		}
	}
	return times
}

// idleCPU returns the CPU use of each cluster's nodes, in percent of a core and in ascending order. It measures all
// clusters at once, because the cost of a wake-up drifts by a quarter within minutes on a virtual machine.
func idleCPU(clusters ...*wideCluster) [][]float64 {
	time.Sleep(5 * time.Second)
	var before [][]time.Duration
	for _, w := range clusters {
		before = append(before, w.cpuTimes())
	}
	began := time.Now()
	time.Sleep(30 * time.Second) // a multiple of the periods of the polls
	use := make([][]float64, len(clusters))
	for c, w := range clusters {
		for i, after := range w.cpuTimes() {
			use[c] = append(use[c], 100*float64(after-before[c][i])/float64(time.Since(began)))
		}
		slices.Sort(use[c])
		w.logf("idle with %d volumes, in %% of a core: %.1f", w.volumes, use[c])
	}
	return use
}

// checkIdleCPU compares the cluster with an equal cluster without volumes. The median node is no voter, so the
// database's work does not hide the cost of its volumes.
func (w *wideCluster) checkIdleCPU(t *testing.T) {
	use := idleCPU(w, startWideCluster(t, len(w.Nodes), 1, ""))
	with, without := use[0], use[1]
	var sumWith, sumWithout float64
	for i := range with {
		sumWith += with[i]
		sumWithout += without[i]
	}
	mean, median := sumWith/sumWithout, with[len(with)/2]/without[len(with)/2]
	t.Logf("the volumes multiply the mean idle CPU by %.2f, and the median by %.2f", mean, median)
	if ratio := max(mean, median); ratio > 1.5 {
		bars.Missed(t, "idle CPU is %.2f times that without volumes, want at most 1.5", ratio)
	}
}

// checkConnections checks that no node has more than limit connections to a port of another node.
func (w *wideCluster) checkConnections(port, limit int) {
	total := 0
	for _, n := range w.Nodes {
		out, err := n.Run(w.ctx, "ss", "-Htn", "state", "established", fmt.Sprintf("dport = :%d", port))
		labtest.Check(w.t, err)
		byPeer := map[string]int{}
		for line := range strings.Lines(out) {
			byPeer[strings.Fields(line)[3]]++
			total++
		}
		for peer, count := range byPeer {
			if count > limit {
				w.t.Errorf("node %s has %d connections to %s", n.Name, count, peer)
			}
		}
	}
	w.logf("%d connections to port %d", total, port)
	if total == 0 {
		w.t.Error("no connection was counted")
	}
}

func (w *wideCluster) openedConnections(n *lab.ClusterNode) (count int) {
	out, err := n.Run(w.ctx, "nstat", "-asz", "TcpActiveOpens")
	labtest.Check(w.t, err)
	_, value, _ := strings.Cut(out, "TcpActiveOpens")
	_, err = fmt.Sscan(value, &count)
	labtest.Check(w.t, err)
	return count
}

// checkStatus checks that the status has the space and the state of each volume on each node.
// Most queries between nodes open a connection, so it counts the connections.
func (w *wideCluster) checkStatus(n *lab.ClusterNode) {
	before := w.openedConnections(n)
	began := time.Now()
	s, err := n.API.Status(w.ctx)
	labtest.Check(w.t, err)
	w.logf("status took %v", time.Since(began))
	if opened := w.openedConnections(n) - before; opened > 8*len(w.Nodes) {
		w.t.Errorf("the status has opened %d connections", opened)
	}
	if s.NodesUp != len(w.Nodes) || s.Volumes != w.volumes || s.Images != w.volumes || len(s.Uncounted) > 0 {
		w.t.Errorf("%d nodes, %d volumes, %d images, not counted: %v", s.NodesUp, s.Volumes, s.Images, s.Uncounted)
	}
	for _, p := range s.Problems {
		if strings.Contains(p.Text, "is "+strings.ToLower(string(api.StateAbsent))) {
			w.t.Error(p.Text)
		}
	}
}

// killCoordinator kills the daemon that coordinates the first volume.
func (w *wideCluster) killCoordinator() {
	victim, err := w.CoordinatorOf(w.ctx, "V0")
	labtest.Check(w.t, err)
	victim.Kill()
	w.logf("node %s is dead", victim.Name)
	w.verifyAndWrite(w.Others(victim), "after a node's death")
}

// coldStart crashes all nodes and starts them together. Its events must grow with the sum of nodes and volumes.
func (w *wideCluster) coldStart() {
	labtest.Check(w.t, w.Crash(w.ctx))
	w.logf("all nodes are dead")
	began := time.Now()
	var starting errgroup.Group
	for _, n := range w.Nodes {
		starting.Go(func() error { return n.Start(w.ctx) })
	}
	labtest.Check(w.t, starting.Wait())
	w.verifyAndWrite(w.Nodes, "after a cold start")
	total := 0
	kinds := map[string]int{}
	mounted := map[string]time.Duration{} // for the first time; the rebalancing mounts most volumes again
	labtest.Check(w.t, w.Nodes[0].API.Log(w.ctx, "", false, func(e api.Event) error {
		if e.Time.After(began) {
			total++
			kinds[e.Kind]++
			if e.Kind == "coordinator.chosen" && mounted[e.Volume] == 0 {
				mounted[e.Volume] = e.Time.Sub(began)
			}
		}
		return nil
	}))
	w.logf("the start has recorded %d events: %v", total, kinds)
	if limit := 16*len(w.Nodes) + 6*w.volumes; total > limit {
		w.t.Errorf("%d events, want at most %d", total, limit)
	}
	if len(mounted) != w.volumes {
		w.t.Fatalf("the log names a coordinator for %d volumes", len(mounted))
	}
	last := slices.Max(slices.Collect(maps.Values(mounted)))
	w.logf("every volume had a coordinator %v after the start", last.Round(time.Second))
	if last >= wideLease {
		bars.Missed(w.t, "a volume waited %v, although no lease has to expire when all nodes return", last)
	}
}

// TestManyNodes runs 32 volumes on 16 nodes, or on LUNAR_NODES.
func TestManyNodes(t *testing.T) {
	const volumes = 32
	nodes, err := strconv.Atoi(os.Getenv("LUNAR_NODES"))
	if err != nil {
		nodes = 16
	}
	w := startWideCluster(t, nodes, volumes, "")
	w.addVolumes(volumes, "xfs")
	w.verifyAndWrite(w.Nodes, "after the setup")
	t.Run("idle CPU", w.checkIdleCPU)
	w.checkConnections(lease.LayoutPort, 1)
	w.checkStatus(w.Nodes[1])
	w.killCoordinator()
	w.coldStart()
	w.checkConnections(lease.LayoutPort, 1)
}

// TestMostVolumes reaches the limit of volumes. It uses ext4, whose journals need less memory than those of XFS.
func TestMostVolumes(t *testing.T) {
	w := startWideCluster(t, 3, records.MaxVolumes+1, "")
	w.addVolumes(records.MaxVolumes, "ext4")
	spare := w.Nodes[0].Paths()[records.MaxVolumes].Path
	_, err := w.Nodes[0].API.AddVolume(w.ctx, api.AddVolume{Device: spare, Format: "ext4", AllowUnfenced: true})
	if api.CodeOf(err) != api.Full || !strings.Contains(err.Error(), "at most 128 volumes") {
		t.Errorf("one more volume: %v", err)
	}
	if _, err := lab.Run(w.ctx, "cmp", "-n", "1M", spare, "/dev/zero"); err != nil {
		t.Errorf("the refused disk was formatted: %v", err)
	}
	w.verifyAndWrite(w.Nodes, "after the setup")
	w.checkConnections(lease.LayoutPort, 1)
	w.checkStatus(w.Nodes[1])
	w.killCoordinator()
	w.coldStart()
}

// TestVolumesBesideRelease runs volumes on a node of the previous release, which shares its links with the others.
func TestVolumesBesideRelease(t *testing.T) {
	w := startWideCluster(t, 3, 6, "f757200e")
	w.addVolumes(6, "xfs")
	for range w.Nodes {
		w.verifyAndWrite(w.Nodes, "beside the release")
	}
	for i := range w.volumes {
		labtest.Check(t, w.Nodes[1].Script(w.ctx, fmt.Sprintf("snapshot create V%d --name s", i)))
	}
	time.Sleep(3 * wire.DefaultSilence) // a link without pings would end
	for _, n := range w.Nodes {
		if s, err := n.API.Status(w.ctx); err != nil || len(s.Snapshots) != w.volumes {
			t.Errorf("node %s knows the snapshots of %d volumes: %v", n.Name, len(s.Snapshots), err)
		}
		if strings.Contains(n.Log(), "no sign of life") {
			t.Errorf("node %s has lost a connection", n.Name)
		}
	}
	w.checkStatus(w.Nodes[1])
	w.killCoordinator()
}
