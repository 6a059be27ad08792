package hook

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"lunar/internal/bars"
	"lunar/internal/memnet"
)

// guestAgent fakes a QEMU guest agent on a unix socket. Like a chardev it serves one client at a
// time, and delivers unread responses to the next.
type guestAgent struct {
	t      *testing.T
	socket string
	listen net.Listener
	ended  sync.WaitGroup

	mu      sync.Mutex // guards what follows
	systems int        // number of file systems
	frozen  int
	calls   []string
	ignored map[string]bool // commands without an answer
	refuse  map[string]bool
	stale   []byte
}

func newGuestAgent(t *testing.T) *guestAgent {
	t.Helper()
	l, err := net.Listen("unix", filepath.Join(t.TempDir(), "qga.sock"))
	if err != nil {
		t.Fatal(err)
	}
	return newGuestAgentOn(t, l)
}

func newGuestAgentOn(t *testing.T, l net.Listener) *guestAgent {
	g := &guestAgent{t: t, socket: l.Addr().String(), listen: l, systems: 2}
	g.ignored, g.refuse = map[string]bool{}, map[string]bool{}
	g.ended.Go(g.serve)
	t.Cleanup(func() {
		_ = g.listen.Close()
		g.ended.Wait()
	})
	return g
}

func (g *guestAgent) serve() {
	for {
		c, err := g.listen.Accept()
		if err != nil {
			return
		}
		g.serveConn(c)
		_ = c.Close()
	}
}

func (g *guestAgent) serveConn(c net.Conn) {
	g.mu.Lock()
	_, _ = c.Write(g.stale)
	g.mu.Unlock()
	in := bufio.NewReader(c)
	for {
		line, err := in.ReadBytes('\n')
		if err != nil {
			return
		}
		var call struct {
			Execute   string         `json:"execute"`
			Arguments map[string]any `json:"arguments"`
		}
		d := json.NewDecoder(bytes.NewReader(bytes.TrimLeft(line, "\xff")))
		d.UseNumber()
		if err := d.Decode(&call); err != nil {
			continue // the real one resets its parser, too
		}
		if answer := g.execute(call.Execute, call.Arguments); answer != nil {
			_, _ = c.Write(answer)
		}
	}
}

func (g *guestAgent) execute(command string, arguments map[string]any) []byte {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.calls = append(g.calls, command)
	var result any
	switch {
	case g.ignored[command]:
		return nil
	case g.refuse[command]:
		return []byte(`{"error": {"class": "GenericError", "desc": "failed to freeze /data: Device or resource busy"}}` + "\n")
	}
	switch command {
	case "guest-sync-delimited":
		id, _ := json.Marshal(arguments["id"])
		return append([]byte("\xff{\"return\": "), append(id, '}', '\n')...)
	case "guest-fsfreeze-freeze":
		g.frozen, result = g.systems, g.systems
	case "guest-fsfreeze-thaw":
		result, g.frozen = g.frozen, 0
	default:
		return []byte(`{"error": {"class": "CommandNotFound", "desc": "The command ` + command + ` has not been found"}}` + "\n")
	}
	out, _ := json.Marshal(map[string]any{"return": result})
	return append(out, '\n')
}

func (g *guestAgent) set(change func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	change()
}

// expectThawed checks that the last command was a thaw and nothing is frozen.
func (g *guestAgent) expectThawed() {
	g.t.Helper()
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.calls) == 0 || g.calls[len(g.calls)-1] != "guest-fsfreeze-thaw" || g.frozen != 0 {
		g.t.Errorf("%d frozen, calls %q", g.frozen, g.calls)
	}
}

func (g *guestAgent) isFrozen() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.frozen > 0
}

func TestGuestIsFrozenMeanwhile(t *testing.T) {
	g, p := newGuestAgent(t), newHookFixture(t)
	g.set(func() { g.stale = []byte("{\"return\": 7}\n\xff{\"return\": 99}\n{\"ret") })
	k, err := p.start(Spec{Agent: g.socket})
	if err != nil {
		t.Fatal(err)
	}
	if !g.isFrozen() {
		t.Error("it is not frozen")
	}
	if err := k.End(t.Context(), true); err != nil {
		t.Error(err)
	}
	g.expectThawed()
	if want := []string{"guest-sync-delimited", "guest-fsfreeze-freeze", "guest-sync-delimited", "guest-fsfreeze-thaw"}; !slices.Equal(g.calls, want) {
		t.Errorf("%q", g.calls)
	}
	p.expectNoRecords()
}

// If someone else thaws the guest early, the snapshot is not consistent.
func TestGuestWasThawed(t *testing.T) {
	g, p := newGuestAgent(t), newHookFixture(t)
	k, err := p.start(Spec{Agent: g.socket})
	if err != nil {
		t.Fatal(err)
	}
	g.set(func() { g.frozen = 0 })
	if err := k.End(t.Context(), true); !errors.Is(err, ErrLate) ||
		!strings.Contains(err.Error(), "of 2 file systems that the guest had frozen, 0 were still frozen") {
		t.Error(err)
	}
	p.expectNoRecords()
}

