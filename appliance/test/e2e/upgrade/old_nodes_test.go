package upgrade

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/appliance/test/load"
)

const (
	tooOld      = "runs a release before"
	lockedOut   = "THIS NODE IS TOO OLD FOR ITS CLUSTER"
	problemKind = "node-too-old"
)

// tooOldReleases returns the releases that must be kept out, oldest first.
func tooOldReleases() []Release { return Releases()[:len(Releases())-1] }

func lastTooOld() Release { return tooOldReleases()[len(tooOldReleases())-1] }

// startAs starts stopped nodes side by side with the programs of a folder.
func (m *mixedCluster) startAs(bin string, nodes ...*lab.ClusterNode) {
	m.t.Helper()
	m.onEach(nodes, func(n *lab.ClusterNode) error {
		n.Bin = bin
		return n.Start(m.ctx)
	})
}

func (m *mixedCluster) stop(nodes ...*lab.ClusterNode) {
	m.t.Helper()
	m.onEach(nodes, func(n *lab.ClusterNode) error { return n.Stop() })
}

func (m *mixedCluster) awaitLUN(nodes ...*lab.ClusterNode) {
	m.t.Helper()
	m.onEach(nodes, func(n *lab.ClusterNode) error { return n.AwaitLUN(m.ctx, lab.ClusterTarget) })
}

func (m *mixedCluster) onEach(nodes []*lab.ClusterNode, do func(*lab.ClusterNode) error) {
	m.t.Helper()
	errs := make([]error, len(nodes))
	var all sync.WaitGroup
	for i, n := range nodes {
		all.Go(func() { errs[i] = do(n) })
	}
	all.Wait()
	labtest.Check(m.t, errors.Join(errs...))
}

// pattern writes or verifies a megabyte beyond the cluster load, through a node.
func (m *mixedCluster) pattern(verb string, n *lab.ClusterNode) {
	m.t.Helper()
	_, err := lab.QemuIO(m.ctx, n.URL(lab.ClusterTarget), fmt.Sprintf("%s -P 7 %d 1M", verb, imageSize-mib))
	labtest.Check(m.t, err)
}

func (m *mixedCluster) awaitProblem(n *lab.ClusterNode, want bool) {
	m.t.Helper()
	labtest.Check(m.t, lab.Poll(time.Minute, func() error {
		s, err := n.API.Status(m.ctx)
		if err == nil && want != slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Kind == problemKind }) {
			err = fmt.Errorf("%s is wanted: %t; the problems are %+v", problemKind, want, s.Problems)
		}
		return err
	}))
}

func (m *mixedCluster) awaitLog(n *lab.ClusterNode, text string) {
	m.t.Helper()
	labtest.Check(m.t, lab.Poll(time.Minute, func() error {
		if !strings.Contains(n.Log(), text) {
			return fmt.Errorf("node %s has not logged %q", n.Name, text)
		}
		return nil
	}))
}

// expectLockedOut starts a node, which must exit with the upgrade step before it has a session.
func (m *mixedCluster) expectLockedOut(n *lab.ClusterNode) {
	m.t.Helper()
	if err := n.Start(m.ctx); err == nil {
		m.t.Fatalf("node %s has started", n.Name)
	}
	<-n.Exited()
	m.awaitLog(n, lockedOut)
	if strings.Contains(n.Log(), "session established") {
		m.t.Fatalf("node %s had a session:\n%s", n.Name, n.Log())
	}
}

// startWaiting starts a node with this tree's programs. It must serve nothing, and give the reason in those words. The
// returned function waits for the end of the start.
func (m *mixedCluster) startWaiting(n *lab.ClusterNode, words string) (wait func()) {
	m.t.Helper()
	n.Bin = m.lab.Bin
	var starting sync.WaitGroup
	starting.Go(func() { _ = n.Start(m.ctx) }) // the node may wait longer than the lab
	m.t.Cleanup(starting.Wait)
	labtest.Check(m.t, lab.Poll(time.Minute, func() error {
		if _, err := n.API.Volumes(m.ctx); api.CodeOf(err) != api.Unreachable || !strings.Contains(err.Error(), words) {
			return errors.Join(fmt.Errorf("node %s does not say %q", n.Name, words), err)
		}
		return nil
	}))
	return starting.Wait
}

