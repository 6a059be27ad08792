package model

import (
	"context"
	"fmt"

	"lunar/appliance/test/lab"
)

// writeCounts sums the writes of nodes while they did not coordinate. The counters do not tell first
// writes, which are always redirected, from overwrites. So the overwrites' share is higher than this.
type writeCounts struct{ direct, redirected uint64 }

func (c *writeCounts) String() string {
	return fmt.Sprintf("writes of the other nodes: %d direct, %d redirected (first writes among them): %d %% direct",
		c.direct, c.redirected, c.directPercent())
}

func (c *writeCounts) directPercent() uint64 { return 100 * c.direct / max(1, c.direct+c.redirected) }

// countWrites adds what the nodes have written since the last call, except for those that
// coordinated then or do now. It also adds the hits of all nodes' read caches.
func (r *modelRun) countWrites() error {
	coordinator, err := r.coordinator()
	if err != nil {
		return err
	}
	for _, n := range r.nodes {
		var now lab.IOCounters
		err := r.query("read the counters of "+n.Name, func(ctx context.Context) (err error) {
			now, err = n.IOCounters(ctx)
			return err
		})
		if err != nil {
			return err
		}
		was := n.counted
		if now.DirectWrites < was.DirectWrites || now.RedirectedWrites < was.RedirectedWrites {
			was = lab.IOCounters{} // the node has opened the volume anew
		}
		if !n.coordinated && n != coordinator {
			r.writes.direct += now.DirectWrites - was.DirectWrites
			r.writes.redirected += now.RedirectedWrites - was.RedirectedWrites
		}
		r.cacheHits += now.CachedReads - min(was.CachedReads, now.CachedReads)
		n.counted, n.coordinated = now, n == coordinator
	}
	return nil
}