func TestGuestDoesNotFreeze(t *testing.T) {
	t.Parallel()
	for name, set := range map[string]func(g *guestAgent){
		"refuses": func(g *guestAgent) { g.refuse["guest-fsfreeze-freeze"] = true },
		"is deaf": func(g *guestAgent) { g.ignored["guest-fsfreeze-freeze"] = true },
		"is older": func(g *guestAgent) {
			g.stale = bytes.Repeat([]byte("x"), 2*maxAnswer)
			g.refuse["guest-fsfreeze-freeze"] = true
		},
	} {
		t.Run(name, func(t *testing.T) {
			g, p := newGuestAgent(t), newHookFixture(t)
			g.set(func() { set(g) })
			_, err := p.start(Spec{Agent: g.socket, Limit: shortLimit})
			if !errors.Is(err, ErrBefore) {
				t.Error(err)
			}
			g.expectThawed()
			p.expectNoRecords()
		})
	}
}

func TestNoGuestAgent(t *testing.T) {
	t.Parallel()
	p := newHookFixture(t)
	began := time.Now()
	_, err := p.start(Spec{Agent: filepath.Join(t.TempDir(), "none"), Limit: MinLimit})
	if !errors.Is(err, ErrBefore) {
		t.Error(err)
	}
	bars.Promise(t, "the refusal", time.Since(began), 30*time.Second)
	p.expectNoRecords()
	g := newGuestAgent(t)
	g.set(func() { g.ignored["guest-sync-delimited"] = true })
	if _, err := p.start(Spec{Agent: g.socket, Limit: MinLimit}); !errors.Is(err, ErrBefore) ||
		!strings.Contains(err.Error(), "running in the guest?") {
		t.Error(err)
	}
	p.expectNoRecords()
}

// A thaw that gets no response is retried.
func TestGuestIsThawedAtLast(t *testing.T) {
	g, p := newGuestAgent(t), newHookFixture(t)
	k, err := p.start(Spec{Agent: g.socket})
	if err != nil {
		t.Fatal(err)
	}
	g.set(func() { g.refuse["guest-fsfreeze-thaw"] = true })
	time.AfterFunc(300*time.Millisecond, func() { g.set(func() { clear(g.refuse) }) })
	if err := k.End(t.Context(), true); err != nil {
		t.Error(err)
	}
	g.expectThawed()
	p.expectNoRecords()
}

// TestStepsEndAtTheLimit runs the supervisor's steps against an agent that does not do its part.
func TestStepsEndAtTheLimit(t *testing.T) {
	before := (*hookRecord).quiesce
	after := func(r *hookRecord) Step { return r.resume(resultTaken) }
	for name, c := range map[string]struct {
		step             func(*hookRecord) Step
		ignored, refused string
	}{
		"no agent runs":    {before, syncCommand, ""},
		"deaf to a freeze": {before, "guest-fsfreeze-freeze", ""},
		"deaf to a thaw":   {after, "guest-fsfreeze-thaw", ""},
		"refuses to thaw":  {after, "", "guest-fsfreeze-thaw"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := newGuestAgentOn(t, memnet.Listen())
				g.set(func() { g.ignored[c.ignored], g.refuse[c.refused] = true, true })
				began := time.Now()
				s := c.step(&hookRecord{Spec: Spec{Agent: g.socket, Limit: DefaultLimit}})
				if took := time.Since(began); s.Failure == "" || took != DefaultLimit {
					t.Errorf("after %v: %+v", took, s)
				}
			})
		})
	}
}

func TestThawIsTriedUntilTheLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGuestAgentOn(t, memnet.Listen())
		g.set(func() { g.frozen, g.refuse["guest-fsfreeze-thaw"] = g.systems, true })
		time.AfterFunc(DefaultLimit-3*thawRetry/2, func() { g.set(func() { clear(g.refuse) }) })
		r := &hookRecord{Spec: Spec{Agent: g.socket, Limit: DefaultLimit}}
		if s := r.resume(resultTaken); s.Failure != "" || s.FileSystems != g.systems {
			t.Error(s)
		}
		g.expectThawed()
	})
}

// FuzzAgent feeds arbitrary responses to the client.
func FuzzAgent(f *testing.F) {
	for _, s := range []string{"", "\xff", "\xff{\"return\": 1}\n", "{\"return\":", "\xff{\"error\": {}}\n\xff\xff\n", "\xff{\"return\": {}}\n{\"return\": -1}\n"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, said []byte) {
		ours, theirs := net.Pipe()
		var ended sync.WaitGroup
		ended.Go(func() {
			buf := make([]byte, 512)
			for {
				if _, err := theirs.Read(buf); err != nil {
					return
				}
			}
		})
		ended.Go(func() {
			_, _ = theirs.Write(said)
			_ = theirs.Close()
		})
		a := &agentConn{conn: ours, in: bufio.NewReaderSize(ours, maxAnswer), id: 1}
		if err := a.sync(); err == nil {
			_, _ = a.execute("guest-fsfreeze-freeze")
		}
		_ = ours.Close()
		ended.Wait()
	})
}
