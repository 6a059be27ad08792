package outages

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/config"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
	"lunar/internal/eventually"
)

const (
	arrayImageSize = 64 << 20
	// resumeLimit is the promised time from the array's return until I/O works again.
	resumeLimit = 15 * time.Second
)

// arraySite is a cluster with one exported image, and the hosts that write to it.
type arraySite struct {
	*lab.Cluster
	t   *testing.T
	ctx context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab *lab.Lab

	hosts *hosts
}

func openArraySite(t *testing.T) *arraySite {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=outages runs it")
	}
	ctx, l := labtest.Open(t, 20*time.Minute, "qemu-io", "mkfs.xfs", "xfs_repair", "ip")
	return &arraySite{t: t, ctx: ctx, lab: l, hosts: newHosts(ctx, t, l, 0)}
}

// startCluster starts three nodes with the product's timings.
func (s *arraySite) startCluster(c lab.ClusterConfig) {
	product := config.Default()
	c.OwnKernels = true
	c.Size = 512 << 20
	c.Lease = cmp.Or(os.Getenv("LUNAR_LEASE"), time.Duration(product.Cluster.Lease).String())
	c.InFlight = time.Duration(product.Fence.InFlight)
	var err error
	s.Cluster, err = s.lab.Cluster(s.ctx, c)
	labtest.Check(s.t, err)
	s.t.Cleanup(func() { // all together, or the last node would wait for a majority
		if err := s.Stop(); err != nil {
			s.t.Error(err)
		}
	})
}

// serve starts a cluster on the lab's LUN, whose fence agent powers nodes off.
func (s *arraySite) serve(c lab.ClusterConfig) {
	c.Agent = lab.PowerSwitch
	s.startCluster(c)
	labtest.Check(s.t, s.Serve(s.ctx, arrayImageSize))
}

// startQEMUWriters starts two writers through each of the nodes: one overwrites, the other allocates.
func (s *arraySite) startQEMUWriters(nodes ...*lab.ClusterNode) {
	const pace = 400 * time.Millisecond
	for _, n := range nodes {
		s.hosts.start("QEMU's overwrites through "+n.Name, s.hosts.openQEMU(n, lab.ClusterTarget), pace)
		s.hosts.start("QEMU's first writes through "+n.Name, unmappingDisk{s.hosts.openQEMU(n, lab.ClusterTarget)}, pace)
	}
}

// finish stops the writers, and verifies their blocks through every node.
func (s *arraySite) finish() {
	s.hosts.stop()
	for _, n := range s.Nodes {
		d := s.hosts.openQEMU(n, lab.ClusterTarget)
		for _, w := range s.hosts.writers {
			labtest.Check(s.t, w.verify(d))
		}
	}
}

// arrayFault is an outage of the array or of paths to it.
type arrayFault struct {
	name       string
	lasts      time.Duration
	begin, end func() error
	remounts   bool // the coordinator may lose its mount
	reported   bool // the status must show a paused array
}

// survive injects a fault while the writers run. LUNAR_FAULTS selects faults by their names.
func (s *arraySite) survive(f arrayFault) {
	s.t.Helper()
	if only := os.Getenv("LUNAR_FAULTS"); only != "" && !slices.Contains(strings.Split(only, ","), f.name) {
		return
	}
	s.awaitWhole()
	s.hosts.awaitWrites(2 * blocksPerWriter)
	epoch, incarnations := s.volumeOn(s.Nodes[0]).Epoch, s.incarnations()
	s.t.Logf("%s: %s begins", time.Now().Format(time.TimeOnly), f.name)
	labtest.Check(s.t, f.begin())
	over := time.After(f.lasts)
	if f.reported {
		time.Sleep(f.lasts - 2*time.Second)
		expectPauseInStatus(s.ctx, s.t, s.Nodes[len(s.Nodes)-1])
	}
	<-over
	labtest.Check(s.t, f.end())
	back := time.Now()
	slowest := s.hosts.awaitWrites(2) // the first may have been acknowledged before the outage
	s.t.Logf("%s: all writers continue after %v; last: %s", f.name, time.Since(back).Round(100*time.Millisecond), slowest)
	bars.Promise(s.t, "resuming after "+f.name, time.Since(back), resumeLimit)
	s.awaitWhole()
	if now := s.volumeOn(s.Nodes[0]).Epoch; now != epoch && !f.remounts {
		s.t.Errorf("%s: the volume was unmounted: epoch %d, then %d", f.name, epoch, now)
	}
	s.expectNobodyFenced(incarnations)
}

func expectPauseInStatus(ctx context.Context, t *testing.T, n *lab.ClusterNode) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	status, err := n.API.Status(ctx)
	paused := slices.ContainsFunc(status.Problems, func(p api.Problem) bool {
		return p.Health == api.HealthCritical && strings.Contains(p.Text, "no node reaches the LUN")
	})
	if err != nil || !paused {
		t.Errorf("the status during the pause: %+v, %v", status.Problems, err)
	}
}

func (s *arraySite) expectNobodyFenced(before map[string]uint64) {
	s.t.Helper()
	if now := s.incarnations(); !maps.Equal(before, now) {
		s.t.Fatalf("a node has lost its session: incarnations %v, then %v", before, now)
	}
}

func (s *arraySite) incarnations() map[string]uint64 {
	nodes, err := s.Nodes[0].API.Nodes(s.ctx)
	labtest.Check(s.t, err)
	all := map[string]uint64{}
	for i := range nodes {
		all[nodes[i].Name] = nodes[i].Incarnation
	}
	return all
}

func (s *arraySite) volumeOn(n *lab.ClusterNode) api.Volume {
	s.t.Helper()
	v, err := n.API.Volume(s.ctx, lab.ClusterVolume)
	labtest.Check(s.t, err)
	return v.Volume
}

// awaitWhole waits until all nodes use the disk directly.
func (s *arraySite) awaitWhole() {
	s.t.Helper()
	for _, n := range s.Nodes {
		labtest.Check(s.t, n.AwaitState(s.ctx, api.Direct, eventually.Limit))
	}
}

func (s *arraySite) coordinator() *lab.ClusterNode {
	s.t.Helper()
	n, err := s.Coordinator(s.ctx)
	labtest.Check(s.t, err)
	return n
}

func faultOfLength(prefix string, n int) (name string, lasts time.Duration) {
	return fmt.Sprint(prefix, "-", n), time.Duration(n) * time.Second
}
