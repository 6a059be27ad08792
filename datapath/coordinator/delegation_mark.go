package coordinator

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// MarkBeforeDelegation: while another node may hold a read delegation of any term, the volume's owner attribute has a
// mark. A term that finds it overwrites nothing and grants no writing until those delegations have ended. Otherwise
// this could happen: a delegated block loses its other owners, the coordinator fails before its recall, and the
// successor overwrites the block while a slow node still serves the old data.

const (
	// delegationEndLimit bounds the wait for the nodes that are to drop their delegations. A handover waits for it.
	delegationEndLimit = 500 * time.Millisecond
	// markPoll is how often a term with the mark asks whether remote delegations are still allowed.
	markPoll = 500 * time.Millisecond
)

// delegationMark sets and clears the mark.
type delegationMark struct {
	watch     sync.Once
	committed atomic.Bool // the mark is durable, and is not being cleared
	final     atomic.Bool // after EndDelegations

	mu sync.Mutex // held while the mark is set or cleared
}

// inheritMark acts on a mark that an earlier term has left. It is called while the volume is opened.
func (c *Coordinator) inheritMark() {
	if !c.claim.HasDelegationMark() {
		return
	}
	c.watchMark()
	c.term.Go(func() {
		if c.term.AwaitOldDelegations(c.term.Ctx) != nil {
			return
		}
		// After a failure, the local holders' writes go through the coordinator.
		if err := c.images.regrant(c.term.Ctx, (*image).grantAgain); err != nil && c.term.Ctx.Err() == nil {
			c.opts.Log.Warn("cannot grant writing after a takeover", "device", c.dev.Path, "err", err)
		}
	})
}

// prepareRemoteDelegation does what must precede a delegation to another node, and reports whether one is allowed.
func (c *Coordinator) prepareRemoteDelegation() (allowed bool, err error) {
	if !c.wantsRemoteDelegations() {
		return false, nil
	}
	c.mark.mu.Lock()
	defer c.mark.mu.Unlock()
	if c.mark.final.Load() {
		return false, nil
	}
	if !c.mark.committed.Load() {
		c.watchMark()
		if err := c.claim.SetDelegationMark(true); err != nil {
			return false, err
		}
		c.mark.committed.Store(true)
	}
	return true, nil
}

func (c *Coordinator) wantsRemoteDelegations() bool {
	return c.opts.RemoteDelegations != nil && c.opts.RemoteDelegations()
}

// mayDelegateRemotely reports whether other nodes may get delegations now. It does not block. The caller holds image.mu
// until it has recorded the delegation, so that clearMark cannot miss it.
func (c *Coordinator) mayDelegateRemotely() bool { return c.mark.committed.Load() }

// watchMark makes sure that the mark is cleared when remote delegations are allowed no longer.
func (c *Coordinator) watchMark() {
	c.mark.watch.Do(func() {
		c.term.Go(func() {
			for clock.Sleep(c.term.Ctx, markPoll) == nil {
				if c.wantsRemoteDelegations() {
					continue
				}
				if err := c.clearMark(c.term.Ctx); err != nil {
					c.opts.Log.Debug("read delegations have not ended yet", "device", c.dev.Path, "err", err)
				}
			}
		})
	})
}

// EndDelegations ends the read delegations of other nodes for the rest of the term, and clears the mark. I/O continues
// meanwhile. If a node does not answer in time, the mark stays. Only the first call acts; Handover and Close make one.
func (c *Coordinator) EndDelegations(ctx context.Context) {
	if c.mark.final.Swap(true) || c.term.IsDown() || !c.term.IsOpen() {
		return
	}
	if err := c.clearMark(ctx); err != nil {
		c.opts.Log.Info("read delegations remain, so release 0.8 cannot mount the volume next",
			"device", c.dev.Path, "err", err)
	}
}

var errOldDelegations = errors.New("a node has not called this coordinator yet")

// clearMark ends all delegations of other nodes, and then clears the mark.
func (c *Coordinator) clearMark(ctx context.Context) (err error) {
	if err := c.term.Enter(); err != nil {
		return err
	}
	defer c.term.Exit(&err)
	c.mark.mu.Lock()
	defer c.mark.mu.Unlock()
	c.mark.committed.Store(false)
	if !c.claim.HasDelegationMark() {
		return nil
	}
	if c.term.HasOldDelegations() {
		return errOldDelegations
	}
	if err := c.recallRemoteDelegations(ctx); err != nil {
		return err
	}
	return c.claim.SetDelegationMark(false)
}

// recallRemoteDelegations makes all holders on other nodes that have had a delegation drop theirs, at the same time.
// An ordinary recall would also take their grants, and so stop their direct I/O until the next term.
func (c *Coordinator) recallRemoteDelegations(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, delegationEndLimit)
	defer cancel()
	var all sync.WaitGroup
	var silent atomic.Pointer[protocol.NodeID]
	for _, im := range c.images.all() {
		im.mu.Lock()
		for id, h := range im.holders {
			if h.delegationEnd == 0 {
				continue
			}
			all.Go(func() {
				for h.Recall(ctx, protocol.RecallOfDelegations(im.call(), h.delegationEnd)) != nil && im.hasHolder(id) {
					if ctx.Err() != nil {
						silent.Store(&h.node)
						return
					}
					_ = clock.Sleep(ctx, recallRetry) // the holder may be about to detach
				}
			})
		}
		im.mu.Unlock()
	}
	all.Wait()
	if node := silent.Load(); node != nil {
		return fmt.Errorf("%w: node %s has not dropped its read delegations", ErrRecall, *node)
	}
	return nil
}
