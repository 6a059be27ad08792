package copyserver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"testing"
	"time"

	"lunar/datapath/device/loopdev"
	"lunar/datapath/gate/link"
	"lunar/internal/eventually"
	"lunar/internal/seeds"
)

// briefly returns a context for a call that must not succeed however long it waits.
func briefly(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

func TestOnlyAConfirmedSessionEndsThePrevious(t *testing.T) {
	o := options(scratchFile(t))
	o.Confirm = func(_ context.Context, h link.Hello, caller string) error {
		switch {
		case caller != "n2":
			return link.Refuse(link.WrongCaller, "n2 coordinates")
		case h.Term < 2:
			return link.Refuse(link.StaleTerm, "term 2 has begun")
		case h.Term > 2:
			return errors.New("the database does not answer")
		}
		return nil
	}
	s := open(t, o)
	eachRoute(t, func(t *testing.T, r route) {
		first := r.admit(t, s, 2)
		for h, reason := range map[link.Hello]link.Reason{
			hello(1): link.StaleTerm, hello(3): link.Unavailable,
			{Volume: "w", Copy: "c", Term: 2}: link.UnknownCopy, {Volume: "v", Copy: "d", Term: 2}: link.UnknownCopy,
		} {
			_, err := r.try(t, s, h)
			expectRefusal(t, err, reason)
		}
		_, err := s.Admit(t.Context(), hello(2), "n3")
		expectRefusal(t, err, link.WrongCaller)
		expect(t, first, write(0, "first"), nil)

		second := r.admit(t, s, 2)
		<-first.Done()
		expect(t, first, write(0, "late"), link.ErrEnded)
		first.Close()
		expectBlock(t, second, 0, "first")
	})
}

func TestAdmissionsDoNotOverlap(t *testing.T) {
	asked, answer := make(chan uint64, 2), make(chan struct{})
	o := options(scratchFile(t))
	o.Confirm = func(_ context.Context, h link.Hello, _ string) error {
		asked <- h.Term
		if h.Term == 1 {
			<-answer
		}
		return nil
	}
	s := open(t, o)
	go s.Admit(t.Context(), hello(1), "n1")
	<-asked
	_, err := s.Admit(briefly(t), hello(2), "n2")
	overlapped := len(asked) > 0
	close(answer)
	expectRefusal(t, err, link.Unavailable)
	if overlapped {
		t.Error("the database was asked during another admission")
	}
	expect(t, local.admit(t, s, 2), read(0), nil)
}

func TestLateWriteOfAHungDisk(t *testing.T) {
	d := faultyDisk(t)
	s, other := open(t, options(d.Path)), open(t, options(scratchFile(t)))
	eachRoute(t, func(t *testing.T, r route) {
		stall(t, d, "old")
		old := r.admit(t, s, 1)
		late := start(old, write(0, "old"))
		awaitStalled(t, d)
		expect(t, old, read(block), nil)

		_, err := s.Admit(briefly(t), hello(2), "n2")
		expectRefusal(t, err, link.Unavailable)
		expect(t, r.admit(t, other, 1), write(0, "another copy"), nil)
		admitted := make(chan link.Session)
		go func() {
			session, err := r.try(t, s, hello(2))
			if err != nil {
				t.Error(err)
			}
			admitted <- session
		}()
		<-old.Done()
		if r == local && len(late) > 0 {
			t.Error("a request has completed while the disk holds its data")
		}
		d.Heal(t)
		session := <-admitted
		expectBlock(t, session, 0, "old")
		expect(t, session, write(0, "new"), nil)
		<-late
		expectBlock(t, session, 0, "new")
	})
}

// The ring gives up on a request at its deadline, but the disk can still execute it.
func TestWriteBeyondTheRingsDeadline(t *testing.T) {
	saved := engineOptions
	defer func() { engineOptions = saved }()
	engineOptions.Deadline, engineOptions.Grace = 40*time.Millisecond, time.Millisecond
	d := faultyDisk(t)
	s := open(t, options(d.Path))
	var late inbox
	eventually.True(t, "a write that reaches the disk before its deadline", func() bool {
		session, err := s.Admit(t.Context(), hello(1), "n1")
		if err != nil { // the admission's flush has that deadline too
			return false
		}
		stall(t, d, "old")
		late = start(session, write(0, "old"))
		eventually.True(t, "the write is held or cancelled", func() bool { return d.Outcome(t).Matched+len(late) > 0 })
		return d.Outcome(t).Matched > 0
	})
	<-briefly(t).Done()
	if len(late) > 0 {
		t.Fatal("the write has completed while the disk holds it:", <-late)
	}
	d.Heal(t)
	<-late
}

func TestClaimOutlastsCloseWhileTheDiskHangs(t *testing.T) {
	d := faultyDisk(t)
	s := open(t, options(d.Path))
	stall(t, d, "old")
	start(local.admit(t, s, 1), write(0, "old"))
	awaitStalled(t, d)
	if err := s.Close(briefly(t)); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	_, err := s.Admit(t.Context(), hello(2), "n2")
	expectRefusal(t, err, link.Unavailable)
	expectClaimed(t, d.Path)
	d.Heal(t)
	expectBlock(t, local.admit(t, open(t, options(d.Path)), 2), 0, "old")
}

func TestClaimIsExclusive(t *testing.T) {
	for _, path := range []string{scratchFile(t), loopdev.Scratch(t, block, loopdev.Options{}).Path} {
		open(t, options(path))
		expectClaimed(t, path)
	}
}

func expectClaimed(t *testing.T, path string) {
	t.Helper()
	s, err := Open(options(path))
	if err == nil {
		s.Close(briefly(t))
	}
	if !errors.Is(err, ErrClaimed) {
		t.Fatalf("%s is not claimed: %v", path, err)
	}
}

// victimEnv names the disk of a process that writes a block and waits to be killed.
const victimEnv = "LUNAR_COPY_VICTIM"

func victimMain() {
	path := os.Getenv(victimEnv)
	if path == "" {
		return
	}
	s, err := Open(options(path))
	if err != nil {
		panic(err)
	}
	session, err := s.Admit(context.Background(), hello(1), "n1")
	if err != nil {
		panic(err)
	}
	start(session, write(0, "old"))
	io.Copy(io.Discard, os.Stdin)
	os.Exit(1)
}

func TestLateWriteOfAKilledProcess(t *testing.T) {
	d := faultyDisk(t)
	stall(t, d, "old")
	victim := exec.Command("/proc/self/exe")
	victim.Env = append(os.Environ(), victimEnv+"="+d.Path)
	victim.Stderr = os.Stderr
	if _, err := victim.StdinPipe(); err != nil {
		t.Fatal(err)
	}
	if err := victim.Start(); err != nil {
		t.Fatal(err)
	}
	awaitStalled(t, d)
	victim.Process.Kill()
	gone := make(chan error, 1)
	go func() { gone <- victim.Wait() }()
	select {
	case <-gone:
	case <-time.After(time.Second):
		t.Log("the process cannot exit before its write has ended")
	}
	for ctx := briefly(t); ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
		expectClaimed(t, d.Path)
	}
	d.Heal(t)
	expectBlock(t, local.admit(t, open(t, options(d.Path)), 2), 0, "old")
}

