package roles

import (
	"context"
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/store"
)

// writes is the content of images: a bit for each write that they have. Even bits belong to the first of
// two images, odd ones to the second. No write replaces another, so a descendant has all bits of its ancestors.
type writes uint64

var ofImage = [2]writes{0x5555555555555555, 0xaaaaaaaaaaaaaaaa}

// simWorld has two sites, and runs the engine's calls at them as coroutines that take turns at each I/O.
type simWorld struct {
	rand     *rand.Rand
	now      time.Time
	sites    [2]*simSite
	tasks    []*simTask
	faults   int // per 1000 calls: how many fail, and how many stall
	cut      bool
	counter  int
	written  int
	taken    map[string]takenPoint // by name
	liar     *simSite
	recovery bool // it has the events of sim_recovery_test.go
	failure  string
	trace    func(format string, args ...any)
	seen     map[string]int // how often something has happened, over all seeds
}

// takenPoint is the truth about a point.
type takenPoint struct {
	content writes
	instant time.Time
}

type simSite struct {
	simVolume
	name   string
	other  *simSite
	skew   time.Duration
	record Record
	saves  []State
	loop   *simTask

	// What the checks know.
	owed         writes // must stay at this site
	travelled    writes
	damaged      int              // the counter when somebody last destroyed a point
	acknowledged map[string]int64 // the last Seq, by term
	had          map[string]bool  // names of points
	entered      map[string]bool  // Stored of those that a record has had
	pinned       []string         // Stored of those that had diverged when the other site began to lie
	released     []Point          // since then
	restored     bool             // its record may have forgotten points
}

// simTask is a call of the engine, and its Store, Volume, Peer and Clock.
type simTask struct {
	*simWorld
	site    *simSite
	name    string
	born    int // the counter when it began, or its step
	resume  func() (struct{}, bool)
	stop    func()
	yield   func(struct{}) bool
	wake    time.Time
	orWhen  func() bool
	done    bool
	forces  bool   // its administrator has said --force
	planned bool   // it is a planned failover
	expects writes // that the planned failover must keep
}

type taskKilled struct{}

var errInjected = api.Errorf(api.Unavailable, "injected")

func newWorld(seed uint64) *simWorld {
	w := &simWorld{
		rand: rand.New(rand.NewPCG(seed, 33)), now: time.Unix(1_800_000_000, 0).UTC(),
		taken: map[string]takenPoint{}, seen: map[string]int{},
	}
	for i, name := range []string{"a", "b"} {
		w.sites[i] = &simSite{
			name: name, skew: time.Duration(w.rand.IntN(3)-1) * 24 * time.Hour,
			simVolume:    simVolume{points: map[string]*simPoint{}},
			record:       Record{Name: "r", Site: "other", Every: time.Minute, Keep: "1", State: NewStandby()},
			acknowledged: map[string]int64{}, had: map[string]bool{}, entered: map[string]bool{},
		}
	}
	a, b := w.sites[0], w.sites[1]
	a.other, b.other = b, a
	a.record.State = NewPrimary(&simTask{simWorld: w})
	a.live = [2]*simImage{{}, {}}
	w.startLoop(a)
	w.startLoop(b)
	return w
}

func (w *simWorld) fail(format string, args ...any) {
	if w.failure == "" {
		w.failure = fmt.Sprintf(format, args...)
		w.log("FAILED: %s", w.failure)
	}
}

func (w *simWorld) log(format string, args ...any) {
	if w.trace != nil {
		w.trace(w.now.Format("15:04:05 ")+format, args...)
	}
}

func (w *simWorld) chance(per1000 int) bool { return per1000 > 0 && w.rand.IntN(1000) < per1000 }

func (w *simWorld) upTo(d time.Duration) time.Time {
	return w.now.Add(time.Duration(w.rand.Int64N(int64(d))))
}

func (w *simWorld) start(s *simSite, name string, run func(t *simTask, e *Engine)) *simTask {
	w.counter++
	t := &simTask{simWorld: w, site: s, name: name, born: w.counter}
	t.resume, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			t.done = true
			if r := recover(); r != nil && r != (taskKilled{}) {
				panic(r)
			}
		}()
		t.yield = yield
		run(t, &Engine{Store: t, Volume: t, Peer: t, Clock: t})
	})
	w.tasks = append(w.tasks, t)
	return t
}

// startLoop replaces a site's loop. The former one still ends its step.
func (w *simWorld) startLoop(s *simSite) {
	s.loop = w.start(s, "loop", func(t *simTask, e *Engine) {
		for s.loop == t {
			bell := s.record.Bell
			t.counter++
			t.born = t.counter
			wait, _ := e.Step(context.Background())
			t.born = math.MaxInt
			t.wait(t.now.Add(wait), func() bool { return s.record.Bell != bell })
		}
	})
}

func (t *simTask) wait(until time.Time, orWhen func() bool) {
	t.wake, t.orWhen = until, orWhen
	if !t.yield(struct{}{}) {
		panic(taskKilled{})
	}
}

func (t *simTask) kill() {
	t.stop()
	t.done = true
}

