package scale

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
)

const (
	growthHost  = "iqn.2026-01.lunar.test:growth-host"
	growthLease = 6 * time.Second
	growthWait  = 2 * time.Minute
)

// growthBars says by which factor each figure may grow from 200 to 2,000 LUNs.
var growthBars = map[string]float64{
	"map, ms": 2, "attach, ms": 2, "create, ms": 2, "resume, ms": 2,
	"memory, MiB": 12, "startup, ms": 12, "takeover, ms": 12, "status, ms": 12, "image list, ms": 12,
}

// TestLUNGrowth compares a cluster with 200 LUNs and a cluster with 2,000. Both run at once and are measured in turns,
// so that a busy machine slows both. The LUNs are either mapped in a few targets, or attached with a target each.
func TestLUNGrowth(t *testing.T) {
	skipUnlessLong(t)
	for _, layout := range []string{"mapped", "attached"} {
		t.Run(layout, func(t *testing.T) {
			small := startGrowthCluster(t, 200, layout == "attached")
			large := startGrowthCluster(t, 2000, layout == "attached")
			defer compareGrowth(t, small, large)
			inTurns := func(rounds int, measure func(*growthCluster, int)) {
				for round := range rounds {
					measure(small, round)
					measure(large, round)
				}
			}
			inTurns(31, (*growthCluster).measureChanges)
			inTurns(33, (*growthCluster).measureQueries) // 11 through each node
			inTurns(labtest.Runs(9), (*growthCluster).measureResume)
			inTurns(labtest.Runs(5), (*growthCluster).measureTakeoverAndStartup)
		})
	}
}

func compareGrowth(t *testing.T, small, large *growthCluster) {
	for _, figure := range slices.Sorted(maps.Keys(large.samples)) {
		from := labtest.Median(small.samples[figure])
		to := labtest.Median(large.samples[figure])
		t.Logf("%-15s %8.1f with %d LUNs, %8.1f with %d: %.2f times", figure, from, small.luns, to, large.luns, to/from)
		if to > growthBars[figure]*from {
			bars.Missed(t, "%s grows %.2f times, and may grow %v times", figure, to/from, growthBars[figure])
		}
	}
}

// growthCluster is a cluster with its samples, by the keys of growthBars.
type growthCluster struct {
	*lab.Cluster
	t       *testing.T
	ctx     context.Context
	luns    int
	samples map[string][]float64
}

func startGrowthCluster(t *testing.T, luns int, attached bool) *growthCluster {
	ctx, l := labtest.Open(t, 15*time.Minute)
	c, err := l.Cluster(ctx, lab.ClusterConfig{Front: true, Sparse: true, Lease: growthLease.String(), Profile: "default"})
	labtest.Check(t, err)
	labtest.Check(t, c.Serve(ctx, 64<<20))
	g := &growthCluster{Cluster: c, t: t, ctx: ctx, luns: luns, samples: map[string][]float64{}}
	began := time.Now()
	const perTarget = 200
	for i := range luns - 1 {
		image := fmt.Sprintf("%s/%d.img", lab.ClusterVolume, i)
		g.create(image)
		if attached {
			g.attach(image)
			continue
		}
		target := fmt.Sprint(lab.ClusterTarget, i/perTarget)
		if i%perTarget == 0 {
			g.check(c.Nodes[0].API.CreateTargetFor(ctx, target, api.AllInitiators))
		}
		g.check(c.Nodes[0].API.Map(ctx, target, api.Map{Image: image}))
	}
	g.awaitLUNs(c.Nodes...)
	t.Logf("%d LUNs were created and exported in %v", luns, time.Since(began).Round(time.Millisecond))
	return g
}

func (g *growthCluster) check(_ any, err error) {
	g.t.Helper()
	labtest.Check(g.t, err)
}

func (g *growthCluster) create(image string) {
	g.check(g.Nodes[0].API.CreateImage(g.ctx, api.CreateImage{Image: image, Size: 16 << 20}))
}

func (g *growthCluster) attach(image string) {
	host := api.AttachedHost{Initiator: growthHost}
	g.check(g.Nodes[0].API.AttachImage(g.ctx, image, api.AttachImage{AttachedHost: host}))
}

func (g *growthCluster) awaitLUNs(nodes ...*lab.ClusterNode) {
	for _, n := range nodes {
		labtest.Check(g.t, lab.Poll(growthWait, func() error {
			targets, err := n.API.Targets(g.ctx)
			online := 0
			for _, target := range targets {
				online += len(slices.DeleteFunc(target.LUNs, func(l api.LUN) bool { return l.State != api.LUNOnline }))
			}
			if err == nil && online != g.luns {
				err = fmt.Errorf("node %s serves %d LUNs, not %d", n.Name, online, g.luns)
			}
			return err
		}))
	}
}

func (g *growthCluster) timed(figure string, do func()) {
	began := time.Now()
	do()
	g.samples[figure] = append(g.samples[figure], time.Since(began).Seconds()*1000)
}