// TestFenceSimulation interleaves admissions, new terms and slow requests. No session may be admitted after one of a
// later term, and no request may reach the disk after a later session has been admitted.
func TestFenceSimulation(t *testing.T) {
	admissions := 0
	for _, seed := range seeds.List(t, 300) {
		w := fenceWorld{random: rand.New(rand.NewPCG(seed, 0)), term: 1}
		for range 300 {
			if err := w.step(); err != nil {
				t.Fatalf("seed %d: %v", seed, err)
			}
		}
		admissions += int(w.latest)
	}
	if admissions == 0 {
		t.Error("no session was admitted")
	}
}

type fenceWorld struct {
	random           *rand.Rand
	fence            Fence
	term, servedTerm int
	latest           Ticket
	requests         []Ticket
	gates            [3]struct{ stage, term int }
}

func (w *fenceWorld) step() error {
	anyTicket := w.latest - Ticket(w.random.IntN(min(3, int(w.latest)+1)))
	switch w.random.IntN(12) {
	case 0:
		w.term++
	case 1:
		w.fence.End(anyTicket)
	case 2, 3, 4:
		if w.fence.StartIO(anyTicket) {
			w.requests = append(w.requests, anyTicket)
		}
	case 5:
		if len(w.requests) == 0 {
			return nil
		}
		if w.requests[0] != w.latest {
			return fmt.Errorf("session %d has written after the admission of %d", w.requests[0], w.latest)
		}
		w.requests = w.requests[1:]
		w.fence.EndIO()
	default:
		return w.advanceAdmission()
	}
	return nil
}

func (w *fenceWorld) advanceAdmission() error {
	switch g := &w.gates[w.random.IntN(len(w.gates))]; {
	case g.stage == 0:
		if w.fence.Begin() {
			g.stage, g.term = 1, w.term
		}
	case g.stage == 1 && g.term != w.term, w.random.IntN(10) == 0:
		w.fence.Abort()
		g.stage = 0
	case g.stage == 1: // the database's answer is on its way
		g.stage++
	case g.stage == 2:
		w.fence.Confirm()
		g.stage++
	default:
		ticket, ok := w.fence.Admit()
		if !ok {
			return nil
		}
		if g.term < w.servedTerm {
			return fmt.Errorf("term %d was admitted after term %d", g.term, w.servedTerm)
		}
		w.latest, w.servedTerm = ticket, g.term
		g.stage = 0
	}
	return nil
}
