package coordinator

import (
	"sync"

	"lunar/datapath/protocol"
)

// StallFirstWrites makes the next batch of an image wait until resume is called, as a step of a
// clone does on a slow disk.
func (c *Coordinator) StallFirstWrites(call protocol.Call) (resume func()) {
	k := &liveClone{c: c, from: call.Image, mu: new(sourceLock)}
	k.mu.Lock()
	c.clones.add(k)
	return sync.OnceFunc(func() {
		k.mu.Unlock()
		k.stop()
	})
}

// FirstWrites returns whether a batch of an image is being written, and how many writes wait behind
// it.
func (c *Coordinator) FirstWrites(call protocol.Call) (writing bool, waiting int) {
	q := &c.images.find(call.Image).firstWrites
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.writing, len(q.next)
}
