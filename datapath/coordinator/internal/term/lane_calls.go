package term

import "sync"

// LaneCalls counts the calls of one lane. They are calls of the term like those of Term.Enter, but write to no memory
// that other lanes use.
//
// Term.Wait cannot miss such a call, because it sets closed before it waits. An earlier Enter is counted by then, and a
// later Enter is refused.
type LaneCalls struct {
	term *Term

	mu     sync.Mutex // guards closed
	closed bool
	calls  sync.WaitGroup // begun before closed
	_      [88]byte
}

// NewLaneCalls returns the counter for a further lane.
func (t *Term) NewLaneCalls() *LaneCalls {
	l := &LaneCalls{term: t}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.lanes = append(t.lanes, l)
	return l
}

// Enter registers a call and returns true, unless the epoch is another one, or the term has ended or has been closed.
func (l *LaneCalls) Enter(epoch uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed || l.term.CheckEpoch(epoch) != nil || l.term.Ctx.Err() != nil {
		return false
	}
	l.calls.Add(1)
	return true
}

// Extend registers a further call on behalf of a call of l that is running.
func (l *LaneCalls) Extend() { l.calls.Add(1) }

// Leave ends a call. Any goroutine may call it.
func (l *LaneCalls) Leave() { l.calls.Done() }

func (l *LaneCalls) wait() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.calls.Wait()
}
