package netft

import (
	"context"
	"net"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"lunar/internal/bars"
	"lunar/internal/eventually"
	"lunar/netft/detector"
)

func (n *labNode) context() context.Context { return context.Background() }

// rounds returns how often the long form repeats: LUNAR_RUNS, or 1.
func rounds() int {
	n, err := strconv.Atoi(os.Getenv("LUNAR_RUNS"))
	if err != nil {
		return 1
	}
	return n
}

// newObserverLab returns a lab of node 1 here and node 2 in a process of its own, with a plain
// detector beside it.
func newObserverLab(t *testing.T, o Options) (*labNode, *observerProcess) {
	l := newLab(t, 2, 2)
	a, b := l.nodes[0], l.nodes[1]
	a.start(o)
	ob := startObserver(t, b, o.BPF)
	feed(t, a)
	eventually.True(t, "all addresses", func() bool {
		return hasLinkLocals(a.peer()) && hasLinkLocals(ob.request(nil).Peer)
	})
	if err := a.fabric.SetPeers([]Peer{ob.request([]Peer{a.peer()}).Peer}); err != nil {
		t.Fatal(err)
	}
	eventually.True(t, "all paths up", func() bool { return ob.request(nil).Up == 4 && a.allUp(4) })
	return a, ob
}

// hasLinkLocals reports whether the kernel has given a node both link-local addresses.
func hasLinkLocals(p Peer) bool {
	found := 0
	for _, i := range p.Interfaces {
		if i.LinkLocal().IsValid() && i.Address4().IsValid() {
			found++
		}
	}
	return found == 2
}

// feed sends what the plain detector of node 2 waits for.
func feed(t *testing.T, a *labNode) {
	var conns []net.Conn
	for i := range 2 {
		a.Must(func() error {
			c, err := net.DialUDP("udp4", nil, &net.UDPAddr{IP: net.IPv4(10, byte(i+1), 0, 2), Port: plainPort})
			conns = append(conns, c)
			return err
		})
	}
	end, wg := make(chan struct{}), sync.WaitGroup{}
	wg.Add(1)
	go func() {
		defer wg.Done()
		runtime.LockOSThread() // and ends with the priority
		_ = syscall.Setpriority(syscall.PRIO_PROCESS, syscall.Gettid(), -20)
		for {
			select {
			case <-end:
				return
			case <-time.After(detector.Fast().Interval):
			}
			for _, c := range conns {
				_, _ = c.Write([]byte("beat"))
			}
		}
	}()
	t.Cleanup(func() {
		close(end)
		wg.Wait()
		for _, c := range conns {
			_ = c.Close()
		}
	})
}

// TestObserverStopped stops a node's process for 3 s. Afterwards it suspects no peer, unlike a
// plain detector. If the kernel answers, its peer sees a live node with a stalled daemon.
func TestObserverStopped(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		a, ob := newObserverLab(t, o)
		before := ob.request(nil)
		a.clearVerdicts()
		for round := range rounds() {
			ob.signal(syscall.SIGSTOP)
			time.Sleep(stopTime)
			eventually.True(t, "a verdict", func() bool {
				return a.count(detector.NodeLost, detector.DaemonStalled) > round
			})
			ob.signal(syscall.SIGCONT)
			eventually.True(t, "all paths up", func() bool { return a.allUp(4) })
		}
		after := ob.request(nil)
		plain := after.Plain - before.Plain
		suspicions := after.Suspicions[len(before.Suspicions):]
		t.Logf("%d stops of 3 s, 2 networks: %d suspicions, %d by a plain detector", rounds(), len(suspicions), plain)
		for _, s := range suspicions {
			stallEvidence{profile: o.Profile, sender: a.stalls.all(), observer: after.Stalls}.reject(t, s)
		}
		if plain == 0 && rounds() > 1 {
			t.Error("the plain detector suspects nobody: the test proves nothing")
		}
		lost, stalled := a.count(detector.NodeLost), a.count(detector.DaemonStalled)
		t.Logf("seen from the peer: %d times lost, %d times stalled", lost, stalled)
		if o.BPF && (lost != 0 || stalled < rounds()) {
			t.Errorf("the stopped process's peer: %d times lost, %d times stalled, want 0 and %d", lost, stalled, rounds())
		}
		if !o.BPF && lost < rounds() {
			t.Errorf("without the kernel's answers the node was lost %d times, want %d", lost, rounds())
		}
		kind := detector.NodeLost
		if o.BPF {
			kind = detector.DaemonStalled
		}
		expectOneVerdictPerStop(t, a, ob, kind)
	})
}

// stopTime is how long TestObserverStopped stops the process.
const stopTime = 3 * time.Second

// expectOneVerdictPerStop allows further verdicts against the stopped process only if other stalls explain them.
func expectOneVerdictPerStop(t *testing.T, a *labNode, ob *observerProcess, kind detector.Kind) {
	t.Helper()
	verdicts := a.suspicions()
	isStop := func(s detector.TimeSpan) bool { return s.To-s.From > stopTime*9/10 }
	others := stallEvidence{profile: a.profile, sender: slices.DeleteFunc(ob.request(nil).Stalls, isStop)}
	verdicts = slices.DeleteFunc(verdicts, func(s suspicion) bool { return s.Kind != kind })
	if len(verdicts) <= rounds() {
		return
	}
	bars.Missed(t, "%d verdicts for %d stops", len(verdicts), rounds())
	if unexplained := slices.DeleteFunc(verdicts, others.explains); len(unexplained) > rounds() {
		t.Errorf("more verdicts than the %d stops: %+v", rounds(), unexplained)
	}
}

// TestBusy keeps the CPUs busy with 8 threads and more: nobody is suspected.
func TestBusy(t *testing.T) {
	forBothMethods(t, func(t *testing.T, o Options) {
		a, ob := newObserverLab(t, o)
		before := ob.request(nil)
		a.clearVerdicts()
		defer ob.starve()()
		defer spin(t, 8)()
		time.Sleep(time.Duration(rounds()) * 2 * time.Second)
		onStarved := a.suspicions() // before the report, which then has all stalls that precede them
		after := ob.request(nil)
		byStarved := after.Suspicions[len(before.Suspicions):]
		nodes := stallEvidence{profile: o.Profile, sender: a.stalls.all()}.rejectOnNodes(t, byStarved)
		stallEvidence{profile: o.Profile, sender: after.Stalls}.rejectOnNodes(t, onStarved)
		t.Logf("%d s: %d suspicions of a node, %d of a path, %d by a plain detector", 2*rounds(), nodes,
			len(byStarved)-nodes, after.Plain-before.Plain)
	})
}
