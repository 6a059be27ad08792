package trace

import (
	"math/bits"
	"time"
)

// Buckets is the size of a Histogram. Bucket 0 counts durations below 1,024 ns, bucket i those from
// 2^(i+9) to 2^(i+10) ns, and the last also all longer ones.
const Buckets = 28

// Histogram counts durations by powers of two.
type Histogram struct {
	Sum     int64 // ns
	Buckets [Buckets]uint64
}

func (h *Histogram) add(ns int64) {
	h.Sum += ns
	h.Buckets[min(max(bits.Len64(uint64(ns))-10, 0), Buckets-1)]++
}

// Add merges o into h.
func (h *Histogram) Add(o *Histogram) {
	h.Sum += o.Sum
	for i, n := range o.Buckets {
		h.Buckets[i] += n
	}
}

// Count returns the number of durations.
func (h *Histogram) Count() (n uint64) {
	for _, c := range h.Buckets {
		n += c
	}
	return n
}

// OpCounts holds the totals for one kind of command.
type OpCounts struct {
	Bytes uint64
	Times Histogram // from arrival to answer
}

// Counts holds the totals of one initiator on one LUN.
type Counts struct {
	Ops    [NumOps]OpCounts
	Stages [NumStages]Histogram
}

// Add merges o into c.
func (c *Counts) Add(o *Counts) {
	for i := range c.Ops {
		c.Ops[i].Bytes += o.Ops[i].Bytes
		c.Ops[i].Times.Add(&o.Ops[i].Times)
	}
	for i := range c.Stages {
		c.Stages[i].Add(&o.Stages[i])
	}
}

// Key names an initiator and a LUN. The empty one is for those beyond MaxSeries.
type Key struct {
	Initiator, Target string
	LUN               uint16
}

// series holds the counts of one Key since the last collection.
type series struct {
	key    Key
	refs   int // connections that use it
	dirty  bool
	counts Counts
}

// overflow is the number of the series that all keys beyond MaxSeries share.
const overflow = 1

// Open returns the number of the series for an initiator and a LUN, given in the eight-byte format
// of SAM-5 §4.7. A connection opens a series once and must Close it.
func (l *LaneTimer) Open(initiator, target string, lun uint64) uint32 {
	key := Key{Initiator: initiator, Target: target, LUN: lunNumber(lun)}
	n, known := l.byKey[key]
	if !known {
		n = l.allocSeries()
		if n == overflow {
			return n
		}
		l.byKey[key], l.all[n] = n, &series{key: key}
	}
	l.all[n].refs++
	return n
}

// Close ends a connection's use of a series.
func (l *LaneTimer) Close(n uint32) {
	if n > overflow {
		l.all[n].refs--
	}
}

// allocSeries returns a free series number, or overflow.
func (l *LaneTimer) allocSeries() uint32 {
	if len(l.freeSeries) == 0 && len(l.all)%sweepStep == 0 {
		l.sweep()
	}
	if len(l.freeSeries) == 0 && len(l.all) < MaxSeries {
		l.all = append(l.all, nil)
		return uint32(len(l.all) - 1)
	}
	if len(l.freeSeries) == 0 {
		return overflow
	}
	n := l.freeSeries[len(l.freeSeries)-1]
	l.freeSeries = l.freeSeries[:len(l.freeSeries)-1]
	return n
}

// sweepStep is the number of series by which a lane grows between two searches for unused series. It divides MaxSeries.
const sweepStep = 256

// sweepPeriod is the least time between two searches for unused series.
const sweepPeriod = int64(time.Second)

// sweep frees the series of connections that are gone.
func (l *LaneTimer) sweep() {
	now := l.readClock()
	if now-l.swept < sweepPeriod && l.swept != 0 {
		return
	}
	l.swept = now
	for i := overflow + 1; i < len(l.all); i++ {
		if s := l.all[i]; s != nil && s.refs == 0 && !s.dirty {
			delete(l.byKey, s.key)
			l.all[i] = nil
			l.freeSeries = append(l.freeSeries, uint32(i))
		}
	}
}

// lunNumber decodes a LUN with peripheral device or flat space addressing (SAM-5 §4.7).
func lunNumber(lun uint64) uint16 {
	n := uint16(lun >> 48)
	if n>>14 == 0 {
		return n & 0xff
	}
	return n & 0x3fff
}
