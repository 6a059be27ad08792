package networks

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"lunar/internal/eventually"
	"lunar/netft"
	"lunar/netft/detector"
)

func TestPathsAreLoggedOnlyWhereTheirNetworkSaysLess(t *testing.T) {
	h := verdictHandler{lostPaths: map[string]bool{}}
	for i, step := range []struct {
		kind     detector.Kind
		other    detector.State // of the network's other path
		recorded bool
	}{
		{detector.PathUp, detector.Up, false},
		// The node dies, and returns.
		{detector.PathSuspect, detector.Up, false}, {detector.NetworkDown, detector.Suspect, true},
		{detector.PathLost, detector.Suspect, false}, {detector.NodeLost, detector.Lost, true},
		{detector.PathUp, detector.Lost, false},
		// One address family fails.
		{detector.PathLost, detector.Up, true}, {detector.PathUp, detector.Up, true},
	} {
		v := netft.Verdict{Peer: "n2", Network: "Back", Networks: map[uint16]string{0: "Back"}}
		v.Kind, v.Evidence = step.kind, []detector.Evidence{{State: step.other}}
		if got := h.shouldRecord(&v); got != step.recorded {
			t.Errorf("step %d, %s: recorded is %t", i, step.kind, got)
		}
	}
}

func TestOnlyANodeThatWasNotCutOffEvicts(t *testing.T) {
	const dead, alive = detector.Dead, detector.Healthy
	type step struct {
		n1, n2    detector.Health
		fallbacks []netft.FallbackRoute
		evicts    bool // n1
	}
	for name, steps := range map[string][]step{
		"one node dies":        {{dead, alive, nil, true}, {dead, alive, nil, true}},
		"two nodes die":        {{dead, alive, nil, true}, {dead, dead, nil, true}},
		"the node returns":     {{dead, alive, nil, true}, {alive, alive, nil, false}},
		"another node is dead": {{alive, dead, nil, false}},
		"swapped cables":       {{dead, dead, nil, true}, {dead, dead, []netft.FallbackRoute{{Peer: "n2"}}, false}},
		"a switch reboots":     {{dead, alive, nil, true}, {dead, dead, nil, true}, {dead, alive, nil, false}},
	} {
		v := silenceVerdict{node: "n1"}
		for i, s := range steps {
			paths := []netft.PathStats{{Peer: "n1", Health: s.n1}, {Peer: "n2", Health: s.n2}}
			if got := v.holds(paths, s.fallbacks); got != s.evicts {
				t.Errorf("%s, step %d: the verdict holds: %t", name, i, got)
			}
		}
	}
}

// The node returns while its eviction waits for a quorum.
func TestWaitingEvictionIsCancelled(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), eventually.Limit)
	defer cancel()
	var returned atomic.Bool
	var ended error
	must(t, evictWhileSilent(ctx, func() bool { return !returned.Load() }, func(ctx context.Context) error {
		returned.Store(true)
		<-ctx.Done()
		ended = ctx.Err()
		return ended
	}))
	if !errors.Is(ended, context.Canceled) {
		t.Fatalf("the attempt ended with %v", ended)
	}
}
