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

// layoutAuditor checks one image.
type layoutAuditor struct {
	im      *image
	granted *layout.Layout // what the remote holders have; may be nil; guarded by image.mu
}

// noteGrant notes extents that the remote holders have been sent for r. The caller holds mu.
func (au *layoutAuditor) noteGrant(r layout.Range, extents []layout.Extent) {
	if !invariants || !au.hasRemoteHolder() {
		return
	}
	if au.granted == nil {
		au.granted, _ = layout.New(layout.MaxSize, []layout.Extent{{Len: layout.MaxSize}}) // all withheld
	}
	var err error
	if au.granted, err = au.granted.Replace(r, extents); err != nil {
		au.violated("a grant is no layout: %v", err)
	}
}

// noteReturn notes that the remote holders have returned the regions of r.
func (au *layoutAuditor) noteReturn(r layout.Range) {
	if !invariants {
		return
	}
	au.checkGrants(protocol.Regions(r))
	au.im.mu.Lock()
	defer au.im.mu.Unlock()
	au.noteWithdrawal(r)
}

// noteWithdrawal notes that no remote holder has the regions of r. The caller holds mu.
func (au *layoutAuditor) noteWithdrawal(r layout.Range) {
	if invariants {
		r = protocol.Regions(r).Intersect(protocol.Everywhere)
		au.noteGrant(r, []layout.Extent{{FileOff: r.Off, Len: r.Len}})
	}
}

// grants returns what the remote holders have. It may be nil.
func (au *layoutAuditor) grants() *layout.Layout {
	if !invariants {
		return nil
	}
	au.im.mu.Lock()
	defer au.im.mu.Unlock()
	return au.granted
}

// noteKeptReadable notes that the remote holders may read again what they had before a recall. The caller holds mu.
func (au *layoutAuditor) noteKeptReadable(granted *layout.Layout) {
	if invariants && granted != nil && au.granted != nil { // else they have all left since
		au.granted = granted.Share()
	}
}

// noteLeave forgets the grants after the last remote holder. The caller holds mu.
func (au *layoutAuditor) noteLeave() {
	if invariants && !au.hasRemoteHolder() {
		au.granted = nil
	}
}

// hasRemoteHolder reports whether another node has the image open. The caller holds image.mu.
func (au *layoutAuditor) hasRemoteHolder() bool {
	for _, h := range au.im.holders {
		if h.local == nil {
			return true
		}
	}
	return false
}

// checkUngranted checks RecallBeforeChange: no other node has any of r, which is about to change.
func (au *layoutAuditor) checkUngranted(r layout.Range) {
	if !invariants {
		return
	}
	au.im.mu.Lock()
	defer au.im.mu.Unlock()
	if au.granted != nil && !au.granted.Is(r, isWithheld) {
		au.violated("RecallBeforeChange: %v changes while it is granted", r)
	}
}

// checkGrants checks BlocksStay for the start of r, and returns the end of what it has checked. No
// grant of r may be made meanwhile.
func (au *layoutAuditor) checkGrants(r layout.Range) (end int64) {
	if !invariants {
		return r.End()
	}
	// Grants are read after FIEMAP, so that those which are returned in between do not count.
	return au.checkAgainstFile("granted", r, func() *layout.Layout { return au.granted }, true)
}

// checkLayout checks the layout at the start of r, which the caller has exclusively.
func (au *layoutAuditor) checkLayout(r layout.Range) {
	if invariants {
		au.checkAgainstFile("known", r, func() *layout.Layout { return au.im.layout }, false)
	}
}

// checkAgainstFile compares the start of r in the layout that claims returns, under image.mu, with FIEMAP.
func (au *layoutAuditor) checkAgainstFile(
	what string, r layout.Range, claims func() *layout.Layout, onDevice bool,
) int64 {
	if au.im.mapLoader.cold.Load() {
		return r.End()
	}
	inside := r.Intersect(layout.Range{Len: au.im.size()})
	extents, front, err := filesystem.FirstExtents(au.im.file, inside, auditExtents)
	if err == nil {
		extents, err = layout.Tile(front, extents)
	}
	if err != nil || front.Len == 0 || filesystem.CheckRunning(au.im.file) != nil {
		return r.End()
	}
	au.im.mu.Lock()
	defer au.im.mu.Unlock()
	l := claims()
	for i := 0; l != nil && i < len(extents); i++ {
		for claimed := range l.In(extents[i].Range()) {
			if is := extents[i].Clip(claimed.FileOff, claimed.End()); !au.bearsOut(is, claimed, onDevice) {
				au.violated("BlocksStay: %s as %v, but FIEMAP says %v", what, claimed, is)
			}
		}
	}
	return front.End()
}

// bearsOut reports whether I/O by the claimed extent is right for a range that is as FIEMAP says.
func (au *layoutAuditor) bearsOut(is, claimed layout.Extent, onDevice bool) bool {
	switch {
	case claimed.State == layout.Withheld:
		return true
	case claimed.State.Zero(): // ext4 may write zeroes rather than split an unwritten extent
		return is.State.Zero() || is.State == layout.Written && au.im.c.fs.Type() == filesystem.Ext4
	case onDevice && is.DevOff != claimed.DevOff:
		return false
	}
	return is.State == layout.Written || is.State == claimed.State
}

func (au *layoutAuditor) violated(format string, args ...any) {
	panic(fmt.Sprintf("invariant violated: image %s: ", au.im.path) + fmt.Sprintf(format, args...))
}

// auditImages checks all grants again and again, until the term ends. That finds blocks which
// overwrites have moved, since those pass no code of this package.
func (c *Coordinator) auditImages() {
	for ctx := c.term.Ctx; ctx.Err() == nil; _ = clock.Sleep(ctx, auditPeriod) {
		for _, im := range c.images.all() {
			for off, err := int64(0), error(nil); err == nil && im.audit.isGrantedFrom(off); {
				window := layout.Range{Off: off, Len: sharingWindow}
				err = im.locks.withShared(ctx, window, func() error { off = im.audit.checkGrants(window); return nil })
			}
		}
	}
}

// isGrantedFrom reports whether anything from off on is granted.
func (au *layoutAuditor) isGrantedFrom(off int64) bool {
	au.im.mu.Lock()
	defer au.im.mu.Unlock()
	rest := layout.Range{Off: off, Len: au.im.length - off}
	return au.granted != nil && rest.Len > 0 && !au.granted.Is(rest, isWithheld)
}

func isWithheld(s layout.State) bool { return s == layout.Withheld }
