package volume

import (
	"lunar/datapath/layout"
	"lunar/datapath/readcache"
)

// A read can be cached in two ways. A delegated range is cached by its address on the device, so clones share the
// entries (delegations.go). Any other range of a local holder is cached by its offset in the image, in a Scope that the
// coordinator keeps current. A request is served entirely from the cache, or not at all.

// CachedBlocks selects the blocks of a volume that this node caches.
type CachedBlocks uint32

// Selections.
const (
	CacheNothing CachedBlocks = iota
	CacheShared               // blocks that several files have, such as a template and its clones
	CacheAll                  // also the blocks of images that only this node's coordinator can write
)

// SetCachedBlocks selects the blocks that are cached from now on. A new Volume caches nothing.
func (v *Volume) SetCachedBlocks(blocks CachedBlocks) {
	if v.opts.ReadCache != nil {
		v.cachedBlocks.Store(uint32(blocks))
	}
}

// CachedBlocks returns the blocks that this node caches.
func (v *Volume) CachedBlocks() CachedBlocks { return CachedBlocks(v.cachedBlocks.Load()) }

// cachingFile is a protocol.LocalFile whose coordinator supports the read cache.
type cachingFile interface {
	CacheScope() *readcache.Scope
	MayCache() bool
}

// ReadCached is a Read that the node's read cache may serve. If retain is false, a miss does not fill the cache.
func (im *Image) ReadCached(lane int, p []byte, off int64, retain bool, done func(error)) {
	im.beginCached(cacheableRead{lane: lane, buf: p, off: off, retain: retain, done: done})
}

// ReadCached is a cancellable Image.ReadCached. It implements scsi.CachedReader.
func (u Unit) ReadCached(lane int, p []byte, off int64, retain bool, done func(error)) {
	u.beginCached(cacheableRead{lane: lane, buf: p, off: off, retain: retain, limit: u.nextLimit(lane, 0), done: done})
}

// cacheableRead has the arguments of one ReadCached.
type cacheableRead struct {
	lane   int
	mark   uint32
	buf    []byte
	off    int64
	retain bool
	waited bool // for another read's fill
	limit  waitLimit
	done   func(error)
}

func (im *Image) beginCached(read cacheableRead) {
	read.mark = im.v.freeLists[read.lane].timer.Take()
	im.lookUp(&read)
}

// lookUp looks the range up within one callback of the lane, so a recall cannot be answered during a hit.
func (im *Image) lookUp(read *cacheableRead) {
	view, r, done := im.view.Load(), layout.Range{Off: read.off, Len: int64(len(read.buf))}, read.done
	if keys, ok := im.cacheKeysOf(view, r); ok {
		// The lease is checked last. A node that was stopped at any earlier point may have been fenced meanwhile.
		if keys.each(read.buf, read.off, im.v.opts.ReadCache.Read) && im.v.opts.LeaseHolds() {
			im.v.counters[read.lane].add(cachedRead, r.Len)
			done(nil)
			return
		}
		if keys.delegated != nil && !read.waited && im.joinFill(read, keys) {
			return
		}
		if read.retain {
			done = im.fillingCache(read.lane, view, keys, read.buf, read.off, done)
		}
	}
	im.begin(read.lane, read.mark, read.buf, read.off, false, false, read.limit, done)
}

// joinFill reports whether a read of delegated blocks now waits for another read that is filling the cache with them.
func (im *Image) joinFill(read *cacheableRead, keys cacheKeys) bool {
	first, _ := keys.at(read.off, len(read.buf))
	if !im.v.pendingFills.isFilling(first.Off) {
		return false
	}
	again := *read
	again.waited = true
	return im.awaitFill(read.lane, first.Off, func() { im.lookUp(&again) })
}

// cacheKeys says how the blocks of one read are named in the cache.
type cacheKeys struct {
	scope     *readcache.Scope // owns what the read fills
	space     readcache.Space
	delegated *layout.Layout // has the addresses of all of the read; nil if the keys are offsets in the image
}

