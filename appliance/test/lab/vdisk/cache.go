package vdisk

import (
	"fmt"
	"math/rand/v2"
	"os"
	"sync"

	"lunar/datapath/device/writecache"
)

// cacheCapacity bounds the memory of a Cache, in bytes.
const cacheCapacity = 32 << 20

// Cache is the volatile write cache of a file. Give one Cache to all Disks of that file, so that a flush through any of
// them covers the writes of all. Its methods may be called from several goroutines.
type Cache struct {
	// mu guards the fields below, and is held during each change of the file. Otherwise a flush could come between a
	// write's entry and its data, and the write would be durable without a flush.
	mu     sync.Mutex
	cache  *writecache.Cache
	random *rand.Rand // seeds each power cut
	lost   writecache.Loss
	err    error // of the first power cut that failed
}

// NewCache returns an empty cache for file. A power cut tears no aligned block of atomic bytes.
func NewCache(file *os.File, atomic int, seed uint64) (*Cache, error) {
	info, err := file.Stat()
	if err != nil {
		return nil, fmt.Errorf("virtual disk: %w", err)
	}
	config := writecache.Config{Size: info.Size(), Atomic: int64(atomic), Capacity: cacheCapacity}
	return &Cache{cache: writecache.New(file, config), random: rand.New(rand.NewPCG(seed, 0))}, nil
}

// SetCache puts a cache in front of the disk's file. Call it before a kernel boots, and not with DropWriteCache.
func (d *Disk) SetCache(c *Cache) {
	d.access.Lock()
	defer d.access.Unlock()
	d.cache = c
}

// change runs apply, which writes or discards that range of the file.
func (c *Cache) change(offset, length int64, apply func() error) error {
	if c == nil {
		return apply()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.cache.Record(offset, length); err != nil {
		return err
	}
	return apply()
}

// Flush makes all answered changes durable. A test calls it before it writes to the file itself, because a later power
// cut could undo that write. A nil Cache has nothing to flush.
func (c *Cache) Flush() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.cache.Flush()
}

// CutPower undoes an arbitrary part of the unflushed changes, and at least one if there are any. All kernels that use
// the file must have been disconnected. Err reports a failure.
func (c *Cache) CutPower() {
	c.mu.Lock()
	defer c.mu.Unlock()
	loss, err := c.cache.CutPowerWithLoss(c.random.Uint64())
	c.lost.Add(loss)
	if c.err == nil {
		c.err = err
	}
}

// Err returns the error of the first power cut that could not write to the file.
func (c *Cache) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Dirty reports whether a power cut would lose anything now.
func (c *Cache) Dirty() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.cache.Unflushed() > 0
}

// Lost returns what all power cuts have discarded.
func (c *Cache) Lost() writecache.Loss {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lost
}
