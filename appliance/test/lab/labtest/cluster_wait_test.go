package labtest

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/load"
)

// clusterOfScript returns a cluster whose only daemon is a shell script.
func clusterOfScript(t *testing.T, script string) *Cluster {
	l := &lab.Lab{Dir: t.TempDir()}
	t.Cleanup(func() { Check(t, l.Close()) })
	p, err := l.Start("sh", "-c", script)
	Check(t, err)
	n := &lab.ClusterNode{Name: "n1", Lunard: &lab.Lunard{Process: p}}
	return &Cluster{
		Cluster: &lab.Cluster{Nodes: []*lab.ClusterNode{n}}, T: t, Ctx: t.Context(),
		Harmed: map[*lab.ClusterNode]bool{},
	}
}

// A failure that happens during a wait ends that wait, although the condition would hold at the next check.
func TestWaitEndsAtAFailure(t *testing.T) {
	const running = "exec sleep 600"
	corrupt := errors.New("a block differs")
	harmAndAwaitExit := func(c *Cluster) {
		c.Harmed[c.Nodes[0]] = true
		<-c.Nodes[0].Exited()
	}
	for name, test := range map[string]struct {
		script string
		event  func(*Cluster)
		want   string // in the error; empty for none
	}{
		"nothing":          {running, func(*Cluster) {}, ""},
		"expected exit":    {running, func(c *Cluster) { c.Kill(c.Nodes[0]) }, ""},
		"unexpected exit":  {running, func(c *Cluster) { c.Nodes[0].Kill() }, "healthy node n1 has ended"},
		"panic":            {"echo 'panic: nil map'", harmAndAwaitExit, "n1 has crashed"},
		"fatal error":      {"echo 'fatal error: deadlock'", harmAndAwaitExit, "n1 has crashed"},
		"the suite's load": {running, func(c *Cluster) { c.Watch(func() error { return corrupt }) }, corrupt.Error()},
		"the load": {running, func(c *Cluster) {
			c.Load = load.NewClusterLoad(lab.ClusterTarget)
			c.Load.Record.Fail(corrupt)
		}, corrupt.Error()},
		"the test's limit": {running, func(c *Cluster) {
			ctx, cancel := context.WithCancel(c.Ctx)
			cancel()
			c.Ctx = ctx
		}, context.Canceled.Error()},
	} {
		t.Run(name, func(t *testing.T) {
			c, happened := clusterOfScript(t, test.script), false
			c.Harmed[c.Nodes[0]] = test.script != running // it may exit before the wait begins
			err := c.poll(time.Hour, func() error {
				if happened {
					return nil
				}
				happened = true
				test.event(c)
				return errors.New("not yet")
			})
			if (err == nil) != (test.want == "") || err != nil && !strings.Contains(err.Error(), test.want) {
				t.Errorf("got %v, want %q", err, test.want)
			}
		})
	}
}

func TestWaitEndsAtItsLimit(t *testing.T) {
	busy := errors.New("busy")
	c := clusterOfScript(t, "exec sleep 600")
	if err := c.poll(time.Millisecond, func() error { return busy }); !errors.Is(err, busy) {
		t.Errorf("got %v, want the condition's last error", err)
	}
}
