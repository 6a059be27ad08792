package fence

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/internal/eventually"
)

var errPath = errors.New("path failed")

// fakeAdmission admits all nodes that were not evicted.
type fakeAdmission struct{ evicted atomic.Uint32 }

func (e *fakeAdmission) Admitted(_ context.Context, n Node) (bool, error) {
	return uint32(n.Number) != e.evicted.Load(), nil
}

func testNode(number uint16) Node {
	return Node{Name: "node" + string(rune('0'+number)), Number: number, Incarnation: 1}
}

func openTestFencer(t *testing.T, l LUN, n Node, a Admission) *Fencer {
	t.Helper()
	f, err := Open(t.Context(), Options{Volume: "Volume1", Device: "/dev/sdx", Cluster: "c", Self: n, Admission: a,
		Log: slog.New(slog.DiscardHandler), LUN: l, Drain: 20 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// onFakeClock runs a test in a synctest bubble, whose clock stands in for CLOCK_BOOTTIME too.
func onFakeClock(t *testing.T, test func(*testing.T)) {
	defer func(kernel func() time.Duration) { bootTime = kernel }(bootTime)
	synctest.Test(t, func(t *testing.T) {
		boot := time.Now()
		bootTime = func() time.Duration { return time.Since(boot) }
		test(t)
	})
}

func shortContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	t.Cleanup(cancel)
	return ctx
}

func TestAdmitFenceCheck(t *testing.T) {
	l, all := newLUN(), &fakeAdmission{}
	a, b := openTestFencer(t, &initiator{fakeLUN: l, name: "a"}, testNode(1), all), openTestFencer(t, &initiator{fakeLUN: l, name: "b"}, testNode(2), all)
	for _, f := range []*Fencer{a, b, a} {
		if err := f.Admit(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if l.kind != reservationType || !l.mayWrite("a") || !l.mayWrite("b") || l.mayWrite("stranger") {
		t.Fatal("wrong reservation", l.kind, l.keys)
	}
	all.evicted.Store(2)
	p, err := a.Fence(t.Context(), Victim{Node: testNode(2)})
	if err != nil || p.Method != Reservations || p.Volume != "Volume1" || l.mayWrite("b") {
		t.Fatalf("%+v %v", p, err)
	}
	if err := b.Check(t.Context()); !errors.Is(err, ErrFenced) {
		t.Fatal(err)
	}
	all.evicted.Store(0)
	if err := b.Admit(t.Context()); !errors.Is(err, ErrFenced) || l.mayWrite("b") {
		t.Fatal("a fenced incarnation came back:", err)
	}
	again := testNode(2)
	again.Incarnation = 2
	b = openTestFencer(t, &initiator{fakeLUN: l, name: "b"}, again, all)
	if err := b.Admit(t.Context()); err != nil || !l.mayWrite("b") {
		t.Fatal(err)
	}
	if _, err := a.Fence(t.Context(), Victim{Node: testNode(2)}); err != nil || !l.mayWrite("b") {
		t.Fatal("fencing the old incarnation took the new one out:", err)
	}
	all.evicted.Store(2)
	if _, err := a.Fence(t.Context(), Victim{Node: again}); err != nil {
		t.Fatal(err)
	}
	if err := a.Leave(t.Context()); err != nil || l.mayWrite("b") {
		t.Fatal("the last one to leave let the fenced one in:", err)
	}
	if err := errors.Join(a.Admit(t.Context()), a.Eject(t.Context())); err != nil || l.kind != 0 {
		t.Fatal(err)
	}
}

// The response to the first preempt is lost and the second conflicts. Fencing still succeeds.
func TestRetriedPreemptConflicts(t *testing.T) { onFakeClock(t, testRetriedPreemptConflicts) }

func testRetriedPreemptConflicts(t *testing.T) {
	l, all := newLUN(), &fakeAdmission{}
	var preempts int
	a := &initiator{fakeLUN: l, name: "a", after: func(command string) error {
		if command == "preempt" {
			if preempts++; preempts == 1 {
				return errPath
			}
		}
		return nil
	}}
	fa, fb := openTestFencer(t, a, testNode(1), all), openTestFencer(t, &initiator{fakeLUN: l, name: "b"}, testNode(2), all)
	if err := errors.Join(fa.Admit(t.Context()), fb.Admit(t.Context())); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	if _, err := fa.Fence(t.Context(), Victim{Node: testNode(2)}); err != nil || preempts != 1 || l.mayWrite("b") {
		t.Fatal(err, preempts)
	}
	if took := time.Since(began); took < 20*time.Millisecond {
		t.Fatal("did not wait for what the lost preempt may not have ended:", took)
	}
}

// A LUN that accepts the preempt but keeps the key yields no proof.
func TestNoProofWhileTheKeyIsThere(t *testing.T) { onFakeClock(t, testNoProofWhileTheKeyIsThere) }

func testNoProofWhileTheKeyIsThere(t *testing.T) {
	l, all := newLUN(), &fakeAdmission{}
	a := &ignoredPreempt{initiator{fakeLUN: l, name: "a"}}
	fa, fb := openTestFencer(t, a, testNode(1), all), openTestFencer(t, &initiator{fakeLUN: l, name: "b"}, testNode(2), all)
	if err := errors.Join(fa.Admit(t.Context()), fb.Admit(t.Context())); err != nil {
		t.Fatal(err)
	}
	if p, err := fa.Fence(shortContext(t), Victim{Node: testNode(2)}); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("%+v %v", p, err)
	}
}

type ignoredPreempt struct{ initiator }

func (*ignoredPreempt) PreemptAbort(context.Context, device.ReservationKey, device.ReservationKey, device.ReservationType) error {
	time.Sleep(10 * time.Millisecond) // it is repeated without a pause, which would hold a fake clock
	return nil
}

// The node is evicted and fenced between its admission and its registration.
func TestEvictedWhileRegistering(t *testing.T) {
	l, all := newLUN(), &fakeAdmission{}
	fa := openTestFencer(t, &initiator{fakeLUN: l, name: "a"}, testNode(1), all)
	if err := fa.Admit(t.Context()); err != nil {
		t.Fatal(err)
	}
	b := &initiator{fakeLUN: l, name: "b", before: func(command string) error {
		if command != "register-ignore" {
			return nil
		}
		all.evicted.Store(2)
		_, err := fa.Fence(t.Context(), Victim{Node: testNode(2)})
		return err
	}}
	fb := openTestFencer(t, b, testNode(2), all)
	if err := fb.Admit(t.Context()); !errors.Is(err, ErrNotAdmitted) || l.mayWrite("b") {
		t.Fatal(err)
	}
}

func TestSweepAndForeignKeys(t *testing.T) {
	l, all := newLUN(), &fakeAdmission{}
	fa := openTestFencer(t, &initiator{fakeLUN: l, name: "a"}, testNode(1), all)
	if err := fa.Admit(t.Context()); err != nil {
		t.Fatal(err)
	}
	stray, _ := device.NewReservationKey(ClusterHash("c"), 7, 9)
	if err := l.register("x", 0, stray, false); err != nil {
		t.Fatal(err)
	}
	gone, err := fa.Sweep(t.Context(), []Node{testNode(1), testNode(2)})
	if err != nil || len(gone) != 1 || gone[0] != stray || l.mayWrite("x") {
		t.Fatal(gone, err)
	}
	if err := l.register("x", 0, 0xabc, false); err != nil {
		t.Fatal(err)
	}
	if _, err = fa.Sweep(t.Context(), nil); !errors.Is(err, ErrForeign) || !strings.Contains(err.Error(), "0x0000000000000abc") {
		t.Fatal(err)
	}
	fb := openTestFencer(t, &initiator{fakeLUN: l, name: "b"}, testNode(2), all)
	if err := fb.Admit(t.Context()); !errors.Is(err, ErrForeign) || l.mayWrite("b") {
		t.Fatal(err)
	}
}

func TestForeignReservation(t *testing.T) {
	l := newLUN()
	l.kind = device.WriteExclusive
	f := openTestFencer(t, &initiator{fakeLUN: l, name: "a"}, testNode(1), &fakeAdmission{})
	if err := f.Admit(t.Context()); !errors.Is(err, ErrForeign) || len(l.keys) != 0 {
		t.Fatal(err, l.keys)
	}
}

// A path that lost its registration is registered only while the node is idle.
func TestPaths(t *testing.T) {
	l := newLUN()
	p := &twoPaths{initiator{fakeLUN: l, name: "a"}, initiator{fakeLUN: l, name: "a2"}}
	f := openTestFencer(t, p, testNode(1), &fakeAdmission{})
	if err := f.Admit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := f.Paths(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	l.mu.Lock()
	delete(l.keys, "a2") // the target's port forgot it
	l.mu.Unlock()
	if err := f.Paths(t.Context(), false); !errors.Is(err, ErrPathUnregistered) || l.mayWrite("a2") {
		t.Fatal(err)
	}
	if err := f.Paths(t.Context(), true); err != nil || !l.mayWrite("a2") {
		t.Fatal(err)
	}
	l.mu.Lock()
	clear(l.keys)
	l.mu.Unlock()
	if err := f.Paths(t.Context(), true); !errors.Is(err, ErrFenced) || l.mayWrite("a") || l.mayWrite("a2") {
		t.Fatal(err)
	}
}

type twoPaths struct {
	initiator
	second initiator
}

func (p *twoPaths) both(do func(i *initiator) (device.PathErrors, error)) (device.PathErrors, error) {
	all := device.PathErrors{}
	for _, i := range []*initiator{&p.initiator, &p.second} {
		if _, err := do(i); err != nil {
			all[i.name] = err
		}
	}
	if len(all) == 2 {
		return all, all.Err()
	}
	return all, nil
}

func (p *twoPaths) Register(ctx context.Context, old, key device.ReservationKey) (device.PathErrors, error) {
	return p.both(func(i *initiator) (device.PathErrors, error) { return i.Register(ctx, old, key) })
}

func (p *twoPaths) RegisterIgnore(ctx context.Context, key device.ReservationKey) (device.PathErrors, error) {
	return p.both(func(i *initiator) (device.PathErrors, error) { return i.RegisterIgnore(ctx, key) })
}

func baseOptions() Options {
	return Options{Volume: "V", Device: "/dev/loop7", Cluster: "c", Self: testNode(1), Admission: &fakeAdmission{}, Log: slog.New(slog.DiscardHandler)}
}

func TestLeaseNeedsConsent(t *testing.T) {
	o := baseOptions()
	o.Method = Lease
	_, err := Open(t.Context(), o)
	if !errors.Is(err, ErrUnfenced) || !strings.Contains(err.Error(), o.Device+": the requested method is lease: ") {
		t.Fatal(err)
	}
}

func TestRefusesAnUnfencedDevice(t *testing.T) {
	o := baseOptions()
	if _, err := Open(t.Context(), o); !errors.Is(err, ErrUnfenced) || !strings.Contains(err.Error(), "--allow-unfenced") {
		t.Fatal(err)
	}
	o.AllowUnfenced = true
	if _, err := Open(t.Context(), o); err == nil {
		t.Fatal("a lease without times")
	}
	o.Lease = LeaseOptions{TTL: time.Second, InFlight: time.Second, Margin: 100 * time.Millisecond}
	f, err := Open(t.Context(), o)
	if err != nil || f.Method() != Lease || !f.Weak() || !strings.Contains(f.Describe(), "WEAK") || !strings.Contains(f.Describe(), "2.1s") {
		t.Fatal(err, f)
	}
	o.Method = "prayer"
	if _, err := Open(t.Context(), o); err == nil {
		t.Fatal("an unknown method")
	}
}

// The wait uses the longer of the configured time and the device's current limit.
func TestLeaseWaitsForTheDevice(t *testing.T) { onFakeClock(t, testLeaseWaitsForTheDevice) }

func testLeaseWaitsForTheDevice(t *testing.T) {
	late := device.LateWrites{Limit: 300 * time.Millisecond, Reason: "by its session", Advice: "set it lower"}
	o := baseOptions()
	o.AllowUnfenced, o.Lease = true, LeaseOptions{TTL: 50 * time.Millisecond, InFlight: 10 * time.Millisecond, Margin: 10 * time.Millisecond,
		Late: func() device.LateWrites { return late }}
	f, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if p, err := f.Fence(t.Context(), Victim{Node: testNode(2)}); err != nil || p.Took != 360*time.Millisecond {
		t.Errorf("%+v %v", p, err)
	}
	for _, want := range []string{"wait 360ms", "300ms (by its session)", "set it lower on every node"} {
		if !strings.Contains(f.Describe(), want) {
			t.Errorf("no %q: %s", want, f.Describe())
		}
	}
	late.Limit = device.Endless
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	if p, err := f.Fence(ctx, Victim{Node: testNode(2)}); !errors.Is(err, context.DeadlineExceeded) ||
		!strings.Contains(f.Describe(), "indefinitely") {
		t.Errorf("%+v %v: %s", p, err, f.Describe())
	}
	late.Limit = 0
	if f.MaxTakeoverWait() != 70*time.Millisecond {
		t.Error(f.MaxTakeoverWait())
	}
}

func TestLeaseWaits(t *testing.T) { onFakeClock(t, testLeaseWaits) }

func testLeaseWaits(t *testing.T) {
	o := baseOptions()
	o.AllowUnfenced, o.Lease = true, LeaseOptions{TTL: 200 * time.Millisecond, InFlight: 30 * time.Millisecond, Margin: 10 * time.Millisecond}
	f, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		silent, wait time.Duration
	}{{0, 240 * time.Millisecond}, {200 * time.Millisecond, 40 * time.Millisecond}, {220 * time.Millisecond, 20 * time.Millisecond}, {time.Second, 0}, {-100 * time.Millisecond, 340 * time.Millisecond}} {
		if p, err := f.Fence(t.Context(), Victim{Node: testNode(2), Silent: c.silent}); err != nil || p.Took != c.wait {
			t.Errorf("silent for %v: %+v %v", c.silent, p, err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancel()
	if _, err := f.Fence(ctx, Victim{Node: testNode(2)}); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	if _, err := f.Fence(t.Context(), Victim{Node: testNode(1)}); err == nil {
		t.Fatal("fenced itself")
	}
}

func script(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "agent")
	if err := os.WriteFile(name, []byte("#!/bin/sh\n"+text), 0o700); err != nil {
		t.Fatal(err)
	}
	return name
}

func TestAgent(t *testing.T) {
	o := baseOptions()
	log := filepath.Join(t.TempDir(), "log")
	o.Agent.Command = []string{script(t, `echo "$@" >>`+log+`; [ "$(wc -l <`+log+`)" -ge 3 ]`), "--fast"}
	f, err := Open(t.Context(), o)
	if err != nil || f.Method() != Agent || f.Weak() {
		t.Fatal(err)
	}
	if _, err := f.Fence(t.Context(), Victim{Node: testNode(2)}); err != nil {
		t.Fatal(err)
	}
	got, _ := os.ReadFile(log)
	if want := strings.Repeat("--fast off node2 /dev/loop7\n", 3); string(got) != want {
		t.Fatalf("%q", got)
	}
}

// The fake clock stands still while the agent runs, so the context ends between two runs.
func TestAgentFails(t *testing.T) { synctest.Test(t, testAgentFails) }

func testAgentFails(t *testing.T) {
	o := baseOptions()
	o.Agent.Command = []string{script(t, "echo no route to the switch >&2; exit 3")}
	f, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.Fence(shortContext(t), Victim{Node: testNode(2)}); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "no route to the switch") || !strings.Contains(err.Error(), "exit status 3") {
		t.Fatal(err)
	}
	o.Agent.Command = []string{"/nonexistent"}
	if _, err := Open(t.Context(), o); err == nil {
		t.Fatal("an agent that is not there")
	}
}

// An agent that hangs is killed at its time-out, with its children.
func TestAgentHangs(t *testing.T) {
	pid := filepath.Join(t.TempDir(), "pid")
	o := baseOptions()
	agent := script(t, "echo waiting; sleep 3600 & echo $! >>"+pid+"; wait")
	o.Agent = AgentOptions{Command: []string{agent}, Timeout: 2 * time.Second}
	f, err := Open(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() { _, err := f.Fence(ctx, Victim{Node: testNode(2)}); ended <- err }()
	children := func() []string { text, _ := os.ReadFile(pid); return strings.Fields(string(text)) }
	eventually.True(t, "a run after the first has timed out", func() bool { return len(children()) > 1 })
	cancel()
	eventually.True(t, "the end of the fence", func() bool { return len(ended) > 0 })
	if err := <-ended; err == nil || !strings.Contains(err.Error(), "waiting") {
		t.Fatal(err)
	}
	for _, child := range children() {
		eventually.True(t, "the end of the agent's child", func() bool {
			state, err := os.ReadFile("/proc/" + child + "/stat")
			return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) || strings.Contains(string(state), ") Z ")
		})
	}
}
