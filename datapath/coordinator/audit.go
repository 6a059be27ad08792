package coordinator

import (
	"fmt"
	"time"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// Under the build tag invariants, the coordinator notes what it has granted to other nodes, apart
// from the RangeTable, and panics if that or its layout contradicts FIEMAP. Without the tag the
// methods of this file do nothing.

const (
	auditPeriod  = time.Second // between checks of all grants
	auditExtents = 1024        // read in one check
)

// auditGrant notes extents that the remote holders have been sent for r. The caller holds mu.
func (im *image) auditGrant(r layout.Range, extents []layout.Extent) {
	if !invariants || !im.hasRemoteHolder() {
		return
	}
	if im.audited == nil {
		im.audited, _ = layout.New(layout.MaxSize, []layout.Extent{{Len: layout.MaxSize}}) // all withheld
	}
	var err error
	if im.audited, err = im.audited.Replace(r, extents); err != nil {
		im.violated("a grant is no layout: %v", err)
	}
}

// auditReturn notes that the remote holders have returned the regions of r.
func (im *image) auditReturn(r layout.Range) {
	if !invariants {
		return
	}
	im.auditGrants(protocol.Regions(r))
	im.mu.Lock()
	defer im.mu.Unlock()
	im.auditWithdrawal(r)
}

// auditWithdrawal notes that no remote holder has the regions of r. The caller holds mu.
func (im *image) auditWithdrawal(r layout.Range) {
	if invariants {
		r = protocol.Regions(r).Intersect(protocol.Everywhere)
		im.auditGrant(r, []layout.Extent{{FileOff: r.Off, Len: r.Len}})
	}
}

// auditedGrants returns what the remote holders have. It may be nil.
func (im *image) auditedGrants() *layout.Layout {
	if !invariants {
		return nil
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.audited
}

// auditKeptReadable notes that the remote holders may read again what they had before a recall. The caller holds mu.
func (im *image) auditKeptReadable(granted *layout.Layout) {
	if invariants && granted != nil && im.audited != nil { // else they have all left since
		im.audited = granted.Share()
	}
}

// auditLeave forgets the grants after the last remote holder. The caller holds mu.
func (im *image) auditLeave() {
	if invariants && !im.hasRemoteHolder() {
		im.audited = nil
	}
}

// hasRemoteHolder reports whether another node has the image open. The caller holds mu.
func (im *image) hasRemoteHolder() bool {
	for _, h := range im.holders {
		if h.local == nil {
			return true
		}
	}
	return false
}

// auditUngranted checks RecallBeforeChange: no other node has any of r, which is about to change.
func (im *image) auditUngranted(r layout.Range) {
	if !invariants {
		return
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	if im.audited != nil && !im.audited.Is(r, isWithheld) {
		im.violated("RecallBeforeChange: %v changes while it is granted", r)
	}
}

// auditGrants checks BlocksStay for the start of r, and returns the end of what it has checked. No
// grant of r may be made meanwhile.
func (im *image) auditGrants(r layout.Range) (end int64) {
	if !invariants {
		return r.End()
	}
	// Grants are read after FIEMAP, so that those which are returned in between do not count.
	return im.auditAgainstFile("granted", r, func() *layout.Layout { return im.audited }, true)
}

// auditLayout checks the layout at the start of r, which the caller has exclusively.
func (im *image) auditLayout(r layout.Range) {
	if invariants {
		im.auditAgainstFile("known", r, func() *layout.Layout { return im.layout }, false)
	}
}

// auditAgainstFile compares the start of r in the layout that claims returns, under mu, with FIEMAP.
func (im *image) auditAgainstFile(what string, r layout.Range, claims func() *layout.Layout, onDevice bool) int64 {
	if im.cold.Load() {
		return r.End()
	}
	extents, front, err := filesystem.FirstExtents(im.file, r.Intersect(layout.Range{Len: im.size()}), auditExtents)
	if err == nil {
		extents, err = layout.Tile(front, extents)
	}
	if err != nil || front.Len == 0 || filesystem.CheckRunning(im.file) != nil {
		return r.End()
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	l := claims()
	for i := 0; l != nil && i < len(extents); i++ {
		for claimed := range l.In(extents[i].Range()) {
			if is := extents[i].Clip(claimed.FileOff, claimed.End()); !im.bearsOut(is, claimed, onDevice) {
				im.violated("BlocksStay: %s as %v, but FIEMAP says %v", what, claimed, is)
			}
		}
	}
	return front.End()
}

// bearsOut reports whether I/O by the claimed extent is right for a range that is as FIEMAP says.
func (im *image) bearsOut(is, claimed layout.Extent, onDevice bool) bool {
	switch {
	case claimed.State == layout.Withheld:
		return true
	case claimed.State.Zero(): // ext4 may write zeroes rather than split an unwritten extent
		return is.State.Zero() || is.State == layout.Written && im.c.fs.Type() == filesystem.Ext4
	case onDevice && is.DevOff != claimed.DevOff:
		return false
	}
	return is.State == layout.Written || is.State == claimed.State
}

func (im *image) violated(format string, args ...any) {
	panic(fmt.Sprintf("invariant violated: image %s: ", im.path) + fmt.Sprintf(format, args...))
}

// auditImages checks all grants again and again, until the term ends. That finds blocks which
// overwrites have moved, since those pass no code of this package.
func (c *Coordinator) auditImages() {
	for ctx := c.term.Ctx; ctx.Err() == nil; _ = clock.Sleep(ctx, auditPeriod) {
		for _, im := range c.images.all() {
			for off, err := int64(0), error(nil); err == nil && im.isAuditedFrom(off); {
				window := layout.Range{Off: off, Len: sharingWindow}
				err = im.withShared(ctx, window, func() error { off = im.auditGrants(window); return nil })
			}
		}
	}
}

// isAuditedFrom reports whether anything from off on is granted.
func (im *image) isAuditedFrom(off int64) bool {
	im.mu.Lock()
	defer im.mu.Unlock()
	rest := layout.Range{Off: off, Len: im.length - off}
	return im.audited != nil && rest.Len > 0 && !im.audited.Is(rest, isWithheld)
}

func isWithheld(s layout.State) bool { return s == layout.Withheld }
