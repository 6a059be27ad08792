package replication

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

const (
	mib    = 1 << 20
	volume = lab.ClusterVolume // at each site

	testLimit = 20 * time.Minute
	patience  = 4 * time.Minute // for what has to happen by itself
)

func TestMain(m *testing.M) { labtest.Main(m) }

func skipUnlessLong(t *testing.T) {
	t.Helper()
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("make suite NAME=replication runs it")
	}
}

// site is a cluster with a volume, in a lab of its own.
type site struct {
	*lab.Cluster
	t    *testing.T
	ctx  context.Context
	lab  *lab.Lab
	name string // by which the other sites know it
}

// newSite returns a site without nodes.
func newSite(t *testing.T, name string) *site {
	ctx, l := labtest.Open(t, testLimit, "ip", "wirefilter", "mkfs.xfs", "qemu-img", "qemu-io")
	return &site{t: t, ctx: ctx, lab: l, name: name}
}

// start starts the nodes and adds the volume. The defaults are two nodes and 1 GiB.
func (s *site) start(c lab.ClusterConfig) *site {
	s.t.Helper()
	c.Nodes, c.Size = cmp.Or(c.Nodes, 2), cmp.Or(c.Size, 1<<30)
	var err error
	s.Cluster, err = s.lab.Cluster(s.ctx, c)
	s.check(err)
	add := s.AddVolumeRequest()
	add.Format = cmp.Or(c.Format, "xfs")
	_, err = s.Nodes[0].API.AddVolume(s.ctx, add)
	s.check(err)
	return s
}

// link lays the long line to another site.
func (s *site) link(other *site) *lab.Link {
	s.t.Helper()
	link, err := s.lab.Link(s.ctx, s.Network, other.Network, lab.LongLine)
	s.check(err)
	return link
}

// pair links and pairs two sites. Each may write to all of the other's volume.
func (s *site) pair(other *site) *lab.Link {
	s.t.Helper()
	link := s.link(other)
	s.check(lab.Pair(s.ctx, s.Cluster, s.name, other.Cluster, other.name, api.SiteRules{Allow: []string{volume}}))
	return link
}

// pairedSites starts two sites that are paired.
func pairedSites(t *testing.T, nearConfig, farConfig lab.ClusterConfig) (near, far *site, link *lab.Link) {
	t.Helper()
	near, far = newSite(t, "near").start(nearConfig), newSite(t, "far").start(farConfig)
	return near, far, near.pair(far)
}

func (s *site) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatalf("%s: %v", s.name, err)
	}
}

// await waits until ready returns nil.
func (s *site) await(ready func() error) {
	s.t.Helper()
	s.check(lab.Poll(patience, func() error {
		err := ready()
		if err != nil {
			time.Sleep(100 * time.Millisecond)
		}
		return err
	}))
}

func hasExited(n *lab.ClusterNode) bool {
	select {
	case <-n.Exited():
		return true
	default:
		return false
	}
}

// node returns the last node that runs. As a rule that is not the coordinator.
func (s *site) node() *lab.ClusterNode {
	for _, n := range slices.Backward(s.Nodes) {
		if !hasExited(n) {
			return n
		}
	}
	return s.Nodes[0]
}

// try runs lunarctl with the words of a line.
func (s *site) try(format string, args ...any) (string, error) {
	return s.node().Ctl(s.ctx, strings.Fields(fmt.Sprintf(format, args...))...)
}

// ctl is try for a command that has to succeed.
func (s *site) ctl(format string, args ...any) string {
	s.t.Helper()
	out, err := s.try(format, args...)
	s.check(err)
	return out
}

// refuses is try for a command that has to fail, with a message that contains text.
func (s *site) refuses(text, format string, args ...any) {
	s.t.Helper()
	out, err := s.try(format, args...)
	if err == nil {
		s.t.Fatalf("%s: %s has succeeded: %s", s.name, fmt.Sprintf(format, args...), out)
	}
	_, message, _ := strings.Cut(err.Error(), "exit status")
	if s.t.Logf("%s: %s:%s", s.name, fmt.Sprintf(format, args...), message); !strings.Contains(message, text) {
		s.t.Errorf("that does not say %q", text)
	}
}

// ask is ctl with --json.
func ask[T any](s *site, format string, args ...any) (out T) {
	s.t.Helper()
	s.check(json.Unmarshal([]byte(s.ctl(format+" --json", args...)), &out))
	return out
}

func (s *site) replica(name string) api.Replica {
	s.t.Helper()
	return ask[api.Replica](s, "replica show %s", name)
}

