package catalog

import (
	"slices"
	"sync"

	"lunar/datapath/protocol"
)

// maxCachedImages bounds a listCache, at about 20 MiB.
const maxCachedImages = 1 << 17

// listCache has the images of replicas' finished snapshots. They are many and are listed often, and only a
// removal changes them. The zero value is ready.
type listCache struct {
	mu       sync.Mutex
	byName   map[string][]protocol.Snapshot
	images   int
	removals uint64
}

// get returns a copy of a snapshot's images, or nil and what offer takes.
func (c *listCache) get(name string) (all []protocol.Snapshot, removals uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.byName[name]), c.removals
}

// offer may keep the images of one snapshot, unless a removal has ended since get, or one could not be read:
// the next try may succeed.
func (c *listCache) offer(all []protocol.Snapshot, removals uint64) {
	if len(all) == 0 || all[0].Unfinished || !protocol.ReplicaSnapshots.Owns(all[0].Name) ||
		slices.ContainsFunc(all, isUnreadable) {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if removals != c.removals || c.byName[all[0].Name] != nil || c.images+len(all) > maxCachedImages {
		return
	}
	if c.byName == nil {
		c.byName = map[string][]protocol.Snapshot{}
	}
	c.byName[all[0].Name], c.images = slices.Clone(all), c.images+len(all)
}

func isUnreadable(s protocol.Snapshot) bool { return s.ID == 0 }

// forget follows each try to remove a snapshot or one of its images.
func (c *listCache) forget(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.images -= len(c.byName[name])
	c.removals++
	delete(c.byName, name)
}
