package volume

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/protocol"
)

// MovableUnit is a Unit whose image can be exchanged while initiators use it. Its operations can be held for
// that, and its changes slowed. What waits here counts towards MaxWriteWait, and can be cancelled.
type MovableUnit struct {
	state  atomic.Pointer[movableState]
	lanes  []movableLane
	credit atomic.Int64 // for which changes may begin while they are slowed

	mu sync.Mutex // orders the changes of state
}

// movableState is immutable.
type movableState struct {
	image *Image
	mode  movableMode
	until time.Time // of modeSlowed
}

type movableMode uint8

const (
	modePassing movableMode = iota
	modeSlowed              // changes need credit
	modeHeld                // all waits
	modeLeft                // the image has moved, and this node has not followed; all fails
	modeClosed              // all fails
)

// movableLane is a MovableUnit's state on one lane. Only the lane's thread uses it.
type movableLane struct {
	aborted *atomic.Bool // of the next operation
	waiting []delayedOp
	checks  bool // a look at waiting is due
	_       [24]byte
}

// delayedOp is an operation that waits in a MovableUnit.
type delayedOp struct {
	cost  int64
	limit waitLimit
	run   func(Unit)
	fail  func(error)
}

// delayCheck is the interval at which waiting operations are checked for their time.
const delayCheck = 50 * time.Millisecond

// CopyCost weighs a range of n bytes by the time that its copy takes.
func CopyCost(n int64) int64 { return n + protocol.DefaultAllocationUnit }

// NewMovableUnit takes over one open of an image. The caller must Close the unit.
func NewMovableUnit(im *Image) *MovableUnit {
	m := &MovableUnit{lanes: make([]movableLane, len(im.lanes))}
	m.state.Store(&movableState{image: im})
	return m
}

// Image returns the present image.
func (m *MovableUnit) Image() *Image { return m.state.Load().image }

// Gone reports whether the unit can no longer serve, because its file is gone or it was left behind.
func (m *MovableUnit) Gone() bool {
	s := m.state.Load()
	return s.mode == modeLeft || s.image.Gone()
}

// Size implements scsi.Backend.
func (m *MovableUnit) Size() int64 { return m.Image().Size() }

// Space implements scsi.Backend.
func (m *MovableUnit) Space() (used, free int64) { return m.Image().Space() }

// Mapped implements scsi.Backend. During a hold it knows no hole: other nodes may be writing the new image.
func (m *MovableUnit) Mapped(off int64) (mapped bool, n int64) {
	if s := m.state.Load(); s.mode < modeHeld {
		return s.image.Mapped(off)
	}
	return true, protocol.Region
}

// For implements scsi.Canceller.
func (m *MovableUnit) For(lane int, gone *atomic.Bool) { m.lanes[lane].aborted = gone }

// Cancel implements scsi.Canceller.
func (m *MovableUnit) Cancel(lane int) {
	m.review(lane)
	Unit{m.Image()}.Cancel(lane)
}

// Read implements scsi.Backend.
func (m *MovableUnit) Read(lane int, p []byte, off int64, done func(error)) {
	if u, ok := m.enter(lane, 0); ok {
		u.Read(lane, p, off, done)
		return
	}
	m.delay(lane, 0, done, func(u Unit) { u.Read(lane, p, off, done) })
}

// ReadCached implements scsi.CachedReader.
func (m *MovableUnit) ReadCached(lane int, p []byte, off int64, retain bool, done func(error)) {
	if u, ok := m.enter(lane, 0); ok {
		u.ReadCached(lane, p, off, retain, done)
		return
	}
	m.delay(lane, 0, done, func(u Unit) { u.ReadCached(lane, p, off, retain, done) })
}

// Write implements scsi.Backend.
func (m *MovableUnit) Write(lane int, p []byte, off int64, fua bool, done func(error)) {
	cost := CopyCost(int64(len(p)))
	if u, ok := m.enter(lane, cost); ok {
		u.Write(lane, p, off, fua, done)
		return
	}
	m.delay(lane, cost, done, func(u Unit) { u.Write(lane, p, off, fua, done) })
}

