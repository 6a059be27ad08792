package driver

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"lunar/integrations/csi/host"
	"lunar/internal/clock"
)

const (
	tendInterval   = 15 * time.Second // between two looks at the staged volumes
	maxTended      = 64               // volumes at once; each may wait for a portal
	discoveryTries = 4                // volumes whose portals each round asks for
	samplingTime   = 2 * time.Second  // after which one answer suffices, since the repair of paths waits
)

// tendPaths does for staged volumes what no call of kubelet asks for, until ctx ends. It adds missing
// paths, since iscsid recovers only sessions that have logged in once. And it fails the I/O of a volume
// that was taken from this node, since kubelet unstages only after its pods have ended, which they
// cannot while they wait for that I/O.
func (n *Node) tendPaths(ctx context.Context) {
	for {
		records := n.records.all()
		sample, changed := samplePortals(ctx, records)
		var volumes errgroup.Group
		volumes.SetLimit(maxTended)
		for _, r := range records {
			volumes.Go(func() error {
				var offered []string
				if l := &r.LUN; followsCluster(l) && (changed || len(l.Portals) < len(sample) || !l.HasPath() || l.HasFailedPath()) {
					offered = l.DiscoverPortals(ctx, sample[:min(len(sample), discoveryTries)]...)
				}
				err := errors.Join(n.restorePaths(ctx, r, offered), n.initiator.EndHopelessWait(ctx, &r.LUN))
				if err != nil && ctx.Err() == nil {
					n.options.Log.Warn("cannot restore all paths of a volume", "volume", r.ID, "error", err)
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

// samplePortals asks for the portals of a few random volumes, and returns one answer. It reports whether a volume is
// offered a new portal. Every volume must then ask for itself, since each may be offered on other nodes.
func samplePortals(ctx context.Context, records []*stageRecord) (sample []string, changed bool) {
	tries := 0
	began := time.Now()
	for _, i := range rand.Perm(len(records)) {
		l := records[i].LUN
		if !followsCluster(&l) || !l.HasPath() {
			continue
		}
		if offered := l.DiscoverPortals(ctx); len(offered) > 0 {
			sample = offered
			l.Portals = slices.Clone(l.Portals)
			changed = learnPortals(&l, offered)
		}
		tries++
		if changed || tries == discoveryTries || sample != nil && time.Since(began) > samplingTime {
			break
		}
	}
	return sample, changed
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
