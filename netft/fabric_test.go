package netft

import (
	"testing"
	"time"

	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/netft/detector"
)

// forBothMethods runs a test with kernel and with socket timestamps, in parallel.
func forBothMethods(t *testing.T, f func(t *testing.T, o Options)) {
	for name, bpf := range map[string]bool{MethodKernel: true, MethodSocket: false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f(t, Options{Profile: detector.Fast(), BPF: bpf})
		})
	}
}

// TestNetworkLost fails a network in every way. The routes must move and connections survive.
func TestNetworkLost(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		l := newLab(t, 2, 2)
		a, b := l.nodes[0], l.nodes[1]
		l.start(o)
		l.awaitHealthy(2)
		eventually.True(t, "routes over netA", func() bool { return a.via(2) == "netA" && b.via(1) == "netA" })
		s := newStream(t, a, b)
		s.awaitTraffic()
		for name, fault := range map[string]struct{ cut, fix func() }{
			"own link down":     {func() { a.Down("netA") }, func() { a.Up("netA") }},
			"switch port down":  {func() { l.hub.Down(port(2, 0)) }, func() { l.hub.Up(port(2, 0)) }},
			"one way, silently": {func() { l.dropInbound(b, 0, true) }, func() { l.dropInbound(b, 0, false) }},
			"other way":         {func() { l.dropInbound(a, 0, true) }, func() { l.dropInbound(a, 0, false) }},
		} {
			s.progress()
			fault.cut()
			moved := timeUntil(t, name+": routes over netB", func() bool {
				return a.via(2) == "netB" && b.via(1) == "netB"
			})
			s.awaitTraffic()
			_, stall := s.progress()
			fault.fix()
			back := timeUntil(t, name+": routes over netA again", func() bool {
				return a.via(2) == "netA" && b.via(1) == "netA"
			})
			t.Logf("%s: moved after %v, connection waited %v, back after %v", name, moved, stall, back)
		}
		l.expectNoSuspicion()
	})
}

// TestDefaults cuts a network silently at the default profile: the connection waits for less than a
// second.
func TestDefaults(t *testing.T) {
	l := newLab(t, 2, 2)
	a, b := l.nodes[0], l.nodes[1]
	l.start(Options{BPF: true})
	l.awaitHealthy(2)
	eventually.True(t, "routes over netA", func() bool { return a.via(2) == "netA" && b.via(1) == "netA" })
	s := newStream(t, a, b)
	s.awaitTraffic()
	s.progress()
	cut := time.Now()
	l.dropInbound(b, 0, true)
	moved := timeUntil(t, "routes over netB", func() bool { return a.via(2) == "netB" && b.via(1) == "netB" })
	s.awaitTraffic()
	_, stall := s.progress()
	t.Logf("moved after %v, connection waited %v", moved, stall)
	bars.Promise(t, "the connection's wait", stall, 10*time.Second) // under 0.5 s on an idle machine
	if got := a.count(detector.PathLost); got != 0 && time.Since(cut) < detector.Default().Threshold()*9/10 {
		t.Errorf("%d paths given up before the threshold", got)
	}
	l.expectNoSuspicion()
}
