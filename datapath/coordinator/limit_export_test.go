package coordinator

import (
	"sync"
	"time"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// StallFirstWrites makes the next batch of an image wait until resume is called, as a step of a
// clone does on a slow disk.
func (c *Coordinator) StallFirstWrites(call protocol.Call) (resume func()) {
	k, _ := c.clones.New(nil, nil) // it clones nothing
	k.From = call.Image
	c.clones.Add(k)
	clones := c.clones.Of(call.Image)
	clones.Lock()
	return sync.OnceFunc(func() {
		clones.Unlock()
		k.Stop()
	})
}

// FirstWrites returns whether a batch of an image is being written, and how many writes wait behind
// it.
func (c *Coordinator) FirstWrites(call protocol.Call) (writing bool, waiting int) {
	q := &c.images.find(call.Image).writer.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.writing, len(q.next)
}

// HoldRange holds r of an image as a slow read does, until release is called.
func (c *Coordinator) HoldRange(call protocol.Call, r layout.Range) (release func(), err error) {
	im, op := c.images.find(call.Image), &protocol.Op{Range: r}
	return sync.OnceFunc(func() { im.locks.release(op) }), im.locks.acquire(c.term.Ctx, op)
}

// GrantDelayedSince reports whether the grant of the region at off has been delayed since t.
func (c *Coordinator) GrantDelayedSince(call protocol.Call, off int64, t time.Time) bool {
	im := c.images.find(call.Image)
	im.mu.Lock()
	defer im.mu.Unlock()
	return !im.remote.regions.settled(off, t.Add(settleTime))
}

// MaxRemoteWait exports the limit.
const MaxRemoteWait = maxRemoteWait
