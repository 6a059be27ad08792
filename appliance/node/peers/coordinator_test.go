package peers

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/internal/clock"
)

var errChanging = api.Errorf(api.Unavailable, "the coordinator is changing")

// The coordinator moves from b to another node while b handles the call.
func TestCoordinatorMovesDuringTheCall(t *testing.T) {
	for name, c := range map[string]struct {
		onB                    func(context.Context) error
		repeated, ifRepeatable bool
	}{
		"declined":    {func(context.Context) error { return Decline(errChanging) }, true, true},
		"term ended":  {func(context.Context) error { return errChanging }, false, true},
		"node died":   {func(context.Context) error { panic(http.ErrAbortHandler) }, false, true},
		"work failed": {func(context.Context) error { return fs.ErrInvalid }, false, false},
	} {
		for _, repeatable := range []bool{false, true} {
			for _, successor := range []string{"a", "c"} {
				a, b, other := newNodes(t)
				v := coordinatedBy("b")
				serveName(a, other)
				nameCall.Serve(b.Client, b.mux, func(ctx context.Context, _ string) (string, error) {
					v.moveTo(successor)
					return "", c.onB(ctx)
				})
				route := Route[string, string]{Path: nameCall.Path, Takeover: time.Minute, Repeatable: repeatable}
				got, err := route.OnCoordinator(t.Context(), a.Client, v.locate, "")
				want := c.repeated || repeatable && c.ifRepeatable
				if (got == successor) != want || (err == nil) != want {
					t.Errorf("%s, repeatable %v, successor %s: got %q, %v", name, repeatable, successor, got, err)
				}
			}
		}
	}
}

func TestOnlyARepeatableCallLeavesASilentNode(t *testing.T) {
	for repeatable, want := range map[bool]string{true: "c", false: "b"} {
		a, b, c := newNodes(t)
		v := coordinatedBy("b")
		serveName(c)
		nameCall.Serve(b.Client, b.mux, func(ctx context.Context, _ string) (string, error) {
			v.moveTo("c")
			if repeatable {
				<-ctx.Done()
			}
			return "b", clock.Sleep(ctx, 3*coordinatorPoll)
		})
		route := Route[string, string]{Path: nameCall.Path, Takeover: time.Minute, Repeatable: repeatable}
		if got, err := route.OnCoordinator(t.Context(), a.Client, v.locate, ""); got != want {
			t.Errorf("repeatable %v: the result is %q, %v", repeatable, got, err)
		}
	}
}

// The call is not repeatable, but has not reached the dead node. In between, the volume has no coordinator.
func TestCallWaitsOutATakeover(t *testing.T) {
	a, b, c := newNodes(t)
	b.server.Close()
	serveName(c)
	v := coordinatedBy("b")
	nameCall.Serve(a.Client, a.mux, func(context.Context, string) (string, error) {
		v.moveTo("c")
		return "", Decline(errChanging)
	})
	defer time.AfterFunc(2*coordinatorPoll, func() { v.moveTo("") }).Stop()
	route := Route[string, string]{Path: nameCall.Path, Takeover: time.Minute}
	if got, err := route.OnCoordinator(t.Context(), a.Client, v.locate, ""); got != "c" {
		t.Errorf("the result is %q, %v", got, err)
	}
}

func TestWaitForACoordinatorIsBounded(t *testing.T) {
	a, _, _ := newNodes(t)
	var attempts atomic.Int32
	nameCall.Serve(a.Client, a.mux, func(context.Context, string) (string, error) {
		attempts.Add(1)
		return "", Decline(errChanging)
	})
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for name, c := range map[string]struct {
		ctx         context.Context
		takeover    time.Duration
		expected    bool
		least, most int32
	}{
		"by the route":   {t.Context(), 2 * coordinatorPoll, true, 2, 3},
		"no wait":        {t.Context(), 0, true, 1, 1},
		"none expected":  {t.Context(), time.Hour, false, 1, 1},
		"by the context": {ended, time.Hour, true, 1, 1},
	} {
		route := Route[string, string]{Path: nameCall.Path, Takeover: c.takeover}
		_, err := route.OnCoordinator(c.ctx, a.Client, func() (string, bool) { return "", c.expected }, "")
		if n := attempts.Swap(0); n < c.least || n > c.most || !errors.Is(err, errChanging) || isDeclined(err) {
			t.Errorf("%s: %d attempts end with %#v", name, n, err)
		}
	}
}

func TestRepeatIfChoosesTheFailures(t *testing.T) {
	a, b, _ := newNodes(t)
	var attempts atomic.Int32
	nameCall.Serve(b.Client, b.mux, func(context.Context, string) (string, error) {
		if attempts.Add(1) == 1 {
			return "", fs.ErrInvalid
		}
		return "", errChanging
	})
	route := Route[string, string]{
		Path: nameCall.Path, Takeover: time.Minute, Repeatable: true,
		RepeatIf: func(_ string, err error) bool { return api.CodeOf(err) == api.Failed },
	}
	_, err := route.OnCoordinator(t.Context(), a.Client, coordinatedBy("b").locate, "")
	if attempts.Load() != 2 || api.CodeOf(err) != api.Unavailable {
		t.Errorf("%d attempts end with %v", attempts.Load(), err)
	}
}

// countdown counts down to 0.
var countdown = Stream[int, int]{Path: "/countdown", Takeover: time.Minute, Last: func(n int) bool { return n == 0 }}

func TestStreamFollowsTheCoordinatorUntilItBegins(t *testing.T) {
	for _, successor := range []string{"a", "c"} {
		a, b, c := newNodes(t)
		v := coordinatedBy("b")
		for _, n := range []*testNode{a, b, c} {
			countdown.Serve(n.Client, n.mux, func(_ context.Context, from int, report func(int) error) (int, error) {
				if n == b {
					v.moveTo(successor)
					return 0, Decline(errChanging)
				}
				for ; from > 0; from-- {
					report(from)
				}
				return 0, nil
			})
		}
		var steps []int
		_, err := countdown.OnCoordinator(t.Context(), a.Client, v.locate, 3, func(n int) error {
			steps = append(steps, n)
			return nil
		})
		if err != nil || !slices.Equal(steps, []int{3, 2, 1}) {
			t.Errorf("node %s reports %v, %v", successor, steps, err)
		}
	}
}

func TestInterruptedStreamIsNotRepeated(t *testing.T) {
	a, b, _ := newNodes(t)
	var attempts atomic.Int32
	countdown.Serve(b.Client, b.mux, func(_ context.Context, from int, report func(int) error) (int, error) {
		attempts.Add(1)
		report(from)
		panic(http.ErrAbortHandler)
	})
	ignore := func(int) error { return nil }
	_, err := countdown.OnCoordinator(t.Context(), a.Client, coordinatedBy("b").locate, 3, ignore)
	if !errors.Is(err, ErrInterrupted) || attempts.Load() != 1 {
		t.Errorf("%d attempts end with %v", attempts.Load(), err)
	}
}