func (g *growthCluster) measureChanges(round int) {
	const settle = 50 * time.Millisecond // the other nodes follow the previous change
	client := g.Nodes[0].API
	image := fmt.Sprintf("%s/extra%d.img", lab.ClusterVolume, round)
	g.timed("create, ms", func() { g.create(image) })
	order := api.Map{Image: image, LUN: new(uint16(1)), Reuse: true}
	g.timed("map, ms", func() { g.check(client.Map(g.ctx, lab.ClusterTarget, order)) })
	labtest.Check(g.t, client.UnmapLUN(g.ctx, lab.ClusterTarget, 1, true))
	time.Sleep(settle)
	g.timed("attach, ms", func() { g.attach(image) })
	labtest.Check(g.t, client.DetachImage(g.ctx, image, api.DetachImage{Initiator: growthHost}))
	time.Sleep(settle)
}

func (g *growthCluster) measureQueries(round int) {
	n := g.Nodes[round%len(g.Nodes)]
	g.timed("status, ms", func() { g.check(n.API.Status(g.ctx)) })
	g.timed("image list, ms", func() { g.check(n.API.Images(g.ctx, "")) })
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", g.coordinator().PID()))
	labtest.Check(g.t, err)
	var size, resident int
	g.check(fmt.Sscan(string(text), &size, &resident))
	g.samples["memory, MiB"] = append(g.samples["memory, MiB"], float64(resident*os.Getpagesize())/(1<<20))
}

func (g *growthCluster) coordinator() *lab.ClusterNode {
	n, err := g.Coordinator(g.ctx)
	labtest.Check(g.t, err)
	return n
}

// bystander returns a node that neither coordinates nor leads the database, since an election would hide the figures.
func (g *growthCluster) bystander() *lab.ClusterNode {
	leader, err := g.Leader(g.ctx)
	labtest.Check(g.t, err)
	return slices.DeleteFunc(g.Others(g.coordinator()), func(n *lab.ClusterNode) bool { return n == leader })[0]
}

// measureResume takes the time from a node's new session to the first read through that node.
func (g *growthCluster) measureResume(int) {
	n := g.bystander()
	host := g.login(n)
	defer host.Close()
	labtest.Check(g.t, n.Isolate(g.ctx))
	time.Sleep(growthLease + 2*time.Second)
	awaitLog := g.followLog(n)
	labtest.Check(g.t, n.Reconnect(g.ctx))
	awaitLog("cluster session established")
	g.timed("resume, ms", func() { g.awaitGood(host, load.Read(0, load.Block), nil, load.Block) })
	awaitLog("coordinator followed")
}

// measureTakeoverAndStartup takes the time from the coordinator's death to a first write, which needs every node to
// have attached all its images. Then it takes the time until the restarted node serves all LUNs.
func (g *growthCluster) measureTakeoverAndStartup(round int) {
	victim := g.bystander()
	labtest.Check(g.t, g.Move(g.ctx, victim))
	host := g.login(g.Others(victim)[0])
	defer host.Close()
	firstWrite := func(region int) {
		g.awaitGood(host, load.Write(int64(region)<<20, load.Block, true), labtest.RandomBytes(load.Block), 0)
	}
	firstWrite(2 * round)
	g.timed("takeover, ms", func() {
		victim.Kill()
		firstWrite(2*round + 1)
	})
	g.timed("startup, ms", func() {
		labtest.Check(g.t, victim.Start(g.ctx))
		g.awaitLUNs(victim)
	})
}

func (g *growthCluster) login(n *lab.ClusterNode) *load.Session {
	s, err := load.Login(g.ctx, n.Portal(), lab.ClusterTarget, growthHost, 1, growthWait)
	labtest.Check(g.t, err)
	labtest.Check(g.t, s.DeclareMultipath())
	return s
}

// awaitGood repeats a command for as long as the node answers with a status on which initiators repeat it.
func (g *growthCluster) awaitGood(s *load.Session, cdb, out []byte, want int) {
	const busy, unitAttention = 8, 6
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		result, err := s.Do(cdb, out, want)
		labtest.Check(g.t, err)
		if result.Status == 0 {
			return
		}
		transient := load.Unavailable(&result) || result.Status == busy || result.Sense>>16 == unitAttention
		if !transient || time.Since(began) > growthWait {
			g.t.Fatalf("command %x: status %v, sense %06x", cdb, result.Status, result.Sense)
		}
	}
}

// followLog returns a function that waits for a text in what the node logs from now on.
func (g *growthCluster) followLog(n *lab.ClusterNode) func(text string) {
	file, err := os.Open(n.LogPath)
	labtest.Check(g.t, err)
	g.t.Cleanup(func() { file.Close() })
	g.check(file.Seek(0, io.SeekEnd))
	var logged bytes.Buffer
	return func(text string) {
		for began := time.Now(); !bytes.Contains(logged.Bytes(), []byte(text)); g.check(logged.ReadFrom(file)) {
			if time.Since(began) > growthWait {
				g.t.Fatalf("node %s does not log %q:\n%s", n.Name, text, &logged)
			}
			time.Sleep(time.Millisecond)
		}
	}
}
