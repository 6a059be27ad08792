package driver

import (
	"context"
	"errors"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/integrations/csi/host"
	"lunar/internal/clock"
)

const (
	tendInterval   = 15 * time.Second // between two looks at the staged volumes
	maxTended      = 64               // volumes at once; each may wait for a portal
	discoveryTries = 4                // volumes through which one round asks for the cluster's portals
)

// tendPaths does for staged volumes what no call of kubelet asks for, until ctx ends. It adds missing
// paths, since iscsid recovers only sessions that have logged in once. And it fails the I/O of a volume
// that was taken from this node, since kubelet unstages only after its pods have ended, which they
// cannot while they wait for that I/O.
func (n *Node) tendPaths(ctx context.Context) {
	for {
		records := n.records.all()
		offered := discoverPortals(ctx, records)
		var volumes errgroup.Group
		volumes.SetLimit(maxTended)
		for _, r := range records {
			volumes.Go(func() error {
				err := errors.Join(n.restorePaths(ctx, r, offered), n.initiator.EndHopelessWait(ctx, &r.LUN))
				if err != nil && ctx.Err() == nil {
					n.options.Log.Warn("a volume lacks paths", "volume", r.ID, "error", err)
				}
				return nil
			})
		}
		_ = volumes.Wait()
		if clock.Sleep(ctx, tendInterval) != nil {
			return
		}
	}
}

// discoverPortals returns the cluster's present portals, which are the same for all volumes.
func discoverPortals(ctx context.Context, records []*stageRecord) []string {
	tries := 0
	for _, r := range records {
		if !followsCluster(&r.LUN) || !r.LUN.HasPath() {
			continue
		}
		portals := r.LUN.DiscoverPortals(ctx)
		if tries++; len(portals) > 0 || tries == discoveryTries {
			return portals
		}
	}
	return nil
}

func followsCluster(l *host.LUN) bool { return l.Discover && l.Multipath }

// learnPortals adds portals to a LUN that follows its cluster, and reports whether one was new.
func learnPortals(l *host.LUN, portals []string) (learned bool) {
	for _, portal := range portals {
		if followsCluster(l) && len(l.Portals) < maxPortals && portalForm.MatchString(portal) &&
			!slices.Contains(l.Portals, portal) {
			l.Portals, learned = append(l.Portals, portal), true
		}
	}
	return learned
}

// restorePaths takes the volume's lock only if there is work. seen is its record as it was read without.
func (n *Node) restorePaths(ctx context.Context, seen *stageRecord, offered []string) error {
	if !learnPortals(&seen.LUN, offered) && !seen.LUN.LacksPaths(ctx) {
		return nil
	}
	return n.locks.ifFree(seen.ID, func() error {
		r, err := n.records.load(seen.ID)
		if r == nil {
			return err
		}
		if learnPortals(&r.LUN, offered) {
			if err := n.records.save(r); err != nil {
				return err
			}
		}
		n.initiator.RestorePaths(ctx, &r.LUN)
		return nil
	})
}
