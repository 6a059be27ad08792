package raid

import (
	"iter"
	"math/rand/v2"
	"slices"
)

// scheduler runs callbacks and coroutines one at a time, in simulated time. The seed decides all delays.
type scheduler struct {
	rand    *rand.Rand
	now     int
	calm    bool    // no delay is long
	events  []event // the next one last
	running *task
	waiting []*task
	idle    []*task
	all     []*task
}

type event struct {
	at   int
	call func()
	task *task
}

// process owns tasks. Those of a dead process never run again.
type process struct{ dead bool }

// task is a coroutine, which is used again when its body has ended.
type task struct {
	owner *process
	body  func()
	until func() bool
	next  func() (struct{}, bool)
	yield func(struct{}) bool
	stop  func()
}

type stopped struct{}

func (s *scheduler) chance(percent int) bool { return s.rand.IntN(100) < percent }

func pick[T any](s *scheduler, from []T) T { return from[s.rand.IntN(len(from))] }

// latency is mostly short. The long ones let other steps overtake.
func (s *scheduler) latency() int {
	switch n := s.rand.IntN(256); {
	case s.calm || n >= 16:
		return n & 1
	case n >= 3:
		return n
	}
	return s.rand.IntN(4 * tickTime)
}

func (s *scheduler) schedule(e event) {
	i := len(s.events)
	for i > 0 && s.events[i-1].at <= e.at {
		i--
	}
	s.events = slices.Insert(s.events, i, e)
}

func (s *scheduler) after(delay int, call func()) { s.schedule(event{at: s.now + delay, call: call}) }

func (s *scheduler) spawn(owner *process, body func()) {
	if len(s.idle) == 0 {
		s.idle = append(s.idle, s.newTask())
	}
	t := s.idle[len(s.idle)-1]
	s.idle = s.idle[:len(s.idle)-1]
	t.owner = owner
	t.body = body
	s.schedule(event{at: s.now, task: t})
}

func (s *scheduler) newTask() *task {
	t := &task{}
	t.next, t.stop = iter.Pull(func(yield func(struct{}) bool) {
		defer func() {
			if r := recover(); r != nil && r != (stopped{}) {
				panic(r)
			}
		}()
		t.yield = yield
		for more := true; more; more = yield(struct{}{}) {
			t.body()
			s.idle = append(s.idle, t)
		}
	})
	s.all = append(s.all, t)
	return t
}

func (s *scheduler) suspend() {
	if !s.running.yield(struct{}{}) {
		panic(stopped{})
	}
}

func (s *scheduler) sleep(delay int) {
	s.schedule(event{at: s.now + delay, task: s.running})
	s.suspend()
}

func (s *scheduler) pause() { s.sleep(s.latency()) }

// await returns at a moment when the condition holds.
func (s *scheduler) await(condition func() bool) {
	if !condition() {
		s.running.until = condition
		s.waiting = append(s.waiting, s.running)
		s.suspend()
	}
}

// step runs a task whose condition holds, or else the next event.
func (s *scheduler) step() {
	var e event
	if i := slices.IndexFunc(s.waiting, func(t *task) bool { return t.owner.dead || t.until() }); i >= 0 {
		e.task = s.waiting[i]
		s.waiting = slices.Delete(s.waiting, i, i+1)
	} else {
		e = s.events[len(s.events)-1]
		s.events = s.events[:len(s.events)-1]
		s.now = e.at
	}
	if e.call != nil {
		e.call()
	} else if !e.task.owner.dead {
		s.running = e.task
		e.task.next()
	}
}

func (s *scheduler) stopTasks() {
	for _, t := range s.all {
		t.stop()
	}
}
