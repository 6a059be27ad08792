package volume

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// CompareAndWrite writes data at off if the present content equals expect, atomically against every
// other command: the coordinator takes the range back from everyone for it.
func (im *Image) CompareAndWrite(lane int, expect, data []byte, off int64, fua bool, done func(miscompare int, err error)) {
	im.compareAndWrite(lane, expect, data, off, fua, waitLimit{}, done)
}

func (im *Image) compareAndWrite(
	lane int, expect, data []byte, off int64, fua bool, limit waitLimit, done func(miscompare int, err error),
) {
	err := im.checkChange(im.view.Load(), layout.Range{Off: off, Len: int64(len(data))})
	if err == nil && len(expect) != len(data) {
		err = fmt.Errorf("image %s: compare %d bytes, write %d: %w", im.path, len(expect), len(data), ErrRange)
	}
	if err != nil {
		done(-1, err)
		return
	}
	s, err := im.v.cas.begin(im.v.opts.Node)
	if err != nil {
		done(-1, fmt.Errorf("image %s: compare and write: %w", im.path, err))
		return
	}
	miscompare := -1
	im.sendChange(lane, limit, func(ctx context.Context, c protocol.Coordinator, call protocol.Call) error {
		ctx, done := outlastTerm(ctx)
		defer done()
		err := s.try(call, func(call protocol.Call) (err error) {
			miscompare, err = c.CompareAndWrite(ctx, call, expect, data, off, fua)
			return err
		})
		im.flushes.add()
		im.v.counters[len(im.v.freeLists)].add(redirectedWrite, int64(len(data)))
		return err
	}, func(err error) {
		im.v.cas.end(s)
		if err = s.result(err); err != nil {
			err = fmt.Errorf("image %s: compare and write: %w", im.path, err)
		}
		im.logChange(layout.Range{Off: off, Len: int64(len(data))}, err)
		done(miscompare, err)
	})
}

// casSlots assigns slots and serial numbers to COMPARE AND WRITEs.
type casSlots struct {
	mu     sync.Mutex // guards the fields below
	serial uint64
	slots  uint32   // slots ever used
	free   []uint32 // of these
}

// newCASSlots starts the serials at the time since boot, so that they keep rising when a volume is
// opened again.
func newCASSlots() (*casSlots, error) {
	var now unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); err != nil {
		return nil, fmt.Errorf("clock: %w", err)
	}
	return &casSlots{serial: uint64(time.Duration(now.Nano()))}, nil
}

// begin assigns a slot, which the caller frees with end. It returns ErrBusy if all are in use.
func (s *casSlots) begin(node protocol.NodeID) (*casCall, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	slot := s.slots
	switch n := len(s.free); {
	case n > 0:
		slot, s.free = s.free[n-1], s.free[:n-1]
	case slot == protocol.MaxSlots:
		return nil, ErrBusy
	default:
		s.slots++
	}
	s.serial++
	return &casCall{once: protocol.Once{Node: node, Slot: slot, Serial: s.serial}}, nil
}

func (s *casSlots) end(w *casCall) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.free = append(s.free, w.once.Slot)
}

// casCall is a COMPARE AND WRITE in progress.
type casCall struct {
	once      protocol.Once
	unknownIn uint64 // epoch in which a try may have taken effect; 0: none
}

// try makes the call. Once: a try with an unknown outcome is repeated only in the same term, whose
// coordinator has the result. In a later term it fails with ErrOutcome.
func (s *casCall) try(call protocol.Call, do func(protocol.Call) error) error {
	if s.unknownIn != 0 && s.unknownIn != call.Epoch {
		return fmt.Errorf("the coordinator of term %d has gone: %w", s.unknownIn, protocol.ErrOutcome)
	}
	call.Once, call.Retry = s.once, s.unknownIn != 0
	err := do(call)
	if err != nil && !errors.Is(err, protocol.ErrStale) && !errors.Is(err, protocol.ErrUnsent) {
		s.unknownIn = call.Epoch
	}
	return err
}

// notTried lists the errors that end a call without another try. They say nothing about earlier
// tries.
var notTried = []error{ErrLate, ErrWaited, ErrUseOtherPath, ErrClosed, ErrGone, ErrLockLost, protocol.ErrUnreachable}

// result returns the error for the initiator. That is ErrOutcome, which it does not retry, if an
// earlier try may have taken effect.
func (s *casCall) result(err error) error {
	if s.unknownIn != 0 && slices.ContainsFunc(notTried, func(e error) bool { return errors.Is(err, e) }) {
		return fmt.Errorf("%w: %s", protocol.ErrOutcome, err.Error())
	}
	return err
}

// answerLimit is how long a COMPARE AND WRITE waits for its answer after the term has ended. A
// coordinator that hands over answers all calls, and cancelling would leave the outcome unknown.
const answerLimit = time.Second

// parentContextKey is the key under which a try's context has its parent, which outlasts the term.
type parentContextKey struct{}

// outlastTerm returns a try's context that ends answerLimit after the term, and at once for all
// other reasons. The caller calls done.
func outlastTerm(ctx context.Context) (_ context.Context, done func()) {
	parent, ok := ctx.Value(parentContextKey{}).(context.Context)
	if !ok {
		return ctx, func() {}
	}
	longer, end := context.WithCancel(parent)
	stop := context.AfterFunc(ctx, func() {
		select {
		case <-time.After(answerLimit):
			end()
		case <-longer.Done():
		}
	})
	return longer, func() { stop(); end() }
}
