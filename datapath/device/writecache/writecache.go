// Package writecache models a disk's volatile write cache for tests.
//
// The caller applies each change to its medium at once, so reads need not consult the cache. The cache is an undo log:
// it keeps what the changes since the last flush have replaced, and a power cut puts some of that back.
package writecache

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
)

// Medium holds a disk's content.
type Medium interface {
	io.ReaderAt
	io.WriterAt
}

// Config describes a cache. All sizes are in bytes.
type Config struct {
	// Size is the size of the medium.
	Size int64
	// Atomic is the size of the aligned blocks that a power cut does not tear.
	Atomic int64
	// Capacity bounds the unflushed changes. The oldest become durable to make room, as in a real cache.
	Capacity int64
}

// Cache is the write cache of one medium. The caller serializes all calls, and each change with its Record.
type Cache struct {
	medium  Medium
	config  Config
	log     []undo // oldest first
	changes int    // numbers the calls of Record
}

// undo is the content that a change has replaced in one block.
type undo struct {
	offset  int64
	content []byte
	change  int
}

// Loss counts what power cuts have discarded.
type Loss struct {
	Writes int   // changes of which any part was undone
	Bytes  int64 // of the blocks that got an earlier content back
}

// Add adds another loss.
func (l *Loss) Add(other Loss) {
	l.Writes += other.Writes
	l.Bytes += other.Bytes
}

func (l Loss) String() string { return fmt.Sprintf("%d writes in %d bytes", l.Writes, l.Bytes) }

// New returns an empty cache.
func New(medium Medium, config Config) *Cache { return &Cache{medium: medium, config: config} }

// Record must precede each write or discard of the medium.
func (c *Cache) Record(offset, length int64) error {
	atomic := c.config.Atomic
	if length == 0 {
		return nil
	}
	if offset < 0 || length < 0 || length > c.config.Size-offset {
		return fmt.Errorf("write cache: %d bytes at %d lie outside the medium", length, offset)
	}
	first := offset / atomic * atomic
	end := min((offset+length+atomic-1)/atomic*atomic, c.config.Size)
	if end-first > c.config.Capacity {
		// The change is durable at once. An older entry that stayed could undo it only in part.
		c.Flush()
		return nil
	}
	replaced := make([]byte, end-first)
	if _, err := c.medium.ReadAt(replaced, first); err != nil {
		return fmt.Errorf("write cache: %w", err)
	}
	c.changes++
	for block := range slices.Chunk(replaced, int(atomic)) {
		c.log = append(c.log, undo{offset: first, content: block, change: c.changes})
		first += atomic
	}
	for c.Unflushed() > c.config.Capacity && len(c.log) > 0 {
		c.log[0] = undo{}
		c.log = c.log[1:]
	}
	return nil
}

// Unflushed returns the bytes of the cache that are in use.
func (c *Cache) Unflushed() int64 { return int64(len(c.log)) * c.config.Atomic }

// Flush makes all recorded changes durable.
func (c *Cache) Flush() { c.log = nil }

// CutPower empties the cache. Each block keeps one of the contents that it has had since the last flush. The seed
// chooses among them, and may spare every block.
func (c *Cache) CutPower(seed uint64) (Loss, error) { return c.undo(c.choose(seed)) }

// CutPowerWithLoss is CutPower, but undoes at least one change unless the cache is empty.
func (c *Cache) CutPowerWithLoss(seed uint64) (Loss, error) {
	lost := c.choose(seed)
	if len(lost) == 0 && len(c.log) > 0 {
		lost = [][]undo{c.log[len(c.log)-1:]}
	}
	return c.undo(lost)
}

// choose returns, for each block that loses changes, the entries of those changes. Blocks are lost in groups of a
// random size, as the pages or segments of a real cache are.
func (c *Cache) choose(seed uint64) (lost [][]undo) {
	byOffset := map[int64][]undo{}
	for _, u := range c.log {
		byOffset[u.offset] = append(byOffset[u.offset], u)
	}
	rng := rand.New(rand.NewPCG(seed, 0))
	group := max(c.config.Atomic, []int64{512, 4 << 10, 64 << 10, 16 << 20}[rng.IntN(4)])
	share := []float64{0.1, 0.5, 0.5, 0.9}[rng.IntN(4)]
	for _, offset := range slices.Sorted(maps.Keys(byOffset)) {
		if rand.New(rand.NewPCG(seed, uint64(offset/group))).Float64() < share {
			entries := byOffset[offset]
			lost = append(lost, entries[rng.IntN(len(entries)):])
		}
	}
	return lost
}

func (c *Cache) undo(lost [][]undo) (loss Loss, err error) {
	defer c.Flush()
	changes := map[int]bool{}
	for _, entries := range lost {
		oldest := entries[0]
		if _, err := c.medium.WriteAt(oldest.content, oldest.offset); err != nil {
			return loss, fmt.Errorf("write cache: %w", err)
		}
		for _, u := range entries {
			changes[u.change] = true
		}
		loss.Bytes += int64(len(oldest.content))
	}
	loss.Writes = len(changes)
	return loss, nil
}

// Memory is a Medium of a fixed size.
type Memory []byte

// ReadAt implements io.ReaderAt.
func (m Memory) ReadAt(p []byte, offset int64) (int, error) {
	return bytes.NewReader(m).ReadAt(p, offset)
}

// WriteAt implements io.WriterAt.
func (m Memory) WriteAt(p []byte, offset int64) (int, error) {
	if offset < 0 || offset+int64(len(p)) > int64(len(m)) {
		return 0, io.ErrShortWrite
	}
	return copy(m[offset:], p), nil
}