// turn lets other tasks run before an I/O, which may stall for minutes.
func (t *simTask) turn(what string) {
	until := t.now
	if t.chance(t.faults) {
		until = t.upTo(4 * time.Minute)
	}
	t.wait(until, nil)
	if t.trace != nil && what != "" {
		t.log("%s/%s#%d: %s", t.site.name, t.name, t.born, what)
	}
}

// io is turn for an I/O that may fail.
func (t *simTask) io(what string) error {
	t.turn(what)
	return t.result()
}

// result may report a failure for what has been done.
func (t *simTask) result() error {
	if t.chance(t.faults / 2) {
		return errInjected
	}
	return nil
}

// tick runs one task up to its next I/O.
func (w *simWorld) tick() {
	for _, s := range w.sites {
		if s.loop.done && s != w.liar {
			w.startLoop(s)
		}
	}
	w.tasks = slices.DeleteFunc(w.tasks, func(t *simTask) bool { return t.done })
	w.now = w.upTo(100 * time.Millisecond)
	next, ready := w.tasks[0], 0
	for _, t := range w.tasks {
		if !t.wake.After(w.now) || t.orWhen != nil && t.orWhen() {
			if ready++; w.rand.IntN(ready) == 0 {
				next = t
			}
		} else if ready == 0 && t.wake.Before(next.wake) {
			next = t
		}
	}
	if ready == 0 {
		w.now = next.wake
	}
	next.resume()
}

func (w *simWorld) pass(d time.Duration) {
	for end, n := w.now.Add(d), 0; w.now.Before(end) && w.failure == ""; n++ {
		w.tick()
		if n > 400+int(d/time.Second)*8 {
			w.fail("the loops do not come to rest")
		}
	}
}

// do runs a command to its end.
func (w *simWorld) do(s *simSite, command func(ctx context.Context, e *Engine) error) (err error) {
	t := w.start(s, "command", func(t *simTask, e *Engine) {
		t.forces = true
		err = command(context.Background(), e)
	})
	for end := w.now.Add(10 * time.Minute); !t.done; w.tick() {
		if w.now.After(end) {
			w.fail("a command at %s does not end", s.name)
			t.kill()
			return errInjected
		}
	}
	return err
}

// killAll ends the tasks of a site, or of both for nil.
func (w *simWorld) killAll(s *simSite) {
	for _, t := range w.tasks {
		if s == nil || t.site == s {
			t.kill()
		}
	}
}

func (t *simTask) Now() time.Time { return t.now.Add(t.site.skew) }

func (t *simTask) Sleep(_ context.Context, d time.Duration) error {
	t.wait(t.now.Add(10*d), nil) // polling would take most of the turns
	return nil
}

func (t *simTask) Random() string { return fmt.Sprintf("%08x", t.rand.Uint32()) }

func (t *simTask) Load(context.Context) (Record, error) {
	err := t.io("")
	return t.site.record, err
}

func (t *simTask) Save(_ context.Context, revision int64, state State) error {
	if err := t.io(""); err != nil {
		return err
	}
	s := t.site
	if revision != s.record.Revision {
		return store.ErrConflict
	}
	before := s.record
	s.record.State, s.record.Revision = state, revision+1
	if t.trace != nil {
		t.log("%s/%s#%d saves %s", s.name, t.name, t.born, summary(&s.record))
	}
	t.checkChange(&before)
	if t.chance(t.faults / 2) {
		return store.ErrConflict // the client has tried again, after an answer was lost
	}
	return t.result()
}

func summary(r *Record) string {
	var points []string
	for _, p := range r.Points {
		points = append(points, p.Stored+map[bool]string{true: "(broken)"}[p.Broken])
	}
	return fmt.Sprintf("%s %v after %v, points %v, making %q, shared %q, problem %q",
		r.Role, r.Head, r.Past, points, r.Making.Stored, r.Shared, r.Problem)
}

// remote makes a call at the other site. It may be lost, outlast its caller's patience, or come twice.
func remote[In, Out any](
	t *simTask, name string, in In, method func(*Engine, context.Context, In) (Out, error),
) (Out, error) {
	var out, none Out
	err := t.io("")
	if err != nil || t.cut || t.site.other == t.liar {
		return none, errInjected
	}
	if t.chance(3 * t.faults) {
		t.start(t.site.other, name+" again", func(_ *simTask, e *Engine) {
			_, _ = method(e, context.Background(), in)
		}).wake = t.upTo(5 * time.Minute)
	}
	err = errInjected
	call := t.start(t.site.other, name, func(_ *simTask, e *Engine) { out, err = method(e, context.Background(), in) })
	t.wait(t.now.Add(30*time.Second), func() bool { return call.done })
	if t.cut || t.chance(2*t.faults) {
		return none, errInjected
	}
	return out, err
}

func (t *simTask) Hello(_ context.Context, g Greeting) (Greeting, error) {
	return remote(t, "hello", g, (*Engine).Hello)
}

func (t *simTask) Offer(_ context.Context, o Offer) (Welcome, error) {
	return remote(t, "offer", o, (*Engine).Offer)
}

func (t *simTask) Commit(_ context.Context, c Commit) (Greeting, error) {
	return remote(t, "commit", c, (*Engine).Commit)
}

func (t *simTask) Yield(_ context.Context, g Greeting) (Greeting, error) {
	return remote(t, "yield", g, (*Engine).Yield)
}
