package trace

import (
	"math/bits"
	"sync/atomic"
	"time"
)

// Bounds.
const (
	// MaxMarks bounds the commands that a lane times at once. Further ones are not timed.
	MaxMarks = 1 << 16
	// MaxSeries bounds the pairs of initiator and LUN that a lane counts separately. Further ones
	// share the empty Key.
	MaxSeries = 1 << 15
	// MaxSlow is the number of slowest commands that a lane keeps between two collections.
	MaxSlow = 64
)

// LaneTimer times the commands of one lane.
type LaneTimer struct {
	on     *atomic.Bool
	origin time.Time

	commands []timedCommand // by mark; 0 is none
	free     uint32
	current  uint32   // like starting, but only until its first I/O
	starting uint32   // the command between Start and Left
	issued   []uint32 // commands with I/O that awaits Entered
	reaped   int64    // when the present completions were reaped
	sent     int64    // the time of Sent; 0 after Resumed

	all        []*series // by number; 0 is none, 1 has those beyond MaxSeries
	byKey      map[Key]uint32
	freeSeries []uint32 // numbers that are free again
	dirty      []*series
	swept      int64
	slow       slowList
	missed     uint64 // commands beyond MaxMarks
}

func newLaneTimer(t *Tracer) *LaneTimer {
	l := &LaneTimer{on: &t.on, origin: t.origin, commands: make([]timedCommand, 1, 256), byKey: map[Key]uint32{}}
	l.all = []*series{nil, {}}
	return l
}

func (l *LaneTimer) readClock() int64 { return int64(time.Since(l.origin)) + 1 }

// Now returns the current time, or 0 while tracing is off.
func (l *LaneTimer) Now() int64 {
	if !l.on.Load() {
		return 0
	}
	return l.readClock()
}

// Begin returns a mark for a command of series number whose header arrived at received, or 0 if it
// is not timed. If the command waits for data from its initiator, its Decode stage ends now, and
// otherwise at Start.
func (l *LaneTimer) Begin(number uint32, received int64, cdb *[16]byte, bytes int, waits bool) uint32 {
	if received == 0 || number == 0 || !l.on.Load() {
		return 0
	}
	mark := l.free
	switch {
	case mark != 0:
		l.free = l.commands[mark].next
	case len(l.commands) >= MaxMarks:
		l.missed++
		return 0
	default:
		mark = uint32(len(l.commands))
		l.commands = append(l.commands, timedCommand{})
	}
	c := &l.commands[mark]
	*c = timedCommand{series: l.all[number], received: received, cdb: *cdb, opcode: cdb[0], bytes: int32(bytes)}
	if waits {
		c.decoded = l.readClock()
	}
	return mark
}

// Throttled records that a command has waited for its turn until now.
func (l *LaneTimer) Throttled(mark uint32, waited time.Duration) {
	if mark == 0 {
		return
	}
	c := &l.commands[mark]
	c.admitted = l.readClock()
	c.decoded = max(c.received, c.admitted-int64(waited))
}

// Start records that the device server begins a command. I/O that begins before Left belongs to it.
// A long transfer starts once for each piece. A read keeps the first time, because its pieces begin together.
func (l *LaneTimer) Start(mark uint32) {
	if mark == 0 {
		return
	}
	c := &l.commands[mark]
	c.inPieces = c.started != 0
	if !c.inPieces || ops[c.opcode].kind != Read {
		c.started = l.readClock()
	}
	l.current, l.starting = mark, mark
}

// Left records that the device server has returned.
func (l *LaneTimer) Left() { l.current, l.starting = 0, 0 }

// Take returns the mark of the command whose first I/O is beginning, or 0.
func (l *LaneTimer) Take() uint32 {
	mark := l.current
	l.current = 0
	return mark
}

// Redirected records that a command, or a part of it, goes to the coordinator.
func (l *LaneTimer) Redirected(mark uint32) {
	if mark != 0 && l.commands[mark].redirected == 0 {
		l.commands[mark].redirected = l.readClock()
	}
}

// Queued records that a command's I/O is submitted to the ring. Between Start and Left nothing can
// have waited, so it reuses the start time and saves reading the clock.
func (l *LaneTimer) Queued(mark uint32) {
	if mark == 0 {
		return
	}
	c := &l.commands[mark]
	switch {
	case c.queued != 0:
	case l.starting == mark:
		c.queued = c.started
	default:
		c.queued = l.readClock()
	}
}

// Issued records that a command's I/O goes to the kernel with the next Entered.
func (l *LaneTimer) Issued(mark uint32) {
	if mark != 0 && l.commands[mark].entered == 0 {
		l.issued = append(l.issued, mark)
	}
}

// Entered records that the issued I/O is handed to the kernel.
func (l *LaneTimer) Entered() {
	if len(l.issued) == 0 {
		return
	}
	now := l.readClock()
	for _, mark := range l.issued {
		if c := &l.commands[mark]; c.entered == 0 {
			c.entered = now
		}
	}
	l.issued = l.issued[:0]
}

// Reaped records that a batch of completions was taken from the kernel.
func (l *LaneTimer) Reaped() { l.reaped = l.Now() }

// Completed records that this batch completed an I/O of the command.
func (l *LaneTimer) Completed(mark uint32) {
	if mark != 0 {
		l.commands[mark].completed = l.reaped
	}
}

// Executed records that the device server has finished a command. A plain direct read or write
// counts as finished when its I/O completed.
func (l *LaneTimer) Executed(mark uint32, status uint8) {
	if mark == 0 {
		return
	}
	if l.starting == mark {
		l.current, l.starting = 0, 0
	}
	c := &l.commands[mark]
	c.status = status
	if !ops[c.opcode].simple || c.inPieces || c.completed == 0 || c.redirected != 0 {
		c.executed = l.readClock()
	}
}

// Sent records the response time for the commands that End between now and Resumed.
func (l *LaneTimer) Sent() { l.sent = l.Now() }

// Resumed ends the effect of Sent. Commands that End outside the pair are not counted.
func (l *LaneTimer) Resumed() { l.sent = 0 }

// End counts the command if it was answered, and frees its mark.
func (l *LaneTimer) End(mark uint32) {
	if mark == 0 {
		return
	}
	c := &l.commands[mark]
	if l.sent != 0 && c.started != 0 {
		l.count(c, l.sent)
	}
	c.series = nil
	c.next, l.free = l.free, mark
}

// count adds a command that was answered at now to its series.
func (l *LaneTimer) count(c *timedCommand, now int64) {
	s := c.series
	if !s.dirty {
		s.dirty = true
		l.dirty = append(l.dirty, s)
	}
	var p stageTimes
	c.split(&p, now)
	for left := p.has; left != 0; left &= left - 1 {
		i := bits.TrailingZeros16(left)
		s.counts.Stages[i].add(p.took[i])
	}
	took := p.at - c.received
	op := &s.counts.Ops[ops[c.opcode].kind]
	op.Bytes += uint64(c.bytes)
	op.Times.add(took)
	if took > l.slow.threshold {
		l.slow.keep(c, &p, took)
	}
}
