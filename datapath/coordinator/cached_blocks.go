package coordinator

import (
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
)

// While no other node can write an image, every change of its data passes through this process. The local holder may
// then cache any of its blocks, without a delegation.
//
// RemoveBeforeChange: each change of data lies between BeginChange and EndChange of the image's Scope. Those are the
// changes that hold their range exclusively, the writes that share it (sharedWrites), and the local holder's own
// overwrites. The first grant that lets another node write closes the Scope.

// cachedBlocks keeps the read cache's copies of an image's own blocks current. image.mu guards it.
type cachedBlocks struct {
	scope    *readcache.Scope // nil without a cache; fixed once the image is published
	changing map[*protocol.Op]struct{}
}

// begin is called when op has got its range.
func (b *cachedBlocks) begin(op *protocol.Op) {
	if b.scope.Space() == 0 || !op.MayChangeData() {
		return
	}
	if b.changing == nil {
		b.changing = map[*protocol.Op]struct{}{}
	}
	b.changing[op] = struct{}{}
	b.scope.BeginChange(op.Range)
}

// end is called when op is released.
func (b *cachedBlocks) end(op *protocol.Op) {
	if _, begun := b.changing[op]; begun {
		delete(b.changing, op)
		b.scope.EndChange(op.Range)
	}
}

// beforeRemoteGrant is called before other nodes are granted the extents.
func (b *cachedBlocks) beforeRemoteGrant(extents []layout.Extent) {
	for _, e := range extents {
		if e.State.Writable() {
			b.scope.Close()
			return
		}
	}
}

// CacheScope returns the Scope in which the local holder caches the image's own blocks, and declares its overwrites.
func (l *laneFile) CacheScope() *readcache.Scope { return l.im.cached.scope }

// MayCache reports whether the local holder may use the cache now. Before the barrier, other nodes may be writing by
// the layouts of an earlier term. After the end of this term, a later coordinator may.
func (l *laneFile) MayCache() bool {
	return !l.closed.Load() && !l.im.c.term.IsDown() && l.im.c.term.BarrierPassed()
}
