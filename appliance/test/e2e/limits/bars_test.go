package limits

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/bars"
	"lunar/iscsi/scsi"
)

const window = 10 * time.Second

// expectRate holds the readers' rate during the window against perSecond. The window is divided among
// the sets of nodes.
func (b *testCluster) expectRate(r *readers, what string, perSecond float64, through ...uint32) {
	b.t.Helper()
	began, before := time.Now(), r.done.Load()
	for _, nodes := range through {
		r.through.Store(nodes)
		time.Sleep(window / time.Duration(len(through)))
	}
	ratio := float64(r.done.Load()-before) / time.Since(began).Seconds() / perSecond
	b.t.Logf("%s: %.3f of the limit", what, ratio)
	switch {
	case ratio > 1.25: // a busy machine can only lower the rate
		b.t.Errorf("%s: the sum is %.2f times the limit", what, ratio)
	case math.Abs(ratio-1) > 0.05:
		bars.Missed(b.t, "%s: the sum is not within 5 %% of the limit", what)
	}
}

func TestSumOfThreeNodes(t *testing.T) {
	skipUnlessLong(t)
	for _, c := range []struct {
		limit     api.IOLimit
		size      int64
		perSecond float64
	}{
		{api.IOLimit{IOPS: 2000}, 4096, 2000},
		{api.IOLimit{Bandwidth: 50 * mib}, 256 << 10, 200},
	} {
		t.Run(fmt.Sprint("reads of ", c.size), func(t *testing.T) {
			b := newTestCluster(t, lab.ClusterConfig{})
			b.setLimit(c.limit)
			r := b.startReaders(c.size)
			for _, n := range b.Nodes {
				b.awaitWaits(n)
			}
			r.through.Store(0)
			time.Sleep(3 * time.Second)
			b.expectRate(r, "all nodes, after a pause", c.perSecond, allNodes)
			b.expectRate(r, "a move each second", c.perSecond, 1, 2, 4, 3, 4, 1, 6, 1, 7, 2)
		})
	}
}

// The first node keeps the ledger. The volume moves away first, so that no takeover pauses the readers.
func TestLedgerDies(t *testing.T) {
	skipUnlessLong(t)
	b := newTestCluster(t, lab.ClusterConfig{Lease: labtest.ExpiringLease().String()})
	labtest.Check(t, b.Move(b.ctx, b.Nodes[1]))
	b.setLimit(api.IOLimit{IOPS: 2000})
	r := b.startReaders(4096)
	for _, n := range b.Nodes {
		b.awaitWaits(n)
	}
	r.through.Store(0b110)
	time.Sleep(time.Second)
	b.Nodes[0].Kill()
	began, before := time.Now(), r.done.Load()
	time.Sleep(window / 2)
	t.Logf("the %v after its death: %.3f of the limit", window/2,
		float64(r.done.Load()-before)/time.Since(began).Seconds()/2000)
	b.expectRate(r, "then", 2000, 0b110, 0b100)
}

// Deep queues of large writes meet the smallest limit while they run.
func TestSmallestLimit(t *testing.T) {
	skipUnlessLong(t)
	b := newTestCluster(t, lab.ClusterConfig{})
	b.setLimit(api.IOLimit{Bandwidth: 100 * mib})
	var hosts []*lab.Process
	for _, n := range []*lab.ClusterNode{b.Nodes[0], b.Nodes[0], b.Nodes[1]} {
		host, err := b.lab.Start(bench(n.URL(lab.ClusterTarget), 1e6, 128, mib, "-w")...)
		labtest.Check(t, err)
		hosts = append(hosts, host)
		b.awaitWaits(n)
	}
	b.setLimit(api.IOLimit{IOPS: api.MinLimitIOPS, Bandwidth: api.MinLimitBandwidth})
	var longest time.Duration
	q := api.TraceQuery{Slowest: 1, For: 3 * scsi.MaxThrottleWait}
	labtest.Check(t, b.Nodes[0].API.TraceIO(b.ctx, q, func(r api.TraceIO) error {
		for _, c := range r.Slow {
			longest = max(longest, c.Took)
		}
		return nil
	}))
	for _, host := range hosts {
		select {
		case <-host.Exited():
			t.Errorf("a host has failed: %s", host.Log())
		default:
			host.Kill()
		}
	}
	if t.Logf("the longest command took %v", longest); longest < scsi.MaxThrottleWait {
		t.Error("no command has met the bound")
	}
	bars.PromiseWithMargin(t, "a command", longest, scsi.MaxThrottleWait+2*time.Second, 5*time.Second)
}

// p99 returns the 99th percentile of small reads, one each millisecond.
func (b *testCluster) p99(s *load.Session) time.Duration {
	var all []time.Duration
	for until := time.Now().Add(2 * time.Second); time.Now().Before(until); time.Sleep(time.Millisecond) {
		began := time.Now()
		a, err := s.Do(load.Read(int64(len(all))*load.Block, load.Block), nil, load.Block)
		labtest.Check(b.t, errors.Join(err, a.Err()))
		all = append(all, time.Since(began))
	}
	slices.Sort(all)
	return all[len(all)*99/100]
}

func TestNeighbour(t *testing.T) {
	const target, rounds = lab.ClusterTarget + "-neighbour", 5
	skipUnlessLong(t)
	b := newTestCluster(t, lab.ClusterConfig{Nodes: 1, Extra: "read_cache_mib = -1\n"}) // continues [engine]
	n := b.Nodes[0]
	labtest.Check(t, b.Export(b.ctx, lab.ClusterVolume+"/neighbour.img", target, 16*mib))
	for url, size := range map[string]int64{n.URL(target): 16 * mib, n.URL(lab.ClusterTarget): imageSize} {
		_, err := lab.QemuIO(b.ctx, url, fmt.Sprint("write -P 1 0 ", size))
		labtest.Check(t, err)
	}
	s := b.login(n, target)
	var alone, noisy, limited []time.Duration
	for range rounds {
		alone = append(alone, b.p99(s))
		host, err := b.lab.Start(bench(n.URL(lab.ClusterTarget), 1e9, 64, 256<<10, "-w", "--pattern=2")...)
		labtest.Check(t, err)
		time.Sleep(time.Second / 2)
		noisy = append(noisy, b.p99(s))
		b.setLimit(api.IOLimit{Bandwidth: 50 * mib})
		b.awaitWaits(n)
		limited = append(limited, b.p99(s))
		host.Kill()
		b.clearLimit()
	}
	t.Logf("the neighbour's p99: %v alone, %v beside the noisy image, %v with its limit",
		labtest.Median(alone), labtest.Median(noisy), labtest.Median(limited))
	bars.AtMost(t, "its p99 with the limit", labtest.Median(limited), labtest.Median(noisy)/2)
}