// cacheKeysOf returns the keys of r, if r may be cached now.
func (im *Image) cacheKeysOf(view *imageView, r layout.Range) (keys cacheKeys, ok bool) {
	blocks := im.v.CachedBlocks()
	if blocks == CacheNothing || r.Len == 0 || im.check(view, r, true) != nil || view.Redirected || view.Waits(r) {
		return keys, false
	}
	if view.file != nil && (view.file.caching == nil || !view.file.caching.MayCache()) {
		return keys, false
	}
	if delegated := im.delegations.covering(r); delegated != nil {
		return cacheKeys{im.delegations.scope.Load(), im.v.addressSpace, delegated}, true
	}
	im.requestDelegationsIfDue(view, r.Off)
	if blocks != CacheAll || view.file == nil {
		return keys, false
	}
	keys = cacheKeys{scope: view.file.scope, space: view.file.scope.Space()}
	return keys, keys.space != 0
}

// at returns the key of the byte at off of the image, and for how many of n bytes the keys are consecutive.
func (k cacheKeys) at(off int64, n int) (key readcache.Key, consecutive int) {
	if k.delegated == nil {
		return readcache.Key{Space: k.space, Off: off}, n
	}
	e, _ := k.delegated.At(off)
	e = e.Clip(off, off+int64(n))
	return readcache.Key{Space: k.space, Off: e.DevOff}, int(e.Len)
}

// each calls fn for the parts of p, which is at off of the image, and reports whether all calls have returned true.
func (k cacheKeys) each(p []byte, off int64, fn func(readcache.Key, []byte) bool) bool {
	for len(p) > 0 {
		key, n := k.at(off, len(p))
		if !fn(key, p[:n]) {
			return false
		}
		p = p[n:]
		off += int64(n)
	}
	return true
}

// cacheFill is a read whose result will be cached. It returns to its lane's free list before done is called.
type cacheFill struct {
	list   *laneFreeList
	finish func(error) // the method readDone
	next   *cacheFill

	pending *pendingFill // nil unless other reads can wait for it
	ticket  readcache.Ticket
	keys    cacheKeys
	buf     []byte
	off     int64
	done    func(error)
}

// fillingCache returns the callback for a read that has missed: done itself, or one that fills the cache first. Reads of
// partial blocks and of holes are not cached.
func (im *Image) fillingCache(
	lane int, view *imageView, keys cacheKeys, p []byte, off int64, done func(error),
) func(error) {
	r := layout.Range{Off: off, Len: int64(len(p))}
	first, _ := keys.at(off, len(p))
	if (r.Off|r.Len)%readcache.BlockSize != 0 || !im.v.opts.ReadCache.Admit(first, len(p)) {
		return done
	}
	ticket, ok := keys.scope.Ticket(r)
	if keys.delegated == nil {
		ok = ok && isAll(view.Layout, r, layout.State.Readable)
	} else { // a delegation that ended before the ticket was taken has not voided it
		ok = ok && im.delegations.extents.Load() == keys.delegated
	}
	if !ok {
		return done
	}
	list := &im.v.freeLists[lane]
	f := list.fills
	if f == nil {
		f = &cacheFill{list: list}
		f.finish = f.readDone
	}
	list.fills = f.next
	*f = cacheFill{list: list, finish: f.finish, ticket: ticket, keys: keys, buf: p, off: off, done: done}
	if keys.delegated != nil {
		f.pending = im.v.pendingFills.begin(first.Off)
	}
	return f.finish
}

func (f *cacheFill) readDone(err error) {
	if err == nil {
		f.keys.each(f.buf, f.off, func(key readcache.Key, part []byte) bool {
			f.ticket.Fill(key, part)
			return true
		})
	}
	f.pending.finish()
	done := f.done
	*f = cacheFill{list: f.list, finish: f.finish, next: f.list.fills}
	f.list.fills = f
	done(err)
}

// isAll is Layout.Is for a range inside the layout. It does not allocate.
func isAll(l *layout.Layout, r layout.Range, want func(layout.State) bool) bool {
	for off := r.Off; off < r.End(); {
		e, ok := l.At(off)
		if !ok || !want(e.State) {
			return false
		}
		off = e.End()
	}
	return true
}
