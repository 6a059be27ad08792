package coordinator

import (
	"maps"
	"time"

	"lunar/datapath/coordinator/internal/snapshot"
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
	for _, clones := range c.snapshots.Unfinished() {
		for _, k := range clones {
			if err == nil {
				_, err = k.CompleteFront(protocol.Everywhere, extents)
			}
		}
	}
	return err
}

// FinishInBackground ends the delay of FinishingOnDemand.
func (c *Coordinator) FinishInBackground() { c.snapshots.FinishAll(0) }

// MaxUnfinished exports the bound.
const MaxUnfinished = snapshot.MaxUnfinished

// StallSnapshot makes every try to finish a snapshot fail.
func (c *Coordinator) StallSnapshot(name string) {
	for _, k := range maps.Collect(c.snapshots.Unfinished())[name] {
		k.Abort(ErrNoSpace)
	}
}

// RemainingChains counts the chains. HasChains also reports the mark that stays on the volume until a conversion.
func (c *Coordinator) RemainingChains() int { return len(c.vol.Chains.IDs()) }
