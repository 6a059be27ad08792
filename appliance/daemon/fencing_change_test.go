package daemon

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/api/apitest"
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
	must(t, second.client.LeaveCluster(ctx, api.Leave{}))
	first.awaitStatus("n1 is alone", func(*api.Status) bool {
		return len(first.daemon.parts.membership.Current().Others()) == 0
	})
	first.exportImage(c.loops[0].Path)
	token, err := first.client.NewToken(ctx, api.NewToken{})
	must(t, err)
	s, err := second.client.JoinCluster(ctx, api.Join{Address: first.config.Cluster.Address, Token: token.Token})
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

// setFencing repeats the call while a starved node does not answer in time.
func (b *testNode) setFencing(allow bool) (err error) {
	b.t.Helper()
	eventually.True(b.t, "all nodes answer", func() bool {
		_, err = b.client.SetFencing(b.t.Context(), "Volume1", api.SetFencing{AllowUnfenced: allow})
		return api.CodeOf(err) != api.Unavailable
	})
	return err
}