// run sends a point.
func (s *site) run(name string) api.ReplicaPoint {
	s.t.Helper()
	return ask[api.ReplicaPoint](s, "replica run %s", name)
}

// received returns the standby's entry of a point. Unlike the primary's, it has its counts from the start.
func (s *site) received(name string, sent api.ReplicaPoint) api.ReplicaPoint {
	s.t.Helper()
	isIt := func(p api.ReplicaPoint) bool { return p.Name == sent.Name }
	r := s.awaitReplica(name, func(r api.Replica) bool { return slices.ContainsFunc(r.Points, isIt) })
	return r.Points[slices.IndexFunc(r.Points, isIt)]
}

// runAgain is run after a fault, whose effects may last for a while.
func (s *site) runAgain(name string) (p api.ReplicaPoint) {
	s.t.Helper()
	s.await(func() (err error) {
		p, err = s.node().API.RunReplica(s.ctx, name)
		return err
	})
	return p
}

// awaitReplica waits until a replica is as wanted.
func (s *site) awaitReplica(name string, wanted func(api.Replica) bool) (r api.Replica) {
	s.t.Helper()
	s.await(func() (err error) {
		if r, err = s.node().API.Replica(s.ctx, name); err == nil && !wanted(r) {
			err = fmt.Errorf("the replica is %+v", r)
		}
		return err
	})
	return r
}

func (s *site) awaitRole(name string, role api.ReplicaRole) api.Replica {
	s.t.Helper()
	return s.awaitReplica(name, func(r api.Replica) bool { return r.Role == role })
}

// replicate makes a replica of a folder, at the same place of the other site, and waits for its first copy.
// Later points come only by run.
func (s *site) replicate(folder string, to *site) {
	s.t.Helper()
	s.ctl("replica create %s %s/%[1]s --site %[3]s --to %[2]s --every 24h", folder, volume, to.name)
	s.awaitFirstCopy(folder)
}

func (s *site) awaitFirstCopy(name string) api.Replica {
	s.t.Helper()
	return s.awaitReplica(name, func(r api.Replica) bool { return r.Newest != "" })
}

// failOver makes a planned failover, once the last session at the other site has ended.
func (s *site) failOver(name string, from *site) api.Replica {
	s.t.Helper()
	from.awaitNoSession()
	r := ask[api.Replica](s, "replica failover %s --yes", name)
	if r.Role != api.ReplicaPrimary {
		s.t.Fatalf("%s after its failover: %+v", s.name, r)
	}
	from.awaitRole(name, api.ReplicaStandby)
	return r
}

func (s *site) awaitNoSession() {
	s.t.Helper()
	s.await(func() error {
		all, err := s.node().API.Targets(s.ctx)
		if i := slices.IndexFunc(all, func(t api.Target) bool { return t.Sessions > 0 }); i >= 0 {
			return fmt.Errorf("%s has a session", all[i].Name)
		}
		return err
	})
}

func isOfReplica(p api.Problem) bool { return strings.HasPrefix(p.Kind, "replica") }

// awaitProblem waits until the status has a problem of a replica, with one of these healths.
func (s *site) awaitProblem(name string, healths ...api.Health) {
	s.t.Helper()
	s.await(func() error {
		status, err := s.node().API.Status(s.ctx)
		for _, p := range status.Problems {
			if isOfReplica(p) && strings.Contains(p.About+p.Text, name) && slices.Contains(healths, p.Health) {
				s.t.Logf("%s: %s: %s: %s (%s)", s.name, p.Health, p.About, p.Text, p.Advice)
				return nil
			}
		}
		return cmp.Or(err, fmt.Errorf("the problems are %+v", status.Problems))
	})
}

// restart starts the daemons that have ended, and waits until all nodes have the volume.
func (s *site) restart() {
	s.t.Helper()
	for _, n := range s.Nodes {
		if hasExited(n) {
			s.check(n.Start(s.ctx))
		}
	}
	for _, n := range s.Nodes {
		s.check(n.AwaitState(s.ctx, api.Direct, patience))
	}
}

// carried returns the bytes that the site has put on the link.
func (s *site) carried(link *lab.Link) int64 {
	s.t.Helper()
	n, err := link.Carried(s.ctx, s.Network)
	s.check(err)
	return n
}

// carries fails unless the site puts least to most bytes on the link while do runs.
func (s *site) carries(link *lab.Link, least, most int64, do func()) {
	s.t.Helper()
	before := s.carried(link)
	do()
	carried := s.carried(link) - before
	if s.t.Logf("%s: %d bytes have taken the link", s.name, carried); carried < least || carried > most {
		s.t.Errorf("that is not %d to %d", least, most)
	}
}
