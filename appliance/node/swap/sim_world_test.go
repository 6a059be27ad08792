package swap

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"sync"
	"time"

	"lunar/internal/clock"
)

const (
	simBlocks  = 6
	sourceFile = 1
	// Faults end after faultTime, so that the move can be expected to end too.
	faultTime = 1500 * time.Millisecond
)

var errInjected = errors.New("injected")

type blockValues [simBlocks]uint64

// simFile is the image or a copy of it.
type simFile struct{ blocks, durable blockValues }

// simWorld has the parts around the real Leader and Participants: database, coordinator, files and network.
// Its goroutines sleep on a fake clock, and never with mu locked.
type simWorld struct {
	ctx     context.Context
	seed    uint64
	began   time.Time
	faulty  int // one in so many chances becomes a fault; 0: none
	running sync.WaitGroup
	nodes   []*simNode

	mu          sync.Mutex // guards what follows, and the fields of nodes, units and terms
	draws       map[string]uint64
	failure     error
	files       map[uint64]*simFile
	truth       blockValues // what the commands have made, in the order of their execution
	stamp       uint64
	term        *simTerm
	revision    int64  // of the move's record
	attempt     uint64 // likewise
	place       uint64 // the file that the database names
	reservation int    // the host that may write; -1: all
	longestHold time.Duration
	cutUntil    map[string]time.Time // by the node's name
	tally       map[string]int
}

// draw returns a number below n. It depends on the seed, the label and how often that was drawn, but not on the
// order in which goroutines run.
func (w *simWorld) draw(label string, n int64) int64 {
	h := fnv.New64a()
	h.Write([]byte(label))
	w.mu.Lock()
	defer w.mu.Unlock()
	w.draws[label]++
	return int64(rand.NewPCG(w.seed*0x9e3779b97f4a7c15+h.Sum64(), w.draws[label]).Uint64() % uint64(n))
}

func (w *simWorld) fault(label string) bool {
	return w.faulty != 0 && time.Since(w.began) < faultTime && w.draw(label, int64(w.faulty)) == 0
}

// delay sleeps for up to usual, or by a fault for longer than a hold may take.
func (w *simWorld) delay(label string, usual time.Duration) {
	if w.fault(label + " slow") {
		usual = 3 * holdLimit
	}
	_ = clock.Sleep(w.ctx, time.Duration(1+w.draw(label, int64(usual))))
}

func (w *simWorld) locked(fn func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	fn()
}

// require notes the first broken rule. The caller holds mu.
func (w *simWorld) require(ok bool, format string, a ...any) {
	if !ok && w.failure == nil {
		w.failure = fmt.Errorf("after %v: %s", time.Since(w.began), fmt.Sprintf(format, a...))
	}
}

// remotely runs work at the other end of a network. It may run although the caller gets an error or gives up.
func remotely[T any](ctx context.Context, w *simWorld, label string, work func() (T, error)) (none T, _ error) {
	var value T
	result := make(chan error, 1)
	w.running.Go(func() {
		lost, unanswered := w.fault(label+" lost"), w.fault(label+" unanswered")
		if lost || unanswered && w.draw(label+" early", 2) == 0 {
			w.delay(label+" refusal", time.Millisecond)
			if result <- errInjected; lost {
				return
			}
		}
		w.delay(label+" there", 2*time.Millisecond)
		v, err := work()
		if w.delay(label+" back", 2*time.Millisecond); unanswered {
			err = errInjected
		} else {
			value = v
		}
		select {
		case result <- err:
		default:
		}
	})
	select {
	case err := <-result:
		if err != nil {
			return none, err
		}
		return value, nil
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

// isCutOff reports whether a node reaches neither the database nor a Leader.
func (w *simWorld) isCutOff(node string) (cut bool) {
	w.locked(func() { cut = time.Now().Before(w.cutUntil[node]) })
	return cut
}

// simArbiter is the database as one node reaches it.
type simArbiter struct {
	w    *simWorld
	node string
}

func (a simArbiter) Settle(ctx context.Context, _ Move, ballot int64) (uint64, error) {
	if a.w.isCutOff(a.node) {
		return 0, errInjected
	}
	return remotely(ctx, a.w, a.node+" settle", func() (arrival uint64, _ error) {
		a.w.locked(func() {
			if a.w.tally["settled"]++; a.w.place != sourceFile {
				arrival = a.w.place
			} else if a.w.revision == ballot {
				a.w.revision++
			}
		})
		return arrival, nil
	})
}

// simTerm is a term of the source's coordinator. The Leader of one that has ended may go on.
type simTerm struct {
	w        *simWorld
	epoch    int
	node     *simNode
	stop     context.CancelFunc
	dead     bool // nothing of its Leader reaches the others any more
	departed bool
	watch    *simDeparture // may be nil
}

// simDeparture implements Source.
type simDeparture struct {
	term              *simTerm
	disturbed, sealed bool
}

func (d *simDeparture) Check() (err error) {
	d.term.w.locked(func() {
		if d.disturbed {
			err = errors.New("disturbed")
		}
	})
	return err
}

func (d *simDeparture) Seal(context.Context) (err error) {
	d.term.w.disturb("seal")
	d.term.w.locked(func() {
		if d.sealed = !d.disturbed; d.disturbed {
			err = errors.New("disturbed")
		}
	})
	return err
}

func (d *simDeparture) Unseal() { d.term.w.locked(func() { d.sealed = false }) }
func (d *simDeparture) Depart() { d.term.w.locked(func() { d.term.departed, d.sealed = true, false }) }

// elect begins a term, which learns from the database whether the image has departed.
func (w *simWorld) elect(n *simNode) {
	ctx, stop := context.WithCancel(w.ctx)
	t := &simTerm{w: w, node: n, stop: stop}
	w.locked(func() {
		if t.departed = w.place != sourceFile; w.term != nil {
			t.epoch = w.term.epoch + 1
		}
		w.term = t
	})
	w.running.Go(func() {
		defer stop()
		for tries := 0; !t.move(ctx) && clock.Sleep(ctx, time.Duration(tries)*20*time.Millisecond) == nil; tries++ {
			if w.current() != t {
				return
			}
		}
	})
}

func (w *simWorld) current() (t *simTerm) {
	w.locked(func() { t = w.term })
	return t
}

// disturb may start a fault of a node, at a moment that matters.
func (w *simWorld) disturb(label string) {
	if !w.fault(label) {
		return
	}
	n, kind := w.nodes[w.draw(label+" node", int64(len(w.nodes)))], w.draw(label+" kind", 7)
	w.running.Go(func() {
		w.delay(label+" fault", 4*time.Millisecond)
		switch t := w.current(); kind {
		case 0: // the coordinator dies
			w.locked(func() { t.dead = true })
			t.stop()
			w.running.Go(t.node.kill)
			w.delay(label+" election", 50*time.Millisecond)
			w.elect(n)
		case 1: // it is deposed, and does not know
			w.elect(n)
		case 2:
			n.kill()
		case 3:
			n.expel()
		case 4:
			n.leaveVolume()
		case 5: // it is cut off, and so expelled
			until := time.Now().Add(time.Duration(w.draw(label+" cut", int64(time.Second))))
			w.locked(func() { w.cutUntil[n.name] = until })
			n.expel()
		default:
			n.mapImage()
		}
	})
}
