package diskfile

import (
	"fmt"
	"iter"
)

// tableWalk follows the tables of an image, to prove that its file holds all to which they point. After
// the first fault its methods do nothing.
type tableWalk struct {
	file   *fileContent
	format Format
	end    uint64 // of the bytes that may hold tables and data
	budget uint64 // bytes of tables still to read; sound ones do not overlap
	err    error
}

func newTableWalk(c *fileContent, f Format) *tableWalk {
	return &tableWalk{file: c, format: f, end: uint64(c.size), budget: 2*uint64(c.size) + headSize}
}

func (w *tableWalk) fail(format string, args ...any) {
	if w.err == nil {
		w.err = damagedError(w.file.name, string(w.format), fmt.Sprintf(format, args...))
	}
}

func (w *tableWalk) holds(at, n uint64) bool { return at <= w.end && n <= w.end-at }

// need reports whether the file has n bytes at at, and no fault was found so far.
func (w *tableWalk) need(what string, at, n uint64) bool {
	if w.err == nil && !w.holds(at, n) {
		w.fail("it is truncated at %d bytes, before the end of its %s", w.file.size, what)
	}
	if w.err == nil {
		w.file.accounted = max(w.file.accounted, int64(at+n))
	}
	return w.err == nil
}

// read returns n bytes, which the caller bounds. After a fault they are zeroes.
func (w *tableWalk) read(what string, at, n uint64) []byte {
	p := make([]byte, n)
	if !w.need(what, at, n) {
		return p
	}
	if n > w.budget {
		w.fail("its tables overlap")
		return p
	}
	w.budget -= n
	if got, err := w.file.ReadAt(p, int64(at)); got < len(p) {
		w.err = readError(w.file.name, err)
		clear(p)
	}
	return p
}

// entries yields the index and the bytes of each entry of a table.
func (w *tableWalk) entries(what string, at, count, width uint64) iter.Seq2[uint64, []byte] {
	const batch = 8192 // entries of one read
	return func(yield func(uint64, []byte) bool) {
		for first := uint64(0); first < count && w.err == nil; first += batch {
			n := min(batch, count-first)
			p := w.read(what, at+first*width, n*width)
			for i := uint64(0); i < n && w.err == nil; i++ {
				if !yield(first+i, p[i*width:][:width]) {
					return
				}
			}
		}
	}
}

// blockGrid divides a disk into blocks of one size.
type blockGrid struct{ size, block uint64 }

// maxDisk bounds the size that a header may give, so that offsets cannot overflow.
const maxDisk = 1 << 60

// grid checks the sizes that a header gives.
func (w *tableWalk) grid(size, block uint64) (blockGrid, bool) {
	const maxBlock = 1 << 30
	if size > maxDisk || block < sector || block > maxBlock || block&(block-1) != 0 {
		w.fail("its header gives a size of %d bytes, in blocks of %d", size, block)
	}
	return blockGrid{size, block}, w.err == nil
}

func (g blockGrid) count() uint64 { return ceilDiv(g.size, g.block) }

// used returns the bytes of block i that lie within the disk.
func (g blockGrid) used(i uint64) uint64 {
	if i >= g.count() {
		return 0
	}
	return min(g.block, g.size-i*g.block)
}

func ceilDiv(n, unit uint64) uint64 { return (n + unit - 1) / unit }
