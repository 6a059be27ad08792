package labtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// Cluster is the fixture for a test of several nodes. Its own methods end the test on an error, so only the test's
// goroutine may call them. The methods of lab.Cluster return their errors.
type Cluster struct {
	*lab.Cluster
	// T receives failures. A suite that runs subtests on one cluster sets it to the running subtest.
	T *testing.T
	// Ctx ends at the test's time limit.
	Ctx context.Context
	Lab *lab.Lab

	// Via is the node on which Ctl runs lunarctl. At first it is the first node.
	Via *lab.ClusterNode
	// Harmed holds the nodes whose daemons may end. The end of any other daemon fails the next wait.
	Harmed map[*lab.ClusterNode]bool
	// PollPause is the time between two checks of a wait's condition.
	PollPause time.Duration
	// Load is nil except between StartLoad and FinishLoad.
	Load *load.ClusterLoad

	config    lab.ClusterConfig
	watched   []func() error
	described bool // a failure has printed the description
}

// StartCluster starts a cluster without a volume in a lab from Open. The nodes have the lab's timings, which suit a
// busy machine. A test in which a lease must expire applies FaultTimings to config, or sets ExpiringLease.
//
// If the test fails, its cleanup prints each node's view of the volumes, and adds the daemons' stacks to the logs that
// are kept.
func StartCluster(ctx context.Context, t *testing.T, l *lab.Lab, config lab.ClusterConfig) *Cluster {
	t.Helper()
	nodes, err := l.Cluster(ctx, config)
	Check(t, err)
	c := &Cluster{
		Cluster: nodes, T: t, Ctx: ctx, Lab: l, config: config,
		Via: nodes.Nodes[0], Harmed: map[*lab.ClusterNode]bool{}, PollPause: 20 * time.Millisecond,
	}
	t.Cleanup(func() {
		if t.Failed() {
			c.endFailedTest(context.WithoutCancel(ctx), t) // ctx ends before the cleanup begins
		}
		if c.Load != nil {
			c.Load.Abandon()
		}
	})
	return c
}

// Check ends the test if err is not nil.
func (c *Cluster) Check(err error) {
	c.T.Helper()
	Check(c.T, err)
}

// Logf logs a line with the time of day, by which it can be found in the daemons' logs.
func (c *Cluster) Logf(format string, args ...any) {
	c.T.Helper()
	c.T.Log(time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

// AddEmptyVolume is like Serve, but creates no image.
func (c *Cluster) AddEmptyVolume() {
	c.T.Helper()
	c.Check(c.FormatVolume(c.Ctx))
}

// EjectStopAndCheck ejects the volume, stops all nodes, and fails unless the file system is clean.
func (c *Cluster) EjectStopAndCheck() {
	c.T.Helper()
	c.Check(c.Eject(c.Ctx))
	c.Check(c.Stop())
	c.Check(c.CheckFileSystem(c.Ctx))
}

// CurrentCoordinator returns the volume's coordinator, and fails if there is none at this moment.
func (c *Cluster) CurrentCoordinator() *lab.ClusterNode {
	c.T.Helper()
	n, err := c.Coordinator(c.Ctx)
	c.Check(err)
	return n
}

// NonCoordinator returns the first node that is not the CurrentCoordinator.
func (c *Cluster) NonCoordinator() *lab.ClusterNode {
	c.T.Helper()
	return c.Others(c.CurrentCoordinator())[0]
}

// AwaitCoordinator returns the volume's coordinator as soon as there is one.
func (c *Cluster) AwaitCoordinator() (n *lab.ClusterNode) {
	c.T.Helper()
	c.Await("a coordinator", func() (err error) {
		n, err = c.Coordinator(c.Ctx)
		return err
	})
	return n
}

// PlaceCoordinator makes n the coordinator of a volume, and waits until each node can use the volume. It repeats a
// request that fails, so a test of moves calls Move instead.
func (c *Cluster) PlaceCoordinator(volume string, n *lab.ClusterNode) {
	c.T.Helper()
	c.Await("the move of "+volume+" to "+n.Name, func() error {
		now, err := c.CoordinatorOf(c.Ctx, volume)
		if err == nil && now != n {
			_, err = c.Via.API.MoveVolume(c.Ctx, volume, n.Name)
		}
		return err
	})
	c.AwaitVolume(volume)
}

// AwaitVolume waits until each node can list the images of a volume.
func (c *Cluster) AwaitVolume(name string) {
	c.T.Helper()
	for _, n := range c.Nodes {
		c.Await(name+" on "+n.Name, func() error {
			_, err := n.API.Images(c.Ctx, name)
			return err
		})
	}
}

// Kill marks a node as Harmed, and ends its daemon with SIGKILL.
func (c *Cluster) Kill(n *lab.ClusterNode) {
	c.Harmed[n] = true
	n.Kill()
}

// StartNodes starts daemons that have ended, and boots the kernels that are off.
func (c *Cluster) StartNodes(nodes ...*lab.ClusterNode) {
	c.T.Helper()
	c.startTogether(nodes, (*lab.ClusterNode).Start)
}

// StartExited starts each daemon that has ended, as a service manager would.
func (c *Cluster) StartExited() {
	c.T.Helper()
	running := func(n *lab.ClusterNode) bool { return !HasExited(n) }
	c.StartNodes(slices.DeleteFunc(slices.Clone(c.Members()), running)...)
}

// RestartNodes waits for the end of the daemons, starts them, and waits until they serve lab.ClusterTarget.
func (c *Cluster) RestartNodes(nodes ...*lab.ClusterNode) {
	c.T.Helper()
	c.startTogether(nodes, (*lab.ClusterNode).Restart)
}

// startTogether starts nodes in parallel, because they may need each other's votes.
func (c *Cluster) startTogether(nodes []*lab.ClusterNode, start func(*lab.ClusterNode, context.Context) error) {
	c.T.Helper()
	errs := make([]error, len(nodes))
	var starting sync.WaitGroup
	for i, n := range nodes {
		c.Logf("starting %s", n.Name)
		starting.Go(func() { errs[i] = start(n, c.Ctx) })
	}
	starting.Wait()
	c.Check(errors.Join(errs...))
}
