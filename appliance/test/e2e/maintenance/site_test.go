package maintenance

import (
	"bytes"
	"context"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/machine/slot"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/fileslots"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
	"lunar/internal/clock"
	"lunar/internal/eventually"
)

func TestMain(m *testing.M) { labtest.Main(m) }

const (
	withoutSAN = "1.5" // a version that does not reach the LUN
	hostName   = "iqn.2026-01.lunar.test:host"
)

// site is a cluster of appliances that trust one publisher.
type site struct {
	*lab.Cluster
	t         *testing.T
	ctx       context.Context
	machines  []*fileslots.Machine
	publisher fileslots.Publisher
}

func openLab(t *testing.T) (context.Context, *lab.Lab) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("`make suite NAME=install` runs it")
	}
	return labtest.Open(t, 12*time.Minute, "mkfs.xfs", "ip")
}

func newSite(t *testing.T, config lab.ClusterConfig) *site {
	t.Helper()
	ctx, l := openLab(t)
	s := &site{t: t, ctx: ctx, publisher: fileslots.NewPublisher(t)}
	configure := config.BeforeInit
	config.Size = 512 << 20
	config.Profile = "default"
	config.BeforeInit = func(ctx context.Context, c *lab.Cluster) error {
		if configure != nil {
			s.must(configure(ctx, c))
		}
		t.Cleanup(func() { s.must(c.Stop()) })
		for _, n := range c.Nodes {
			m := fileslots.Start(ctx, t, l, n.Lunard, n.Name, fileslots.Options{BeforeBoot: sanDriver(t, n)})
			s.must(m.Write(slot.ImageKey, s.publisher.PublicKey))
			s.machines = append(s.machines, m)
		}
		return nil
	}
	var err error
	s.Cluster, err = l.Cluster(ctx, config)
	s.must(err)
	return s
}

// sanDriver cuts a node's path to the LUN while it runs the version withoutSAN.
func sanDriver(t *testing.T, n *lab.ClusterNode) func(string) string {
	return func(version string) (arguments string) {
		change := n.RestorePath
		if version == withoutSAN {
			change, arguments = n.CutPath, "lunar.confirm-timeout=15"
		}
		if err := change(); err != nil {
			t.Error(err)
		}
		return arguments
	}
}

func (s *site) must(err error) {
	s.t.Helper()
	labtest.Check(s.t, err)
}

func (s *site) ctl(args ...string) string {
	s.t.Helper()
	out, err := s.Nodes[0].Ctl(s.ctx, args...)
	if err != nil {
		s.t.Fatalf("%v\n%s", err, out)
	}
	return out
}

func (s *site) refused(want string, args ...string) {
	s.t.Helper()
	if out, err := s.Nodes[0].Ctl(s.ctx, args...); err == nil || !strings.Contains(out+err.Error(), want) {
		s.t.Fatalf("%v: want a failure with %q: %v\n%s", args, want, err, out)
	}
}

func (s *site) awaitReason(text string) {
	s.t.Helper()
	eventually.True(s.t, text, func() bool {
		u, _ := s.Nodes[0].API.ClusterUpdate(s.ctx)
		return strings.Contains(u.Reason, text)
	})
}

// awaitSpare waits until each node is up and could stop without an outage.
func (s *site) awaitSpare() {
	s.t.Helper()
	for _, n := range s.Nodes {
		eventually.True(s.t, n.Name+" is spare", func() bool {
			d, err := s.Nodes[0].API.Node(s.ctx, n.Name)
			return err == nil && d.State == api.NodeUp && len(d.Outages) == 0
		})
	}
}

// expect checks a node's confirmed version and its number of reboots, and that its next boot tries nothing.
func (s *site) expect(node int, version string, reboots int32) api.Machine {
	s.t.Helper()
	m, err := s.Nodes[0].API.Machine(s.ctx, s.Nodes[node].Name)
	s.must(err)
	running, other := m.Slots[0], m.Slots[1]
	if other.Booted {
		running, other = other, running
	}
	got := s.machines[node].Reboots.Load()
	if running.Version != version || !running.Default || other.Left > 0 || got != reboots {
		s.t.Fatalf("%s: want %s after %d reboots: %+v after %d", m.Node, version, reboots, m.Slots, got)
	}
	return m
}

// host keeps a session to each node, and writes and verifies blocks through any node.
type host struct {
	noLogin [3]atomic.Bool // by node: a lost session is not restored
	stop    func()
}

func (s *site) startHost() *host {
	ctx, cancel := context.WithCancel(s.ctx)
	var running sync.WaitGroup
	h := &host{stop: func() { cancel(); running.Wait() }}
	s.t.Cleanup(h.stop)
	var paths []load.Path
	for i, n := range s.Nodes {
		paths = append(paths, load.Path{Name: n.Name, Portal: n.Portal()})
		running.Go(func() { keepSession(ctx, n.Portal(), uint32(1000+i), &h.noLogin[i]) })
	}
	paths = append(paths[1:], paths[0]) // the order of the update, so that each reboot takes the path in use
	running.Go(func() { s.verifyIO(ctx, load.NewDisk(load.NewLatencyLog(), lab.ClusterTarget, hostName, paths...)) })
	eventually.True(s.t, "the host has logged in", func() bool {
		all, _ := s.Nodes[0].API.Sessions(s.ctx)
		return len(all.Sessions) == len(paths)+1
	})
	return h
}

func keepSession(ctx context.Context, portal string, isid uint32, noLogin *atomic.Bool) {
	for clock.Sleep(ctx, time.Second) == nil {
		if noLogin.Load() {
			continue
		}
		session, err := load.TryLogin(ctx, portal, lab.ClusterTarget, hostName, isid, time.Minute)
		if err != nil {
			continue
		}
		for err == nil && clock.Sleep(ctx, time.Second) == nil {
			_, err = session.Do(make([]byte, 6), nil, 0) // TEST UNIT READY
		}
		session.Close()
	}
}

// verifyIO compares each block with its last write before it overwrites the block.
func (s *site) verifyIO(ctx context.Context, d *load.Disk) {
	defer d.Close()
	content, writes := make([]byte, 256*load.Block), 0
	for at := 0; clock.Sleep(ctx, 50*time.Millisecond) == nil; at = (at + load.Block) % len(content) {
		block := content[at : at+load.Block]
		got, err := d.Do(s.ctx, load.Direct, load.Read(int64(at), load.Block), nil, load.Block)
		if err != nil || !bytes.Equal(got, block) {
			s.t.Errorf("I/O error or wrong data at %d: %v", at, err)
			return
		}
		copy(block, labtest.RandomBytes(load.Block))
		if _, err := d.Do(s.ctx, load.Direct, load.Write(int64(at), load.Block, false), block, 0); err != nil {
			s.t.Errorf("I/O error at %d: %v", at, err)
			return
		}
		writes++
	}
	s.t.Logf("%d writes without an error", writes)
}
