package limits

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/eventually"
)

const (
	mib       = int64(1) << 20
	imageSize = 256 * mib
	testLimit = 6 * time.Minute
	initiator = "iqn.2026-01.lunar.test:limits"
	mount     = "cs"

	unitAttention = 6 // a sense key
)

func TestMain(m *testing.M) { labtest.Main(m) }

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=limits runs it")
	}
}

// testCluster serves one image through all its nodes.
type testCluster struct {
	*lab.Cluster
	t        *testing.T
	ctx      context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab      *lab.Lab
	sessions uint32
}

func newTestCluster(t *testing.T, config lab.ClusterConfig) *testCluster {
	t.Helper()
	ctx, l := labtest.Open(t, testLimit, "qemu-img", "qemu-io", "mkfs.xfs", "ip")
	b := &testCluster{t: t, ctx: ctx, lab: l}
	config.Extra += fmt.Sprintf("\n[namespace]\nmount = %q\n", l.Path(mount))
	var err error
	b.Cluster, err = l.Cluster(ctx, config)
	labtest.Check(t, err)
	labtest.Check(t, b.Serve(ctx, imageSize))
	return b
}

// file returns the image's path in a node's /ClusterStorage.
func (b *testCluster) file(n *lab.ClusterNode) string {
	return fmt.Sprintf("/proc/%d/root%s/%s", n.PID(), b.lab.Path(mount), lab.ClusterImage)
}

func (b *testCluster) setLimit(limit api.IOLimit) {
	b.t.Helper()
	_, err := b.Nodes[0].API.SetImageLimit(b.ctx, lab.ClusterImage, api.SetImageLimit{IOLimit: limit})
	labtest.Check(b.t, err)
}

func (b *testCluster) clearLimit() {
	b.t.Helper()
	_, err := b.Nodes[0].API.ClearImageLimit(b.ctx, lab.ClusterImage)
	labtest.Check(b.t, err)
}

// awaitWaits returns once the node's trace shows a command that has waited for a limit.
func (b *testCluster) awaitWaits(n *lab.ClusterNode) {
	b.t.Helper()
	seen := errors.New("seen")
	q := api.TraceQuery{Interval: api.MinTraceInterval, For: eventually.Limit}
	err := n.API.TraceIO(b.ctx, q, func(r api.TraceIO) error {
		for _, s := range r.Stages {
			if s.Name == "limit" && s.Times.Count > 0 {
				return seen
			}
		}
		return nil
	})
	if !errors.Is(err, seen) {
		b.t.Fatalf("no command waits on node %s: %v", n.Name, err)
	}
}

// bench returns the command with which QEMU's initiator sends so many requests, depth at a time.
func bench(url string, requests, depth int, size int64, flags ...string) []string {
	return append([]string{
		"qemu-img", "bench", "-f", "raw", "-t", "none", "-c", fmt.Sprint(requests), "-d", fmt.Sprint(depth),
		"-s", fmt.Sprint(size), url,
	}, flags...)
}

func (b *testCluster) login(n *lab.ClusterNode, target string) *load.Session {
	b.t.Helper()
	b.sessions++
	s, err := load.Login(b.ctx, n.Portal(), target, initiator, b.sessions, eventually.Limit)
	labtest.Check(b.t, err)
	b.t.Cleanup(s.Close)
	_, err = s.Do(load.Read(0, load.Block), nil, load.Block) // its unit attention
	labtest.Check(b.t, err)
	return s
}

// readers read the image through some nodes as fast as they can, with four sessions to each.
type readers struct {
	through atomic.Uint32 // bit i is set while they use node i
	done    atomic.Int64
	stop    func()
}

const allNodes = 0b111

func (b *testCluster) startReaders(size int64) *readers {
	r := &readers{}
	r.through.Store(allNodes)
	ctx, cancel := context.WithCancel(b.ctx)
	var all sync.WaitGroup
	for i, n := range b.Nodes {
		for range 4 {
			s := b.login(n, lab.ClusterTarget)
			all.Go(func() {
				for ctx.Err() == nil {
					if r.through.Load()&(1<<i) == 0 {
						time.Sleep(5 * time.Millisecond)
						continue
					}
					a, err := s.Do(load.Read(0, size), nil, int(size))
					if a.Key() == unitAttention {
						continue
					}
					if err = errors.Join(err, a.Err()); err != nil {
						b.t.Errorf("a read through %s: %v", n.Name, err)
						return
					}
					r.done.Add(1)
				}
			})
		}
	}
	r.stop = func() { cancel(); all.Wait() }
	b.t.Cleanup(r.stop)
	return r
}
