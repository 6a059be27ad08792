// Package sequential detects hosts that write an image sequentially, so that the coordinator can prepare the range
// ahead of them.
package sequential

import (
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
	Divisor  int64 // the window is the stream's length divided by this
	Min, Max int64 // the window is a multiple of Min
}

// Detector follows the latest streams of one image. The zero value is ready. It is not safe for concurrent use.
type Detector struct {
	streams []stream // the most recently continued one first
}

type stream struct {
	length   int64 // the bytes written
	end      int64 // of the highest write
	prepared int64 // the end of the last range that Observe has returned
	skipped  int64 // the bytes that writes have jumped over, less those written since without a jump
}

// Observe records a write, and returns the range to prepare now, which is mostly empty and may exceed the image. It
// returns a range when at most half of the window is left, and no offset twice for a stream. The caller need not report
// the writes to a prepared range.
func (d *Detector) Observe(write layout.Range, w Window) layout.Range {
	s := d.take(write)
	// A reordered stream soon fills its gaps. Random writes do not, and would otherwise drag a window over the image.
	if gap := write.Off - max(s.end, s.prepared); gap > 0 {
		s.skipped += gap
	} else {
		s.skipped = max(0, s.skipped-write.Len)
	}
	if write.End() > s.end { // a rewrite does not lengthen the stream
		unreported := max(0, min(write.Off, s.prepared)-s.end)
		s.length += unreported + min(write.Len, write.End()-s.end)
		s.end = write.End()
	}
	var ahead layout.Range
	size := min(s.length/w.Divisor, w.Max) / w.Min * w.Min
	if size > 0 && s.skipped == 0 && s.prepared-s.end <= size/2 {
		ahead.Off = max(s.end, s.prepared)
		s.prepared = s.end + size
		ahead.Len = s.prepared - ahead.Off
	}
	d.streams = slices.Insert(d.streams, 0, s)
	return ahead
}

// take removes and returns the stream that write continues. If there is none, it makes room for a new stream, at the
// expense of the shortest one in the older half, so that random writes do not displace a long stream.
func (d *Detector) take(write layout.Range) stream {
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
			if d.streams[i].length < d.streams[shortest].length {
				shortest = i
			}
		}
		d.streams = slices.Delete(d.streams, shortest, shortest+1)
	}
	return stream{end: write.Off}
}
