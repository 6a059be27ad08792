// Package sequential detects hosts that write an image sequentially, so that the coordinator can prepare the range
// ahead of them.
package sequential

import (
	"math/rand/v2"
	"slices"

	"lunar/datapath/layout"
)

const (
	maxStreams = 8
	// A write continues a stream if it begins within reorderedWrites times its length of the stream's end. That covers
	// the reordering by a queue, and by a host that alternates between nodes.
	reorderedWrites = 8
)

// Window sizes the range that is prepared ahead of a stream. It bounds what is prepared in vain when the stream ends.
type Window struct {
	Divisor  int64 // the full window is the stream's length divided by this
	Min, Max int64 // the full window is a multiple of Min
}

// Detector follows the latest streams of one image. The zero value is ready. It is not safe for concurrent use.
//
// It does not see the gaps inside a window, so it takes the offset after each window as a sample. A stream that skips
// that offset begins anew. The windows vary in size, since a regular stride could otherwise hit every sample.
// Extending a window before the stream has left it would let runs with gaps between them evade the samples.
type Detector struct {
	streams []writeStream // the most recently continued one first
	jitter  rand.PCG
}

type writeStream struct {
	start    int64          // the end of the last known gap that has stayed open
	end      int64          // of the highest write
	prepared int64          // the end of the last range that Observe has returned
	gaps     []layout.Range // that reordered writes may still fill, in ascending order
}

// Observe records a write, and returns the range to prepare now, which is mostly empty and may exceed the image. It
// returns a range only after a write beyond the previous one. The caller need not report the writes to a prepared
// range.
func (d *Detector) Observe(write layout.Range, w Window) layout.Range {
	s := d.take(write)
	s.record(write)
	var ahead layout.Range
	size := min(s.length()/w.Divisor, w.Max) / w.Min * w.Min
	if size > 0 && len(s.gaps) == 0 && s.end > s.prepared {
		if s.prepared > 0 { // the first window cannot be in step with an earlier one
			size -= rand.New(&d.jitter).Int64N(size/2/write.Len+1) * write.Len
		}
		ahead = layout.Range{Off: s.end, Len: size}
		s.prepared = ahead.End()
	}
	d.streams = slices.Insert(d.streams, 0, s)
	return ahead
}

// record adds a write that continues the stream.
func (s *writeStream) record(write layout.Range) {
	var open []layout.Range
	keep := func(off, end int64) {
		if off < end {
			open = append(open, layout.Range{Off: off, Len: end - off})
		}
	}
	for _, gap := range s.gaps {
		keep(gap.Off, min(gap.End(), write.Off))
		keep(max(gap.Off, write.End()), gap.End())
	}
	keep(max(s.end, s.prepared), write.Off)
	s.end = max(s.end, write.End())
	for len(open) > 0 && open[0].Off < s.end-reorderedWrites*write.Len { // too far behind to be filled
		s.start = open[0].End()
		open = open[1:]
	}
	s.gaps = open
}

func (s *writeStream) length() int64 { return s.end - s.start }

// take removes and returns the stream that write continues. If there is none, it makes room for a new stream, at the
// expense of the shortest one in the older half, so that random writes do not displace a long stream.
func (d *Detector) take(write layout.Range) writeStream {
	slack := reorderedWrites * write.Len
	for i, s := range d.streams {
		if write.Off >= s.end-slack && write.Off <= max(s.end, s.prepared)+slack {
			d.streams = slices.Delete(d.streams, i, i+1)
			return s
		}
	}
	if len(d.streams) == maxStreams {
		shortest := maxStreams - 1
		for i := shortest - 1; i >= maxStreams/2; i-- {
			if d.streams[i].length() < d.streams[shortest].length() {
				shortest = i
			}
		}
		d.streams = slices.Delete(d.streams, shortest, shortest+1)
	}
	return writeStream{start: write.Off, end: write.Off}
}
