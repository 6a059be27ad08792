package volumes

import (
	"sync"

	"lunar/appliance/api"
	"lunar/appliance/node/lease"
	"lunar/datapath/readcache"
	"lunar/datapath/volume"
)

// cacheSelector has what an attachment needs to choose the blocks that it caches.
type cacheSelector struct {
	store      *readcache.Store // nil: the node has no cache
	membership *lease.Manager
	mu         sync.Mutex // keeps an older choice from replacing a newer one
}

// SelectCachedBlocks applies the volume's setting and the present members of the cluster. A late call is safe, because
// the coordinator stops the caching of an image's own blocks before another node may write them.
func (att *Attachment) SelectCachedBlocks(v *Volume) {
	att.cache.mu.Lock()
	defer att.cache.mu.Unlock()
	switch r, m := v.Record(), att.cache.membership.Current(); {
	case r.NoReadCache:
		att.IO.SetCachedBlocks(volume.CacheNothing)
	case r.Mirrored(), m != nil && len(m.Others()) == 0:
		att.IO.SetCachedBlocks(volume.CacheAll)
	default:
		att.IO.SetCachedBlocks(volume.CacheShared)
	}
}

// ReadCacheStatus says which blocks this node caches, or why it caches none.
func (att *Attachment) ReadCacheStatus() *api.ReadCacheStatus {
	s := &api.ReadCacheStatus{Blocks: api.CachesNone}
	s.Memory, s.Limit = att.cache.store.Usage()
	state, _ := att.State()
	m := att.cache.membership.Current()
	switch blocks := att.IO.CachedBlocks(); {
	case s.Limit == 0:
		s.Reason = "engine.read_cache_mib is -1, or memory is short"
	case blocks == volume.CacheNothing:
		s.Reason = "the volume's setting is off"
	case m != nil && m.Shared && !m.AllHaveReadCache():
		s.Reason = "a member runs an older release"
	case state == api.Redirected:
		s.Reason = "I/O is redirected"
	case blocks == volume.CacheAll:
		s.Blocks = api.CachesAll
	default:
		s.Blocks = api.CachesShared
	}
	return s
}