// TestOldNodeOnOwnKernels follows an administrator who skips a release: first on one node, then on all nodes but one,
// which is switched off and returns.
func TestOldNodeOnOwnKernels(t *testing.T) {
	m := openLab(t)
	old := m.releaseDir(lastTooOld().Commit)
	m.serve(lab.ClusterConfig{OwnKernels: true, Bin: old})
	n1, n2, n3 := m.Nodes[0], m.Nodes[1], m.Nodes[2]
	m.pattern("write", n3)

	m.stop(n1)
	started := m.startWaiting(n1, "is running on n2, n3; either stop lunard on all such nodes")
	m.stop(n3) // the waiting node's vote keeps the database up
	m.awaitLUN(n2)
	m.pattern("read", n2)
	m.startAs(old, n3) // so nothing was locked
	m.awaitLUN(n3)

	m.stop(n3)
	labtest.Check(t, n3.PowerOff(m.ctx))
	m.stop(n2)
	m.startAs(m.lab.Bin, n2)
	started()
	m.awaitLUN(n1, n2)
	m.awaitProblem(n1, true)
	_, err := n1.API.CreateSnapshot(m.ctx, api.CreateSnapshot{Images: []string{lab.ClusterImage}, Name: "kept"})
	labtest.Check(t, err)
	m.ioLoad, err = load.StartClusterLoad(m.ctx, &lab.Cluster{Nodes: m.Nodes[:2]})
	labtest.Check(t, err)
	for range 3 { // as systemd does
		m.expectLockedOut(n3)
	}
	if mounts, err := n3.Run(m.ctx, "cat", "/proc/mounts"); err != nil || strings.Contains(mounts, n3.Path.Path+" ") {
		t.Fatalf("the old node's mounts: %s, %v", mounts, err)
	}
	for _, n := range m.Nodes[:2] {
		if strings.Contains(n.Log(), "session lost") {
			t.Errorf("node %s has lost its session", n.Name)
		}
	}

	m.startAs(m.lab.Bin, n3)
	m.awaitLUN(n3)
	m.pattern("read", n3)
	m.awaitProblem(n1, false)
	m.finish()
}

// TestUpgradeWithAllNodesStopped upgrades two nodes from each release that is too old. The third node is only cut off,
// so its lunard does not start again when it returns.
func TestUpgradeWithAllNodesStopped(t *testing.T) {
	for _, r := range tooOldReleases() {
		t.Run(r.Version, func(t *testing.T) {
			m := openLab(t)
			m.serve(lab.ClusterConfig{Bin: m.releaseDir(r.Commit), Lease: "5s"})
			n1, n2, n3 := m.Nodes[0], m.Nodes[1], m.Nodes[2]
			m.move(n1)
			m.pattern("write", n1)
			labtest.Check(t, n3.API.OfflineVolume(m.ctx, lab.ClusterVolume, true)) // or fencing would kill its lunard
			labtest.Check(t, n3.CutNetwork(m.ctx))
			m.awaitLog(n3, "session lost")
			m.stop(n1, n2)
			m.startAs(m.lab.Bin, n1, n2)
			m.awaitLUN(n1, n2)
			m.pattern("read", n2)

			labtest.Check(t, n3.RestoreNetwork(m.ctx))
			m.awaitLog(n3, "incarnation/n3")
			m.awaitProblem(n1, true)
			n3.Kill()
			m.expectLockedOut(n3)
			m.startAs(m.lab.Bin, n3)
			m.awaitProblem(n1, false)

			// The lockout has ended, so the previous release can run.
			m.stop(n2)
			m.startAs(m.releaseDir(Previous().Commit), n2)
			m.awaitLUN(n2)
			m.pattern("read", n2)
		})
	}
}

// TestOldMemberDuringRollingUpgrade begins a rolling upgrade while a member that is too old is down.
func TestOldMemberDuringRollingUpgrade(t *testing.T) {
	m := openLab(t)
	var err error
	m.Cluster, err = m.lab.Cluster(m.ctx, lab.ClusterConfig{
		Size: lunSize, Bin: m.releaseDir(Previous().Commit), FirstBin: m.releaseDir(lastTooOld().Commit),
	})
	labtest.Check(t, err)
	n1, n2, n3 := m.Nodes[0], m.Nodes[1], m.Nodes[2]
	m.stop(n1)
	m.stop(n2)
	started := m.startWaiting(n2, "ran last on n1")
	labtest.Check(t, lab.Poll(time.Minute, func() error {
		_, err := n3.API.EvictNode(m.ctx, n1.Name, true)
		return err
	}))
	started()
	m.awaitProblem(n2, false)
}

