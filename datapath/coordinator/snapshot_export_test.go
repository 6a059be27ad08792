package coordinator

import (
	"time"

	"lunar/datapath/protocol"
)

// FinishingOnDemand returns o for a term that answers snapshots early, and finishes them only for
// those who wait.
func (o Options) FinishingOnDemand() Options {
	o.Inheritable, o.finishDelay = func() bool { return true }, time.Hour
	return o
}

// AdvanceSnapshots clones about that many extents for each image of each unfinished snapshot.
func (c *Coordinator) AdvanceSnapshots(extents int) (err error) {
	for _, s := range c.unfinished.all() {
		for _, k := range s.clones {
			if err == nil {
				_, err = k.CompleteFront(protocol.Everywhere, extents)
			}
		}
	}
	return err
}

// FinishInBackground ends the delay of FinishingOnDemand.
func (c *Coordinator) FinishInBackground() {
	for _, s := range c.unfinished.all() {
		c.term.Go(func() { c.keepFinishing(s, 0) })
	}
}

// MaxUnfinished exports the bound.
const MaxUnfinished = maxUnfinished

// StallSnapshot makes every try to finish a snapshot fail.
func (c *Coordinator) StallSnapshot(name string) {
	for _, k := range c.unfinished.named(name).clones {
		k.Abort(ErrNoSpace)
	}
}

// RemainingChains counts the chains. HasChains also reports the mark that stays on the volume until a conversion.
func (c *Coordinator) RemainingChains() int { return len(c.vol.Chains.IDs()) }
