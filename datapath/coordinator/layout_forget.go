package coordinator

import (
	"context"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// To save memory, the coordinator forgets a window of a layout by marking it Withheld, as after a failed write. That is
// safe at any moment: Withheld claims nothing, and holders keep their grants, which the range table still recalls.
//
//   - RecallBeforeDescribing: only a change describes a forgotten range again. The new extents may allow less than the
//     grants do, for example while the image is being cloned. Without the recall, a fill could then replace a block
//     that a local holder is overwriting.
//   - FailedIsNotForgotten: a forgotten range is durable, so other nodes may read it. The range of a failed write may
//     not be. A region that has had such a range never counts as forgotten.

const (
	forgetWindows    = 256 // of an image
	minWindowExtents = 3   // forgetting fewer would free nothing
)

// layoutForgetting is what an image knows of the forgotten parts of its layout. image.mu guards it.
type layoutForgetting struct {
	allowed   bool        // the image is published, so nobody reads its layout without mu
	begun     bool        // a window has been forgotten
	next      int64       // index of the window that is examined next
	uncertain spareRanges // regions in which something was Withheld for another reason
}

// recordWithheld notes the extents that enter the layout as Withheld.
func (f *layoutForgetting) recordWithheld(extents []layout.Extent) {
	for _, e := range extents {
		if e.State == layout.Withheld {
			f.uncertain.add(protocol.Regions(e.Range()))
		}
	}
}

// allowForgetting is called once the image has been opened.
func (im *image) allowForgetting() {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.forgetting.allowed = true
	im.accountLayout()
}

// forgetWindow forgets the next window that has at least the average number of extents, and reports whether there was one.
func (im *image) forgetWindow() bool {
	im.mu.Lock()
	defer im.mu.Unlock()
	if !im.forgetting.allowed {
		return false
	}
	length := protocol.Regions(layout.Range{Len: im.layout.Size()/forgetWindows + 1}).Len
	windows := im.layout.Size()/length + 1
	dense := max(minWindowExtents, im.layout.Len()/int(windows))
	f := &im.forgetting
	for range windows {
		window := layout.Range{Off: f.next % windows * length, Len: length}
		f.next++
		if im.layout.LenIn(window) >= dense {
			im.forget(window)
			return true
		}
	}
	return false
}

// forget forgets r. The caller holds mu.
func (im *image) forget(r layout.Range) {
	im.forgetting.begun = true
	im.layout = im.layout.Withhold(r)
	im.accountLayout()
}

// withheldIsForgotten reports whether all that is Withheld in r has only been forgotten. The caller holds mu.
func (im *image) withheldIsForgotten(r layout.Range) bool {
	return im.forgetting.begun && !im.forgetting.uncertain.overlaps(r) && !im.load.left.overlaps(r)
}

// canDescribe reports whether describeForgotten has work in r. The caller holds mu.
func (im *image) canDescribe(r layout.Range) bool {
	return im.withheldIsForgotten(protocol.Regions(r)) && !im.layout.Is(r, func(s layout.State) bool { return !isWithheld(s) })
}

// describeForgotten reads the extents of r's regions again before a write, which could otherwise neither overwrite in place
// nor fill its unit. They may be forgotten again at once. The caller holds no range of the image.
func (im *image) describeForgotten(ctx context.Context, r layout.Range) error {
	due := func() bool {
		im.mu.Lock()
		defer im.mu.Unlock()
		return im.canDescribe(r)
	}
	if !due() {
		return nil
	}
	return im.change(ctx, protocol.Regions(r), func() (mappingEffect, error) {
		if !due() { // a write may have failed meanwhile
			return effectNone, nil
		}
		return effectCommitted, nil
	})
}

// layoutAt returns a layout that describes off and what follows it, even if the image's own layout has forgotten that.
func (im *image) layoutAt(ctx context.Context, off int64) (l *layout.Layout, err error) {
	at := protocol.Regions(layout.Range{Off: off, Len: 1})
	im.mu.Lock()
	l = im.layout
	forgotten := im.canDescribe(at)
	im.mu.Unlock()
	if !forgotten {
		return l, nil
	}
	window := layout.Range{Off: at.Off, Len: sharingWindow}.Intersect(layout.Range{Len: l.Size()})
	err = im.freezeMapping(ctx, window, func() error {
		im.mu.Lock()
		l = im.layout
		if !im.withheldIsForgotten(window) {
			window = window.Intersect(at)
		}
		forgotten = im.withheldIsForgotten(window)
		im.mu.Unlock()
		if !forgotten {
			return nil
		}
		extents, front, err := filesystem.FirstExtents(im.file, window, maxFrozenExtents)
		if err == nil {
			l, err = l.Replace(front, extents)
		}
		return filesystem.AsReadError(err)
	})
	return l, err
}