// TestNodeDowngradedTooFar gives a member an old release after the whole cluster was upgraded.
func TestNodeDowngradedTooFar(t *testing.T) {
	m := openLab(t)
	m.serve(lab.ClusterConfig{})
	n1, n3 := m.Nodes[0], m.Nodes[2]
	m.move(n1)
	m.pattern("write", n1)
	m.stop(n3)
	n3.Bin = m.releaseDir(lastTooOld().Commit)
	_ = n3.Start(m.ctx) // it may be stopped before it is ready
	m.awaitLog(n3, "session established")
	patience, cancel := context.WithTimeout(m.ctx, 5*time.Second) // qemu reconnects forever to a paused node
	defer cancel()
	write := fmt.Sprintf("write -P 9 %d 4k", imageSize-mib)
	if _, err := lab.QemuIO(patience, n3.URL(lab.ClusterTarget), write); err == nil {
		t.Error("the old node has served a write")
	}
	m.awaitProblem(n1, true)
	m.awaitLog(n3, "session lost")
	n3.Kill()
	m.expectLockedOut(n3)
	m.pattern("read", n1)
}

func TestJoinsOfOldNodes(t *testing.T) {
	for _, r := range tooOldReleases() {
		t.Run(r.Version, func(t *testing.T) {
			m := openLab(t)
			c, err := m.lab.Cluster(m.ctx, lab.ClusterConfig{Nodes: 2, Apart: true, FirstBin: m.releaseDir(r.Commit)})
			labtest.Check(t, err)
			for i, member := range c.Nodes {
				_, err := member.API.InitCluster(m.ctx)
				labtest.Check(t, err)
				token, err := member.API.NewToken(m.ctx, api.NewToken{})
				labtest.Check(t, err)
				_, err = c.Nodes[1-i].API.JoinCluster(m.ctx, api.Join{Token: token.Token})
				if err == nil || !strings.Contains(err.Error(), tooOld) {
					t.Errorf("the join through %s: %v", member.Name, err)
				}
				if nodes, err := member.API.Nodes(m.ctx); err != nil || len(nodes) != 1 {
					t.Errorf("the members: %+v, %v", nodes, err)
				}
				labtest.Check(t, member.Reinstall(m.ctx))
			}
		})
	}
}

// TestOldSite pairs two old sites, upgrades them one after the other, and calls in both directions after each step.
func TestOldSite(t *testing.T) {
	m := openLab(t)
	var err error
	m.Cluster, err = m.lab.Cluster(m.ctx, lab.ClusterConfig{Nodes: 2, Apart: true, Bin: m.releaseDir(lastTooOld().Commit)})
	labtest.Check(t, err)
	a, b := m.Nodes[0], m.Nodes[1]
	pair := func(issuer, caller *lab.ClusterNode, name string) error {
		token, err := issuer.API.CreateSiteToken(m.ctx, api.CreateSiteToken{Name: name})
		labtest.Check(t, err)
		_, err = caller.API.PairSite(m.ctx, api.PairSite{Name: name, Token: token.Token})
		return err
	}
	expectCalls := func(refused bool) {
		for _, n := range m.Nodes {
			labtest.Check(t, lab.Poll(time.Minute, func() error {
				s, err := n.API.Site(m.ctx, "far")
				if err == nil && (strings.Contains(s.Problem, tooOld) != refused || !refused && s.Problem != "") {
					err = fmt.Errorf("node %s reports %q", n.Name, s.Problem)
				}
				return err
			}))
		}
	}
	labtest.Check(t, pair(a, b, "far"))
	m.stop(a)
	m.startAs(m.lab.Bin, a)
	expectCalls(true)
	old := b.Bin
	m.stop(b)
	m.startAs(m.releaseDir(Previous().Commit), b)
	expectCalls(false)

	b.Bin = old
	m.onEach(m.Nodes, func(n *lab.ClusterNode) error { return n.Reinstall(m.ctx) })
	apitest.WantRefusal(t, pair(a, b, "one"), api.Refused, tooOld)
	apitest.WantRefusal(t, pair(b, a, "two"), api.Refused, tooOld)
	for _, n := range m.Nodes {
		if sites, err := n.API.Sites(m.ctx); err != nil || len(sites) > 0 {
			t.Errorf("the sites of %s: %+v, %v", n.Name, sites, err)
		}
	}
}
