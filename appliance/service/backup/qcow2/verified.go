package qcow2

import (
	"bytes"
	"container/list"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"lunar/datapath/layout"
)

// BlockCache keeps the verified blocks that were used last. The files of a chain share one. One goroutine uses it.
type BlockCache struct {
	limit, size int64
	readAhead   int64
	blocks      map[blockKey]*list.Element
	order       list.List // of cachedBlock, the most recently used first
}

type blockKey struct {
	file *verifiedFile
	at   int64
}

type cachedBlock struct {
	key  blockKey
	data []byte
}

// NewBlockCache returns a cache of limit bytes. A miss reads whole units of readAhead, which is a power of two.
func NewBlockCache(limit, readAhead int64) *BlockCache {
	return &BlockCache{limit: limit, readAhead: readAhead, blocks: map[blockKey]*list.Element{}}
}

func (c *BlockCache) get(key blockKey) []byte {
	e := c.blocks[key]
	if e == nil {
		return nil
	}
	c.order.MoveToFront(e)
	b, _ := e.Value.(cachedBlock)
	return b.data
}

func (c *BlockCache) add(key blockKey, data []byte) {
	if c.get(key) != nil {
		return
	}
	c.size += int64(len(data))
	for c.size > c.limit && c.order.Len() > 0 {
		oldest, _ := c.order.Remove(c.order.Back()).(cachedBlock)
		delete(c.blocks, oldest.key)
		c.size -= int64(len(oldest.data))
	}
	c.blocks[key] = c.order.PushFront(cachedBlock{key, bytes.Clone(data)})
}

// verifiedFile returns only bytes whose block matches its checksum.
type verifiedFile struct {
	*Checksums
	name  string
	in    io.ReaderAt
	cache *BlockCache
}

// ReadAt implements io.ReaderAt.
func (f *verifiedFile) ReadAt(p []byte, off int64) (n int, err error) {
	end := off + int64(len(p))
	if off < 0 || end > f.length {
		return 0, io.EOF
	}
	for n < len(p) {
		at := off + int64(n)
		start := at / f.block * f.block
		block := f.cache.get(blockKey{f, start})
		if block == nil {
			if block, err = f.fetch(start, end); err != nil {
				return n, err
			}
		}
		n += copy(p[n:], block[at-start:])
	}
	return n, nil
}

// fetch returns the block at start. It reads on to end, and caches the blocks that are intact.
func (f *verifiedFile) fetch(start, end int64) (wanted []byte, _ error) {
	span := layout.Range{Off: start, Len: end - start}.Align(max(f.block, f.cache.readAhead))
	buf := make([]byte, min(span.End(), f.length)-span.Off)
	n, err := f.in.ReadAt(buf, span.Off)
	if err != nil && !errors.Is(err, io.EOF) { // the blocks that a short file lacks are damaged
		return nil, err
	}
	for at := int64(0); at < int64(n); at += f.block {
		block := buf[at:min(at+f.block, int64(n))]
		whole := int64(len(block)) == min(f.block, f.length-span.Off-at)
		if !whole || crc32.Checksum(block, castagnoli) != f.sums[(span.Off+at)/f.block] {
			continue
		}
		f.cache.add(blockKey{f, span.Off + at}, block)
		if span.Off+at == start {
			wanted = block
		}
	}
	if wanted == nil {
		return nil, fmt.Errorf("%s %w: its block at offset %d has a wrong checksum", f.name, ErrDamaged, start)
	}
	return wanted, nil
}