// Flush implements scsi.Backend.
func (m *MovableUnit) Flush(lane int, done func(error)) {
	m.pass(lane, 0, done, func(u Unit) { u.Flush(lane, done) })
}

// Unmap implements scsi.Backend.
func (m *MovableUnit) Unmap(lane int, off, n int64, done func(error)) {
	m.pass(lane, CopyCost(0), done, func(u Unit) { u.Unmap(lane, off, n, done) })
}

// CompareAndWrite implements scsi.Backend. It is never slowed, since hosts renew their locks by it.
func (m *MovableUnit) CompareAndWrite(
	lane int, expect, data []byte, off int64, fua bool, done func(miscompare int, err error),
) {
	m.pass(lane, 0, func(err error) { done(-1, err) }, func(u Unit) {
		u.CompareAndWrite(lane, expect, data, off, fua, done)
	})
}

// QueryMapped implements scsi.MapQuerier.
func (m *MovableUnit) QueryMapped(lane int, off int64, done func(mapped bool, n int64)) {
	m.pass(lane, 0, func(error) { done(true, protocol.Region) }, func(u Unit) { u.QueryMapped(lane, off, done) })
}

// CopyFrom implements scsi.Copier. A source that is held counts as on another volume, so the caller reads it.
func (m *MovableUnit) CopyFrom(lane int, src any, srcOff, dstOff, n int64, done func(error)) {
	m.pass(lane, CopyCost(n), done, func(u Unit) {
		if from, ok := src.(*MovableUnit); ok {
			if s := from.state.Load(); s.mode < modeHeld {
				src = s.image
			}
		}
		u.CopyFrom(lane, src, srcOff, dstOff, n, done)
	})
}

// pass runs an operation now, or when it may. Reads and writes do without, since it costs an allocation.
func (m *MovableUnit) pass(lane int, cost int64, fail func(error), run func(Unit)) {
	if u, ok := m.enter(lane, cost); ok {
		run(u)
		return
	}
	m.delay(lane, cost, fail, run)
}

// enter returns the Unit for the lane's next operation, if that may begin. It does not overtake slowed changes.
func (m *MovableUnit) enter(lane int, cost int64) (Unit, bool) {
	s, l := m.state.Load(), &m.lanes[lane]
	if s.mode != modePassing && (cost > 0 && len(l.waiting) > 0 || !m.admits(s, cost)) {
		return Unit{}, false
	}
	u := Unit{s.image}
	u.For(lane, l.aborted)
	l.aborted = nil
	return u, true
}

// admits reports whether an operation may begin, and takes its cost if so.
func (m *MovableUnit) admits(s *movableState, cost int64) bool {
	switch {
	case s.mode != modeSlowed:
		return s.mode == modePassing
	case cost == 0 || time.Now().After(s.until):
		return true
	case m.credit.Load() <= 0:
		return false
	}
	m.credit.Add(-cost)
	return true
}

func (m *MovableUnit) delay(lane int, cost int64, fail func(error), run func(Unit)) {
	s, l := m.state.Load(), &m.lanes[lane]
	op := delayedOp{cost, waitLimit{maxWait: MaxWriteWait, aborted: l.aborted}.started(), run, fail}
	l.aborted = nil
	s.image.v.freeLists[lane].timer.Take() // or the lane's next I/O would get this command's mark
	switch err := s.refusal(op.limit); {
	case err != nil:
		fail(err)
	case len(l.waiting) >= MaxParked:
		fail(fmt.Errorf("image %s: %w", s.image.path, ErrBusy))
	default:
		l.waiting = append(l.waiting, op)
		m.checkLater(lane)
	}
}

