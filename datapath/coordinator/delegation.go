package coordinator

import (
	"context"
	"sync/atomic"
	"time"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/readcache"
)

// DelegatedStays: only blocks that are Shared in the image's own layout are delegated, so nobody may write them then.
// Until a recall of their region has succeeded, they are granted as Shared whatever the layout says (RestrictDelegated),
// and every write that could change or move them recalls them first (chooseMode). XFS never lets another file change
// a block that this image has too.

// maxDelegationMemory bounds the records of the delegations of all images in this process.
const maxDelegationMemory = 8 << 20

var delegationMemory atomic.Int64

// readDelegator delegates an image's shared blocks to holders that want to cache them. image.mu guards it.
type readDelegator struct {
	im     *image
	memory int64 // as counted in delegationMemory
}

// Delegate gives a holder read delegations of the shared blocks in whole regions at the start of window.
func (c *Coordinator) Delegate(
	ctx context.Context, call protocol.Call, id protocol.HolderID, window layout.Range,
) (answer protocol.Delegation, err error) {
	im, err := c.enterImage(call)
	if err != nil {
		return answer, err
	}
	defer c.term.Exit(&err)
	window = protocol.Regions(window)
	window.Len = min(window.Len, grantWindow)
	if err := c.term.AwaitBarrier(ctx); err != nil {
		return answer, err
	}
	possible, remote := im.delegator.isPossible(id)
	if !possible {
		return protocol.Delegation{Futile: true}, nil
	}
	if err := im.load.require(ctx, window); err != nil {
		return answer, err
	}
	if im.currentLayout().Is(window, func(s layout.State) bool { return s != layout.Shared }) {
		return answer, nil
	}
	if remote {
		if allowed, err := c.prepareRemoteDelegation(); !allowed {
			return protocol.Delegation{Futile: true}, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, protocol.StallAge) // I/O queues behind a step that waits
	defer cancel()
	err = im.locks.freezeMapping(ctx, window, func() (err error) {
		answer.Extents, err = im.delegator.delegateFront(id, window)
		return err
	})
	return answer, err
}

// isPossible reports whether the image may have anything to delegate to a holder, and whether that is remote. The files
// of snapshots are left out, because operations on other images change them.
func (d *readDelegator) isPossible(id protocol.HolderID) (possible, remote bool) {
	im := d.im
	im.mu.Lock()
	defer im.mu.Unlock()
	if im.closed || im.lanes == nil {
		return false, false
	}
	h, attached := im.holders[id]
	mayShare := im.layout.Bytes(layout.Shared) > 0 || !im.load.left.IsEmpty()
	return attached && mayShare && !im.readOnly && im.filledBy == nil && !im.c.withheld.Load() &&
		!im.mapLoader.cold.Load() && !im.writes.timer.HasStalled() &&
		delegationMemory.Load() < maxDelegationMemory, h.local == nil
}

// delegateFront delegates the shared blocks in whole regions at the start of a frozen window.
func (d *readDelegator) delegateFront(id protocol.HolderID, window layout.Range) ([]layout.Extent, error) {
	im := d.im
	onDisk, front, err := filesystem.FirstExtents(im.file, window, maxFrozenExtents)
	if err != nil {
		return nil, filesystem.AsReadError(err)
	}
	front.Len &^= protocol.Region - 1
	im.mu.Lock()
	defer im.mu.Unlock()
	h, attached := im.holders[id]
	remote := h.local == nil
	if !attached || im.c.withheld.Load() || remote && !im.c.mayDelegateRemotely() {
		return nil, nil
	}
	var extents []layout.Extent
	for _, run := range d.quietRuns(front.Intersect(layout.Range{Len: im.length})) {
		extents = d.appendShared(extents, onDisk, run)
	}
	if remote && len(extents) > 0 {
		h.delegationEnd = im.table.NextRecall()
		im.holders[id] = h
	}
	defer d.account()
	return extents, im.table.Delegate(extents, remote)
}

// quietRuns returns the parts of r whose regions have no kept range and no recent first write, which would recall them
// again at once. The caller holds image.mu.
func (d *readDelegator) quietRuns(r layout.Range) (runs []layout.Range) {
	for at, now := r.Off, time.Now(); at < r.End(); at += protocol.Region {
		region := layout.Range{Off: at, Len: protocol.Region}
		if d.im.remote.regions.settled(at, now) && !d.im.table.KeepsAny(region) {
			runs = layout.AppendRange(runs, region.Intersect(r))
		}
	}
	return runs
}

// appendShared appends the whole cache blocks of r that are shared both on the disk and in the layout. The caller holds
// image.mu.
func (d *readDelegator) appendShared(extents, onDisk []layout.Extent, r layout.Range) []layout.Extent {
	const block = readcache.BlockSize
	for _, found := range onDisk {
		found = found.Clip(r.Off, r.End())
		if found.Len <= 0 || !extent.IsShared(found) || (found.DevOff-found.FileOff)%block != 0 {
			continue
		}
		for known := range d.im.layout.In(found.Range()) {
			e := found.Clip((known.FileOff+block-1)/block*block, known.End()/block*block)
			if known.State == layout.Shared && e.Len > 0 && len(extents) < maxFrozenExtents {
				extents = append(extents, e)
			}
		}
	}
	return extents
}

// account updates the image's part of delegationMemory. The caller holds image.mu.
func (d *readDelegator) account() {
	bytes := d.im.table.DelegationMemory()
	if d.im.lanes == nil || d.im.lanes.closed.Load() {
		bytes = 0
	}
	if bytes != d.memory {
		delegationMemory.Add(bytes - d.memory)
		d.memory = bytes
	}
}

// withholdsWriting reports whether r has blocks that would be writable without their delegation. The caller holds
// image.mu.
func (d *readDelegator) withholdsWriting(r layout.Range) bool {
	if !d.im.table.Delegated(r) {
		return false
	}
	for e := range d.im.layout.In(r) {
		if e.State == layout.Written && d.im.table.Delegated(e.Range()) {
			return true
		}
	}
	return false
}

// unsharedRecallStep bounds the bytes whose I/O waits for one step of recallUnshared.
const unsharedRecallStep = 8 << 20

// recallUnshared recalls the delegated blocks of window that are shared no longer, so that they can be granted for
// writing. It gives up rather than wait for a slow disk, because a write recalls what is left. The caller holds no range
// of the image.
func (d *readDelegator) recallUnshared(ctx context.Context, window layout.Range) {
	ctx = context.WithValue(ctx, optionalWork{}, true)
	for at := protocol.Regions(window).Off; at < window.End(); at += unsharedRecallStep {
		step := layout.Range{Off: at, Len: unsharedRecallStep}
		d.im.mu.Lock()
		due := d.withholdsWriting(step)
		d.im.mu.Unlock()
		if !due {
			continue
		}
		limited, cancel := context.WithTimeout(ctx, protocol.StallAge)
		err := d.im.change(limited, step, func() (effect.Kind, error) { return effect.None, nil })
		cancel()
		if err != nil {
			return
		}
	}
}
