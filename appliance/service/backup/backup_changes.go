package backup

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"lunar/datapath/coordinator"
	"lunar/datapath/layout"
	"lunar/datapath/wire/nbd"
)

// Limits of the scan for changed blocks.
const (
	changeChunk  = 64 << 10 // granularity of the result
	scanReadSize = 1 << 20  // size of one read
	maxScanBytes = 64 << 20 // bytes read per query; the answer ends where the scan does
	maxChanges   = 1 << 20  // ranges per image; beyond it, unscanned ones count as changed
)

// changedRanges lists where an image differs from the base snapshot. A range marked New had no data
// in the base and may only have been preallocated. Its parts that read as zeroes are unchanged, and
// are dropped when a client queries them.
type changedRanges struct {
	read func(ctx context.Context, p []byte, off int64) error

	mu  sync.Mutex // guards all; held during reads of the image
	all []coordinator.Change
}

// clip drops everything beyond size.
func (c *changedRanges) clip(size int64) {
	for i := range c.all {
		c.all[i].Range = c.all[i].Intersect(layout.Range{Len: size})
	}
	c.all = slices.DeleteFunc(c.all, func(x coordinator.Change) bool { return x.Len <= 0 })
}

// bytes returns an upper bound of the number of changed bytes.
func (c *changedRanges) bytes() (sum int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, x := range c.all {
		sum += x.Len
	}
	return sum
}

// marks calls each for the changed and unchanged parts of a range. It may stop early, after reading
// maxScanBytes.
func (c *changedRanges) marks(ctx context.Context, off, n int64, each func(nbd.Mark) bool) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	end, err := c.resolve(ctx, off, off+n)
	if err != nil {
		return err
	}
	marks(c.all, off, end, each)
	return nil
}

// resolve scans the New ranges between off and end, and returns the offset that it reached.
func (c *changedRanges) resolve(ctx context.Context, off, end int64) (int64, error) {
	for left := int64(maxScanBytes); ; {
		i := slices.IndexFunc(c.all[c.indexAfter(off):], func(x coordinator.Change) bool { return x.New })
		if i < 0 || len(c.all) >= maxChanges {
			return end, nil
		}
		i += c.indexAfter(off)
		at := max(c.all[i].Off, off/changeChunk*changeChunk)
		if at >= end {
			return end, nil
		}
		if left <= 0 {
			return at, nil
		}
		r := layout.Range{Off: at, Len: min(scanReadSize-at%scanReadSize, c.all[i].End()-at)}
		found, err := c.scan(ctx, r)
		if err != nil {
			return 0, err
		}
		c.replace(i, r, found)
		left -= r.Len
	}
}

// indexAfter returns the index of the first range that ends after off.
func (c *changedRanges) indexAfter(off int64) int {
	i, _ := slices.BinarySearchFunc(c.all, off, func(x coordinator.Change, at int64) int {
		if x.End() <= at {
			return -1
		}
		return 1
	})
	return i
}

// scan reads r and returns the parts that are not all zeroes.
func (c *changedRanges) scan(ctx context.Context, r layout.Range) (found []coordinator.Change, err error) {
	p := make([]byte, r.Len)
	if err := c.read(ctx, p, r.Off); err != nil {
		return nil, err
	}
	for off := r.Off; off < r.End(); {
		n := min(changeChunk-off%changeChunk, r.End()-off)
		if data := p[off-r.Off:][:n]; !isZero(data) {
			found = appendRange(found, layout.Range{Off: off, Len: n})
		}
		off += n
	}
	return found, nil
}

func appendRange(all []coordinator.Change, r layout.Range) []coordinator.Change {
	if n := len(all); n > 0 && all[n-1].End() == r.Off {
		all[n-1].Len += r.Len
		return all
	}
	return append(all, coordinator.Change{Range: r})
}

var zeroChunk [changeChunk]byte

func isZero(p []byte) bool { return bytes.Equal(p, zeroChunk[:len(p)]) }

// replace substitutes found for r, which lies within range i.
func (c *changedRanges) replace(i int, r layout.Range, found []coordinator.Change) {
	x := c.all[i]
	var in []coordinator.Change
	if x.Off < r.Off {
		in = append(in, coordinator.Change{Range: layout.Range{Off: x.Off, Len: r.Off - x.Off}, New: true})
	}
	in = append(in, found...)
	if r.End() < x.End() {
		in = append(in, coordinator.Change{Range: layout.Range{Off: r.End(), Len: x.End() - r.End()}, New: true})
	}
	c.all = slices.Replace(c.all, i, i+1, in...)
}

// marks calls each for consecutive parts of [off, end), marking those within ranges. The ranges
// must be sorted and disjoint.
func marks(ranges []coordinator.Change, off, end int64, each func(nbd.Mark) bool) {
	c := changedRanges{all: ranges}
	for i := c.indexAfter(off); off < end; i++ {
		next := layout.Range{Off: end}
		if i < len(ranges) {
			next = ranges[i].Range
		}
		if gap := min(next.Off, end) - off; gap > 0 {
			if !each(nbd.Mark{Len: gap}) {
				return
			}
			off += gap
		}
		if n := min(next.End(), end) - off; n > 0 {
			if !each(nbd.Mark{Len: n, Marked: true}) {
				return
			}
			off += n
		}
	}
}
