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

// recentRegions tracks which regions of an image had blocks allocated recently.
type recentRegions struct {
	granting bool                // a grant is being prepared
	recent   map[int64]time.Time // last allocation, by the region's offset
	all      time.Time           // counts as an allocation in every region

	forReading bool // a grant has left out write access because the image was being cloned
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
// withheld. The caller holds mu.
func (im *image) grantOnDemand(r layout.Range) {
	c := im.c
	if im.regions.forReading && !im.isCloned() {
		im.regions.forReading = false
		im.table.MarkMissing(protocol.Everywhere)
	}
	if im.regions.granting || im.view != nil || c.opts.SharedKernel || c.withheld.Load() || !im.table.NeedsGrant(r) ||
		!im.regions.settled(protocol.Regions(r).Off, time.Now()) || im.writes.timer.HasStalled() {
		return
	}
	im.regions.granting = true
	c.term.Go(func() {
		window := r.Align(grantWindow)
		window.Len = min(window.Len, grantWindow)
		err := im.grantInSteps(c.term.Ctx, window)
		im.mu.Lock()
		defer im.mu.Unlock()
		im.regions.granting = false
		if err != nil && c.term.Ctx.Err() == nil && !im.closed {
			im.regions.all = time.Now() // delay the next try
			if !errors.Is(err, context.DeadlineExceeded) {
				c.opts.Log.Warn("cannot grant a layout to other nodes", "image", im.path, "off", window.Off, "err", err)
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
func (im *image) grantInSteps(ctx context.Context, window layout.Range) (err error) {
	err = im.loadRange(ctx, window)
	for at := window.Off; err == nil; {
		rest := im.fromFirstDue(layout.Range{Off: at, Len: window.End() - at})
		if rest.Len <= 0 {
			break
		}
		step, cancel := context.WithTimeout(ctx, protocol.StallAge)
		err = im.freezeMapping(step, rest, func() (err error) {
			at, err = im.grantFront(rest)
			return err
		})
		cancel()
	}
	return err
}

// fromFirstDue returns window from its first region that has settled and needs a grant.
func (im *image) fromFirstDue(window layout.Range) layout.Range {
	im.mu.Lock()
	defer im.mu.Unlock()
	for at, now := window.Off, time.Now(); at < min(window.End(), im.length); at += protocol.Region {
		if im.regions.settled(at, now) && im.table.NeedsGrant(layout.Range{Off: at, Len: protocol.Region}) {
			return layout.Range{Off: at, Len: window.End() - at}
		}
	}
	return layout.Range{}
}

// grantFront grants whole regions at the start of a frozen window, and returns their end.
// CloneBeforeChange: it grants no write access to an image that is being cloned.
func (im *image) grantFront(window layout.Range) (end int64, err error) {
	cloned := im.isCloned() // first: a clone may end meanwhile, but none can begin
	im.auditGrants(window)
	im.auditLayout(window)
	extents, front, err := filesystem.FirstExtents(im.file, window, maxFrozenExtents)
	if err != nil {
		return 0, err
	}
	if im.readOnly || cloned {
		extent.ForbidWrites(extents)
	}
	front.Len &^= protocol.Region - 1
	return front.End(), im.grantRemote(front, extents, cloned)
}

// grantRemote grants a frozen window, which has these extents, to the remote holders.
func (im *image) grantRemote(window layout.Range, extents []layout.Extent, cloned bool) error {
	im.mu.Lock()
	defer im.mu.Unlock()
	r := window.Intersect(layout.Range{Len: im.layout.Size()})
	if im.c.withheld.Load() || r.Len <= 0 {
		return nil
	}
	// FIEMAP shows neither spare blocks, nor whether the end of a sharing is durable.
	extents = im.saver.Load().Restrict(extent.RestrictWrites(extents, im.layout, layout.State.Writable))
	l, err := layout.New(im.layout.Size(), extents)
	staying := im.ungrantable(r)
	for _, part := range slices.Concat(staying, im.failedRanges(r)) {
		if err == nil {
			l, err = l.Replace(part, []layout.Extent{{FileOff: part.Off, Len: part.Len, State: layout.Withheld}})
		}
	}
	if err != nil {
		return err
	}
	im.table.Grant(r)
	im.regions.forReading = im.regions.forReading || cloned && !im.readOnly
	for _, part := range staying {
		im.table.Withdraw(part)
	}
	g := im.emptyGrant(r, 0)
	g.Extents = slices.Collect(l.In(r))
	im.auditGrant(r, g.Extents)
	for _, h := range im.holders {
		if h.local == nil {
			h.Publish(g)
		}
	}
	return nil
}

// failedRanges returns the parts of r that may not be durable because a change or write failed. The
// caller holds mu.
func (im *image) failedRanges(r layout.Range) (parts []layout.Range) {
	for e := range im.layout.In(r) {
		if e.State != layout.Withheld {
			continue
		}
		for at := e.FileOff; at < e.End(); {
			part := protocol.Regions(layout.Range{Off: at, Len: 1}).Intersect(e.Range())
			if !im.withheldIsForgotten(part) {
				parts = layout.AppendRange(parts, part)
			}
			at = part.End()
		}
	}
	return parts
}

// ungrantable returns the runs of regions in r that must not be granted now. It omits regions that
// remote holders have, since only a recall takes those back. The caller holds mu.
func (im *image) ungrantable(r layout.Range) (runs []layout.Range) {
	now := time.Now()
	for at := r.Off; at < r.End(); at += protocol.Region {
		one := layout.Range{Off: at, Len: protocol.Region}
		if im.table.Granted(one) || im.regions.settled(at, now) && !im.table.KeepsAny(one) {
			continue
		}
		if n := len(runs); n > 0 && runs[n-1].End() == at {
			runs[n-1].Len += one.Len
		} else {
			runs = append(runs, one)
		}
	}
	return runs
}

// recallRemote recalls the regions of r from the remote holders before an allocation.
func (im *image) recallRemote(ctx context.Context, r layout.Range) error {
	op := &protocol.Op{Range: r, Change: true, Recalls: protocol.FromOthers}
	if err := im.acquire(ctx, op); err != nil {
		return err
	}
	abandoned, err := im.recall(ctx, op)
	if abandoned {
		return err
	}
	im.mu.Lock()
	im.regions.record(r, time.Now()) // before a node can demand it again
	im.mu.Unlock()
	im.publish(op)
	im.release(op)
	return err
}
