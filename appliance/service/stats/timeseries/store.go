// Package timeseries keeps a node's history of I/O and capacity in files of bounded size.
//
// I/O is stored in three tiers, in steps of a minute, five minutes and an hour. Only series with I/O take space.
// Each measurement is appended to the first tier at once. The other tiers sum their current step in memory, and
// rebuild that sum from the first tier after a restart or a crash.
//
// The package has no clock and no goroutine.
package timeseries

import (
	"errors"
	"math"
	"path/filepath"
	"sync"
	"time"
)

const (
	minute = 60
	hour   = 60 * minute
	day    = 24 * hour
)

// MaxBytes bounds the files of a Store. The shares in Open leave a sixteenth for the file system's overhead.
const MaxBytes = 256 << 20

// Total is the series that has all I/O of a node.
const Total = ""

// Counts is the I/O of one series during some time. Nodes send it to each other.
type Counts [6]float64

// The indexes of Counts.
const (
	Reads = iota
	Writes
	ReadBytes
	WriteBytes
	Wait // nanoseconds that all reads and writes took
	Peak // the highest mean latency of a measurement, in nanoseconds; Store.Add sets it
)

// Add merges more into c.
func (c *Counts) Add(more Counts) {
	for i := range Peak {
		c[i] += more[i]
	}
	c[Peak] = max(c[Peak], more[Peak])
}

// Latency returns the mean in nanoseconds.
func (c *Counts) Latency() float64 { return c[Wait] / max(1, c[Reads]+c[Writes]) }

func countsOf(v values) (c Counts) {
	for i := range v {
		c[i] = float64(v[i])
	}
	return c
}

// Series has counts by the name of their series.
type Series map[string]Counts

// Add merges counts into a series.
func (s Series) Add(name string, more Counts) {
	c := s[name]
	c.Add(more)
	s[name] = c
}

// hitsPrefix precedes the name of a series in that of its companion, whose Reads are the hits of the read cache. A
// seventh count would change the format of the files and of the answers to other nodes, which release 0.8 reads too.
const hitsPrefix = "hits/"

// AddHits records reads of a series that the read cache has served.
func (s Series) AddHits(name string, hits float64) { s.Add(hitsPrefix+name, Counts{Reads: hits}) }

// resolutionTier stores I/O at one resolution.
type resolutionTier struct {
	log  segmentLog
	step int64

	start   int64 // of the step that is being summed
	seconds float32
	pending Series // nil if there is no such step
}

// add sums a measurement into its step, after writing any other step.
func (t *resolutionTier) add(at int64, seconds float32, series Series) (err error) {
	if start := at - at%t.step; start != t.start || t.pending == nil {
		err = t.flush()
		t.start = start
		t.seconds = 0
		t.pending = Series{Total: {}}
	}
	t.seconds += seconds
	for name, c := range series {
		if _, known := t.pending[name]; known || len(t.pending) < MaxSeries {
			c[Peak] = c.Latency()
			t.pending.Add(name, c)
		}
	}
	return err
}

func (t *resolutionTier) flush() error {
	if t.pending == nil {
		return nil
	}
	rows := make(map[string]values, len(t.pending))
	for name, c := range t.pending {
		var v values
		for i := range c {
			v[i] = float32(c[i])
		}
		rows[name] = v
	}
	t.pending = nil
	return t.log.append(t.start, t.seconds, rows)
}

// recover adds the measurements of the steps that t has not written. Those steps inherit a gap in the minutes.
func (t *resolutionTier) recover(minutes segmentContent) {
	written := map[int64]bool{}
	from := (minutes.end - 1) / hour * hour // a segment of minutes lies within one hour
	hasGap := t.log.scan(from, from+hour, func(c segmentContent) {
		for _, f := range c.frames {
			written[f.start] = true
		}
	})
	if lastStep := (minutes.end - 1) / t.step * t.step; minutes.hasGap && !hasGap && !written[lastStep] {
		_ = t.log.appendEncoded(lastStep, gapMarker) // Store.Add reports a disk that still fails
	}
	for _, f := range minutes.frames {
		if !written[f.start-f.start%t.step] {
			series := Series{}
			f.each(func(i int, v values) { series[minutes.names[i]] = countsOf(v) })
			_ = t.add(f.start, f.seconds, series) // Store.Add reports a disk that still fails
		}
	}
}

// Store is the history of one node. Its methods may be called concurrently.
type Store struct {
	mu       sync.Mutex // guards everything, and lets only one query hold a segment in memory
	tiers    [3]resolutionTier
	capacity segmentLog
}

// Open continues the history in dir, which need not exist. It skips whatever is damaged.
func Open(dir string) *Store {
	log := func(name string, period int64, files int, share int64) segmentLog {
		return segmentLog{
			dir: filepath.Join(dir, name), period: period, maxFiles: files, maxBytes: MaxBytes / 32 * share,
		}
	}
	s := &Store{capacity: log("capacity", day, 33, 1), tiers: [3]resolutionTier{
		{step: minute, log: log("1m", hour/2, 8, 4)},
		{step: 5 * minute, log: log("5m", 3*hour, 18, 11)},
		{step: hour, log: log("1h", day, 33, 14)},
	}}
	s.tiers[0].log.scan(0, math.MaxInt64, func(c segmentContent) {
		s.tiers[1].recover(c)
		s.tiers[2].recover(c)
	})
	return s
}

// StepFor returns the finest step that is kept for data of an age.
func StepFor(age time.Duration) time.Duration {
	switch {
	case age <= 3*time.Hour:
		return time.Minute
	case age <= 48*time.Hour:
		return 5 * time.Minute
	}
	return time.Hour
}

// Add records a measurement that was made around a time.
func (s *Store) Add(at time.Time, length time.Duration, series Series) (err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for i := range s.tiers {
		err = errors.Join(err, s.tiers[i].add(max(0, at.Unix()), float32(length.Seconds()), series))
	}
	return errors.Join(err, s.tiers[0].flush())
}
