package coordinator

import (
	"context"
	"errors"
	"slices"
	"time"

	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Remote holders access the device's sectors and get their grants on demand: the first I/O to a
// region is redirected and triggers the grant. So the file system can allocate blocks without a
// recall from nodes that do not use them.

// Bounds of what is granted on demand.
const (
	grantWindow = 1 << 30                // bytes granted for one demand
	settleTime  = 500 * time.Millisecond // no grant this soon after an allocation: more will follow
	maxRecent   = 4096                   // regions whose last allocation is remembered
)

// remoteGrants makes the grants of an image to other nodes. image.mu guards it.
type remoteGrants struct {
	im         *image
	regions    recentRegions
	granting   bool // a grant is being prepared
	forReading bool // a grant has left out write access because of defersWriting
}

// recentRegions tracks which regions of an image had blocks allocated recently.
type recentRegions struct {
	recent map[int64]time.Time // last allocation, by the region's offset
	all    time.Time           // counts as an allocation in every region

}

// record notes an event in r, such as an allocation.
func (o *recentRegions) record(r layout.Range, now time.Time) {
	r = protocol.Regions(r)
	if r.Len/protocol.Region+int64(len(o.recent)) > maxRecent {
		o.all = now
		clear(o.recent)
		return
	}
	for at := r.Off; at < r.End(); at += protocol.Region {
		o.recent[at] = now
	}
}

// settled reports whether a region has had no allocation for settleTime.
func (o *recentRegions) settled(region int64, now time.Time) bool {
	return now.Sub(o.all) > settleTime && now.Sub(o.recent[region]) > settleTime
}

// grantOnDemand starts a grant of r to the remote holders, unless they have it or it must stay
// withheld. The caller holds image.mu.
func (rg *remoteGrants) grantOnDemand(r layout.Range) {
	c := rg.im.c
	if rg.forReading && !rg.defersWriting() {
		rg.forReading = false
		rg.im.table.MarkMissing(protocol.Everywhere)
	}
	if rg.granting || rg.im.view != nil || c.opts.SharedKernel || c.withheld.Load() || !rg.im.table.NeedsGrant(r) ||
		!rg.regions.settled(protocol.Regions(r).Off, time.Now()) || rg.im.writes.timer.HasStalled() {
		return
	}
	rg.granting = true
	c.term.Go(func() {
		window := r.Align(grantWindow)
		window.Len = min(window.Len, grantWindow)
		err := rg.grantInSteps(c.term.Ctx, window)
		rg.im.mu.Lock()
		defer rg.im.mu.Unlock()
		rg.granting = false
		if err != nil && c.term.Ctx.Err() == nil && !rg.im.closed {
			rg.regions.all = time.Now() // delay the next try
			if !errors.Is(err, context.DeadlineExceeded) {
				c.opts.Log.Warn("cannot grant a layout to other nodes",
					"image", rg.im.path, "off", window.Off, "err", err)
			}
		}
	})
}

// Regrant grants r again to a holder that has forgotten it. A remote holder gets the grant with its next I/O there. r
// still counts as granted meanwhile, since the holder's I/O may be in flight, and other holders may have r.
func (c *Coordinator) Regrant(
	ctx context.Context, call protocol.Call, id protocol.HolderID, r layout.Range,
) (err error) {
	im, err := c.enterImage(call)
	if err != nil {
		return err
	}
	defer c.term.Exit(&err)
	im.mu.Lock()
	r = r.Intersect(layout.Range{Len: im.layout.Size()})
	local := im.holders[id].local != nil
	if !local {
		im.table.MarkMissing(r)
	}
	im.mu.Unlock()
	if local && r.Len > 0 {
		return im.grantLocalAgain(ctx, r)
	}
	return nil
}

// grantInSteps grants a window to the remote holders, and lets waiting I/O run between the steps. All redirected I/O
// of the window queues behind a step, so the grant is given up if a step would wait for a stalled write.
func (rg *remoteGrants) grantInSteps(ctx context.Context, window layout.Range) (err error) {
	err = rg.im.load.require(ctx, window)
	for at := window.Off; err == nil; {
		rest := rg.fromFirstDue(layout.Range{Off: at, Len: window.End() - at})
		if rest.Len <= 0 {
			break
		}
		step, cancel := context.WithTimeout(ctx, protocol.StallAge)
		err = rg.im.locks.freezeMapping(step, rest, func() (err error) {
			at, err = rg.grantFront(rest)
			return err
		})
		cancel()
	}
	return err
}

// fromFirstDue returns window from its first region that has settled and needs a grant.
func (rg *remoteGrants) fromFirstDue(window layout.Range) layout.Range {
	rg.im.mu.Lock()
	defer rg.im.mu.Unlock()
	for at, now := window.Off, time.Now(); at < min(window.End(), rg.im.length); at += protocol.Region {
		if rg.regions.settled(at, now) && rg.im.table.NeedsGrant(layout.Range{Off: at, Len: protocol.Region}) {
			return layout.Range{Off: at, Len: window.End() - at}
		}
	}
	return layout.Range{}
}

// defersWriting reports whether no write access may be granted yet: the image is being cloned (CloneBeforeChange), or
// read delegations of an earlier term remain (MarkBeforeDelegation).
func (rg *remoteGrants) defersWriting() bool {
	return rg.im.isCloned() || rg.im.c.term.HasOldDelegations()
}

// grantFront grants whole regions at the start of a frozen window, and returns their end.
func (rg *remoteGrants) grantFront(window layout.Range) (end int64, err error) {
	deferred := rg.defersWriting() // first: its reasons may end meanwhile, but none can begin
	rg.im.audit.checkGrants(window)
	rg.im.audit.checkLayout(window)
	extents, front, err := filesystem.FirstExtents(rg.im.file, window, maxFrozenExtents)
	if err != nil {
		return 0, err
	}
	if rg.im.readOnly || deferred || rg.im.c.opts.SoleWriter {
		extent.ForbidWrites(extents)
	}
	front.Len &^= protocol.Region - 1
	return front.End(), rg.grant(front, extents, deferred)
}

// grant grants a frozen window, which has these extents, to the remote holders.
func (rg *remoteGrants) grant(window layout.Range, extents []layout.Extent, deferred bool) error {
	rg.im.mu.Lock()
	defer rg.im.mu.Unlock()
	r := window.Intersect(layout.Range{Len: rg.im.layout.Size()})
	if rg.im.c.withheld.Load() || r.Len <= 0 {
		return nil
	}
	// FIEMAP shows neither spare blocks, nor whether the end of a sharing is durable.
	extents = rg.im.saver.writer.Load().Restrict(layout.RestrictWrites(extents, rg.im.layout, layout.State.Writable))
	extents = rg.im.table.RestrictDelegated(extents)
	l, err := layout.New(rg.im.layout.Size(), extents)
	staying := rg.ungrantable(r)
	for _, part := range slices.Concat(staying, rg.failedRanges(r)) {
		if err == nil {
			l, err = l.Replace(part, []layout.Extent{{FileOff: part.Off, Len: part.Len, State: layout.Withheld}})
		}
	}
	if err != nil {
		return err
	}
	rg.im.table.Grant(r)
	rg.forReading = rg.forReading || deferred && !rg.im.readOnly
	for _, part := range staying {
		rg.im.table.Withdraw(part)
	}
	g := rg.im.emptyGrant(r, 0)
	g.Extents = slices.Collect(l.In(r))
	rg.im.audit.noteGrant(r, g.Extents)
	rg.im.cached.beforeRemoteGrant(g.Extents)
	for _, h := range rg.im.holders {
		if h.local == nil {
			h.Publish(g)
		}
	}
	return nil
}

// failedRanges returns the parts of r that may not be durable because a change or write failed. The
// caller holds image.mu.
func (rg *remoteGrants) failedRanges(r layout.Range) (parts []layout.Range) {
	for e := range rg.im.layout.In(r) {
		if e.State != layout.Withheld {
			continue
		}
		for at := e.FileOff; at < e.End(); {
			part := protocol.Regions(layout.Range{Off: at, Len: 1}).Intersect(e.Range())
			if !rg.im.forgetting.withheldIsForgotten(part) {
				parts = layout.AppendRange(parts, part)
			}
			at = part.End()
		}
	}
	return parts
}

// ungrantable returns the runs of regions in r that must not be granted now. It omits regions that
// remote holders have, since only a recall takes those back. The caller holds image.mu.
func (rg *remoteGrants) ungrantable(r layout.Range) (runs []layout.Range) {
	now := time.Now()
	for at := r.Off; at < r.End(); at += protocol.Region {
		one := layout.Range{Off: at, Len: protocol.Region}
		if rg.im.table.Granted(one) || rg.regions.settled(at, now) && !rg.im.table.KeepsAny(one) {
			continue
		}
		runs = layout.AppendRange(runs, one)
	}
	return runs
}

// recall recalls the regions of r from the remote holders before an allocation, and ends their read delegations.
func (rg *remoteGrants) recall(ctx context.Context, r layout.Range) error {
	op := &protocol.Op{Range: r, Change: true, Recalls: protocol.FromOthers}
	rg.im.mu.Lock()
	if regions := protocol.Regions(r); rg.im.delegator.withholdsWriting(regions) {
		op.Range = regions // so that the local holder may write all of them afterwards
	}
	rg.im.mu.Unlock()
	if err := rg.im.locks.acquire(ctx, op); err != nil {
		return err
	}
	abandoned, err := rg.im.recalls.recall(ctx, op)
	if abandoned {
		return err
	}
	rg.im.mu.Lock()
	rg.regions.record(r, time.Now()) // before a node can demand it again
	rg.im.mu.Unlock()
	rg.im.publish(op)
	rg.im.locks.release(op)
	return err
}

// recordDemand starts a grant of r if the call that has just read or written it names its node.
func (rg *remoteGrants) recordDemand(call protocol.Call, r layout.Range) {
	if call.Once.Node == "" || rg.im.mapLoader.cold.Load() {
		return
	}
	rg.im.mu.Lock()
	defer rg.im.mu.Unlock()
	rg.grantOnDemand(r)
}

// recordAllocation keeps the regions of r from being granted for settleTime.
func (rg *remoteGrants) recordAllocation(r layout.Range) {
	rg.im.mu.Lock()
	defer rg.im.mu.Unlock()
	rg.regions.record(r, time.Now())
}