// refusal returns why an operation must not wait any longer, or nil.
func (s *movableState) refusal(limit waitLimit) error {
	switch {
	case s.mode == modeLeft:
		return fmt.Errorf("image %s has moved: %w", s.image.path, ErrUseOtherPath)
	case s.mode == modeClosed:
		return fmt.Errorf("image %s: %w", s.image.path, ErrClosed)
	case limit.expired():
		return s.image.lateError()
	case s.mode == modeHeld:
		return s.image.refusal(limit)
	}
	return nil
}

func (m *MovableUnit) checkLater(lane int) {
	l := &m.lanes[lane]
	if l.checks || len(l.waiting) == 0 {
		return
	}
	l.checks = true
	time.AfterFunc(delayCheck, func() {
		_ = m.Image().v.post(context.Background(), lane, func() { l.checks = false; m.review(lane) })
	})
}

// review begins or fails those of the lane's waiting operations whose wait is over. Their callers may enter again.
func (m *MovableUnit) review(lane int) {
	l := &m.lanes[lane]
	all := l.waiting
	l.waiting = nil
	for _, op := range all {
		s := m.state.Load()
		switch err := s.refusal(op.limit); {
		case err != nil:
			op.fail(err)
		case m.admits(s, op.cost):
			u := Unit{s.image}
			u.continueWait(lane, op.limit)
			op.run(u)
			u.nextLimit(lane, 0) // an operation that was refused at once may have left it
		default:
			l.waiting = append(l.waiting, op)
		}
	}
	m.checkLater(lane)
}

// change sets the next state, unless the unit has ended or next returns nil, and lets the lanes act on it.
func (m *MovableUnit) change(next func(now *movableState) *movableState) (changed bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := m.state.Load()
	if now.mode >= modeLeft {
		return false
	}
	s := next(now)
	if s == nil {
		return false
	}
	m.state.Store(s)
	for i, lane := range s.image.v.opts.Lanes {
		_ = lane.Post(func() { m.review(i) }) // or checkLater does
	}
	return true
}

// Slow lets changes begin for only so much CopyCost. That ends after the time given, with the next call, and
// with a hold.
func (m *MovableUnit) Slow(credit int64, within time.Duration) {
	m.change(func(now *movableState) *movableState {
		if now.mode == modeHeld || now.mode == modePassing && within == 0 {
			return nil
		}
		if within == 0 {
			m.credit.Store(0)
			return &movableState{image: now.image}
		}
		m.credit.Store(min(0, m.credit.Load()) + credit) // a large change is paid for afterwards
		return &movableState{image: now.image, mode: modeSlowed, until: time.Now().Add(within)}
	})
}

// Hold makes all further operations wait for Resume, Switch or Leave. Image.AwaitIdle waits for the earlier ones.
func (m *MovableUnit) Hold() {
	m.change(func(now *movableState) *movableState { return &movableState{image: now.image, mode: modeHeld} })
}

// Resume ends a hold on the same image.
func (m *MovableUnit) Resume() {
	m.change(func(now *movableState) *movableState { return &movableState{image: now.image} })
}

// Switch ends a hold on another image, which has the same size and lanes, and takes over one open of that.
// It returns the open that the caller has to close: the old one, or to if the unit has ended.
func (m *MovableUnit) Switch(to *Image) (unused *Image) {
	unused = to
	m.change(func(now *movableState) *movableState {
		unused = now.image
		return &movableState{image: to}
	})
	return unused
}

// Leave ends a hold by sending the initiators to other nodes for good.
func (m *MovableUnit) Leave() {
	m.change(func(now *movableState) *movableState { return &movableState{image: now.image, mode: modeLeft} })
}

// Stop fails all further operations.
func (m *MovableUnit) Stop() {
	m.change(func(now *movableState) *movableState { return &movableState{image: now.image, mode: modeClosed} })
}

// Close calls Stop, and closes the image.
func (m *MovableUnit) Close(ctx context.Context) error {
	m.Stop() //nolint:contextcheck // the timer of waiting operations outlives the call
	return m.Image().Close(ctx)
}
