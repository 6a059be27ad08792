package iscsi

import "time"

// Clock measures the latency of one lane's commands. It is called on the lane and must not block or
// allocate. A mark identifies a timed command; mark 0 stands for an untimed one.
type Clock interface {
	// Now returns the timestamp for bytes that have just arrived, or 0 while timing is off.
	Now() int64
	// Open returns the series that counts an initiator's commands to one LUN of a target, until
	// Close. lun is encoded as in the PDU.
	Open(initiator, target string, lun uint64) (series uint32)
	Close(series uint32)
	// Begin starts to time a decoded command whose header arrived at received. waits is true if the
	// command needs data from the initiator.
	Begin(series uint32, received int64, cdb *[16]byte, bytes int, waits bool) (mark uint32)
	// Start is called when all of the command's data has arrived, just before Execute; Left is
	// called when Execute has returned. A long transfer calls both once per piece.
	Start(mark uint32)
	Left()
	// Executed is called when the device server has completed the command.
	Executed(mark uint32, status uint8)
	// Sent is called when a send has succeeded. The commands that End before the next Resumed had
	// their responses in that send.
	Sent()
	Resumed()
	// End is called when the command is over, with or without a response.
	End(mark uint32)
}

// ThrottleClock is a Clock that also times the wait for a scsi.Throttle.
type ThrottleClock interface {
	Clock
	// Throttled is called before Start, when a command has waited for its turn.
	Throttled(mark uint32, waited time.Duration)
}

// noClock times nothing.
type noClock struct{}

func (noClock) Now() int64                                       { return 0 }
func (noClock) Open(string, string, uint64) uint32               { return 0 }
func (noClock) Close(uint32)                                     {}
func (noClock) Begin(uint32, int64, *[16]byte, int, bool) uint32 { return 0 }
func (noClock) Start(uint32)                                     {}
func (noClock) Left()                                            {}
func (noClock) Executed(uint32, uint8)                           {}
func (noClock) Sent()                                            {}
func (noClock) Resumed()                                         {}
func (noClock) End(uint32)                                       {}

// connTiming is the state that a connection keeps for its Clock.
type connTiming struct {
	arrived    int64 // when bytes last arrived
	lastLUN    uint64
	lastSeries uint32            // the series of lastLUN
	series     map[uint64]uint32 // by LUN
}

// beginTiming begins to time a command.
func (c *conn) beginTiming(t *task) {
	if c.timing.arrived != 0 {
		t.mark = c.reactor.clock.Begin(c.seriesOf(t.cmd.LUN), c.timing.arrived, &t.cmd.CDB, t.bufLen, t.out.want > 0)
	}
}

func (c *conn) seriesOf(lun uint64) uint32 {
	w := &c.timing
	if w.lastSeries != 0 && w.lastLUN == lun {
		return w.lastSeries
	}
	n, known := w.series[lun]
	if !known {
		if w.series == nil {
			w.series = map[uint64]uint32{}
		}
		n = c.reactor.clock.Open(c.session.key.initiator, c.session.key.target, lun)
		w.series[lun] = n
	}
	w.lastLUN, w.lastSeries = lun, n
	return n
}

// endTiming closes the series that seriesOf has opened.
func (c *conn) endTiming() {
	for _, n := range c.timing.series {
		c.reactor.clock.Close(n)
	}
	c.timing = connTiming{}
}
