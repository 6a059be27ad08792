package daemon

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
	"lunar/appliance/node/failover"
	"lunar/internal/eventually"
)

const setUnfenced = "lunarctl volume set Volume1 --allow-unfenced on"

func wantFencingNote(t *testing.T, s api.Cluster, err error) {
	t.Helper()
	if err != nil || len(s.Notes) != 1 || !strings.Contains(s.Notes[0], setUnfenced) {
		t.Fatalf("%+v, %v", s.Notes, err)
	}
}

func TestFencingOfOneNode(t *testing.T) {
	b, ctx := newTestNode(t).inCluster(), t.Context()
	c := b.start()
	b.addDisk(api.AddVolume{Device: b.disk(), Format: "xfs"}, "")
	s, err := c.InitCluster(ctx)
	wantFencingNote(t, s, err)
	for _, step := range []struct {
		allow bool
		want  string
	}{{true, "lease: "}, {false, setUnfenced}, {true, "lease: "}} {
		v, err := c.SetFencing(ctx, "Volume1", api.SetFencing{AllowUnfenced: step.allow})
		if err != nil || v.AllowUnfenced != step.allow || !strings.Contains(v.Fencing, step.want) {
			t.Fatalf("%+v: %+v, %v", step, v, err)
		}
	}
}

// A volume from the time of a single node is opened to a second one while a host writes.
func TestFencingChangesInPlace(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	t.Cleanup(c.stop)
	ctx, first, second := t.Context(), c.all[0], c.all[1]
	c.shrinkToFirst(t)
	s, err := c.joinSecond(t)
	wantFencingNote(t, s, err)
	first.awaitStatus("the advice", func(s *api.Status) bool {
		return slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return strings.Contains(p.Text, setUnfenced) })
	})
	eventually.True(t, "the validation advises it", func() bool {
		report, _ := first.client.ValidateCluster(ctx)
		return slices.ContainsFunc(report.Checks, func(c api.Check) bool {
			text := fmt.Sprint(c)
			return strings.Contains(text, "cannot be fenced from it") && strings.Contains(text, setUnfenced)
		})
	})

	writing, stop := context.WithCancel(ctx)
	defer stop()
	written := make(chan error, 1)
	go func() {
		var err error
		for once := true; err == nil && (once || writing.Err() == nil); once = false {
			err = qemuIO(t, first.portal(), "", "write -P 6 0 4M", "read -P 6 0 4M")
		}
		written <- err
	}()
	must(t, second.setFencing(true))
	c.awaitServed(t)
	stop()
	must(t, <-written)
	must(t, qemuIO(t, second.portal(), "", "read -P 6 0 4M"))
	first.awaitStatus("both nodes fence by lease", func(*api.Status) bool {
		v, _ := first.client.Volume(ctx, "Volume1")
		return len(v.Nodes) == 2 && v.Nodes[0].FencingMethod == "lease" && v.Nodes[1].FencingMethod == "lease"
	})
	apitest.WantRefusal(t, first.setFencing(false), api.Busy, "by lease", "fence agent")
}

// The first node has no method, and the second gets the volume by its agent.
func TestNodeWithoutMethodProvesNothing(t *testing.T) {
	if !inOwnProcess(t) {
		return
	}
	c := newTestCluster(t, 2)
	t.Cleanup(c.stop)
	ctx, first, second := t.Context(), c.all[0], c.all[1]
	c.shrinkToFirst(t)
	second.config.Fence.Agent = []string{"/bin/true"}
	second.restart()
	_, err := c.joinSecond(t)
	must(t, err)
	p := first.daemon.parts
	v := p.volumes.All()[0]
	eventually.True(t, "n1 refuses to give a proof", func() bool {
		return strings.Contains(p.failover.FenceHere(ctx, failover.FenceRequest{Node: "n2"}).Failed[v.ID],
			"no fencing method")
	})
}

// shrinkToFirst lets the second of two nodes leave, and gives the first a volume without a fencing method.
func (c *testCluster) shrinkToFirst(t *testing.T) {
	t.Helper()
	first := c.all[0]
	must(t, c.all[1].client.LeaveCluster(t.Context(), api.Leave{}))
	first.awaitStatus("n1 is alone", func(*api.Status) bool {
		return len(first.daemon.parts.membership.Current().Others()) == 0
	})
	first.exportImage(c.loops[0].Path)
}

func (c *testCluster) joinSecond(t *testing.T) (api.Cluster, error) {
	t.Helper()
	token, err := c.all[0].client.NewToken(t.Context(), api.NewToken{})
	must(t, err)
	join := api.Join{Address: c.all[0].config.Cluster.Address, Token: token.Token}
	return c.all[1].client.JoinCluster(t.Context(), join)
}

// setFencing repeats the call while a starved node does not answer in time.
func (b *testNode) setFencing(allow bool) (err error) {
	b.t.Helper()
	eventually.True(b.t, "all nodes answer", func() bool {
		_, err = b.client.SetFencing(b.t.Context(), "Volume1", api.SetFencing{AllowUnfenced: allow})
		return api.CodeOf(err) != api.Unavailable
	})
	return err
}
