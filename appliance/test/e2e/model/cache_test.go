package model

import "slices"

// This file has what Lunar promises about its write cache. A LUN reports WCE, so a blackout may undo an acknowledged
// SCSI command unless it had FUA, the host had turned the cache off, or a later SYNCHRONIZE CACHE has succeeded.

// cacheSetting is what the hosts know about a LUN's WCE bit.
type cacheSetting int

const (
	cacheUnknown cacheSetting = iota
	cacheOn
	cacheOff
)

// cacheState is the part of a disk that a blackout concerns. The model's mu guards it.
type cacheState struct {
	// replaced has, by sector, the values that only unflushed changes have replaced.
	replaced  map[int][]*sectorVersion
	setting   cacheSetting
	since     int // when setting was last assigned, on the model's clock
	switching int // MODE SELECTs under way
	blackout  int // the last one, on the model's clock
}

// isDurable reports whether the acknowledgement of a change promises that it outlasts a blackout. The caller holds mu.
func (c *change) isDurable() bool {
	cache := &c.disk.cache
	return !c.cacheable || !c.byFile && cache.setting == cacheOff && cache.since < c.from
}

// keepReplaced notes the values of a sector that a change has replaced. The caller holds mu.
func (c *change) keepReplaced(sector int, values []*sectorVersion) {
	cache := &c.disk.cache
	if c.isDurable() {
		delete(cache.replaced, sector)
		return
	}
	cache.replaced[sector] = append(cache.replaced[sector], values...)
}

// inheritUnflushed is for a copy that has begun. It may share the blocks of its source, and then loses what they lose.
func (c *change) inheritUnflushed(source *disk, first int) {
	c.disk.mu.Lock()
	defer c.disk.mu.Unlock()
	c.inherited = make([][]*sectorVersion, c.count)
	for i := range c.inherited {
		c.inherited[i] = slices.Clone(source.cache.replaced[first+i])
	}
}

// keepInherited notes the values of inheritUnflushed when the change ends. The caller holds mu.
func (c *change) keepInherited(now int) {
	for i, values := range c.inherited {
		for _, v := range values {
			kept := &sectorVersion{content: v.content, from: c.from, until: now}
			c.disk.cache.replaced[c.first+i] = append(c.disk.cache.replaced[c.first+i], kept)
		}
	}
}

// beginFlush is called before a SYNCHRONIZE CACHE is sent, and done after its success.
func (d *disk) beginFlush() (done func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	began := d.tick()
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		for sector, values := range d.cache.replaced {
			d.cache.replaced[sector] = slices.DeleteFunc(values, func(v *sectorVersion) bool { return v.until < began })
		}
	}
}

// beginSwitch is called before a MODE SELECT of the WCE bit is sent, and done with its result.
//
// The cache is certainly off only if it was certainly on before. A failed command may have turned it off on one node,
// which would then confirm a second command without waiting for the other nodes.
func (d *disk) beginSwitch(to cacheSetting) (done func(error)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.cache.switching > 0 || to == cacheOff && d.cache.setting == cacheUnknown {
		to = cacheUnknown
	}
	d.cache.switching++
	began := d.setCache(cacheUnknown)
	return func(err error) {
		d.mu.Lock()
		defer d.mu.Unlock()
		d.cache.switching--
		if err == nil && d.cache.since == began {
			d.setCache(to)
		}
	}
}

// forgetCacheSetting is for an image that was not mapped for a while.
func (d *disk) forgetCacheSetting() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.setCache(cacheUnknown)
}

// setCache returns the time of the assignment. The caller holds mu.
func (d *disk) setCache(to cacheSetting) int {
	d.cache.setting = to
	d.cache.since = d.tick()
	return d.cache.since
}

// loseCache lets each sector hold the values again that only unflushed changes have replaced, and returns the number of
// such sectors. Call it while all nodes are off.
func (d *disk) loseCache() (inDoubt int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := d.tick()
	d.cache.blackout = now
	for sector, replaced := range d.cache.replaced {
		var back []*sectorVersion
		for _, v := range replaced {
			back = append(back, &sectorVersion{content: v.content, from: now, until: forever})
		}
		// They come first, so that a durable change whose answer is still on its way rules them out.
		d.sectors[sector] = slices.Concat(back, d.sectors[sector])
		for v := range d.views {
			v.add(sector, back)
		}
		inDoubt += min(len(back), 1)
	}
	clear(d.cache.replaced)
	return inDoubt
}
