package coordinator

import (
	"context"
	"os"
	"strconv"
	"time"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/extent"
	"lunar/datapath/coordinator/internal/layoutmem"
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
//     not be. A region with such a range does not count as forgotten, and is described only after a commit.

const (
	forgetWindows    = 256 // of an image
	minWindowExtents = 3   // forgetting fewer would free nothing

	maxDescribedUnmap = 16 << 20
	lookupExtents     = 64 // that layoutAt reads
)

// layoutForgetting is what an image knows of the forgotten parts of its layout. image.mu guards it.
type layoutForgetting struct {
	allowed   bool       // the image is published, so nobody reads its layout without mu
	begun     bool       // a window has been forgotten
	next      int64      // index of the window that is examined next
	uncertain extent.Set // regions in which something is Withheld for another reason

	late recentRegions // whose description has just made a write late
}

// recordWithheld notes those of the extents that have entered the layout as Withheld.
func (f *layoutForgetting) recordWithheld(extents []layout.Extent) {
	for _, e := range extents {
		if e.State == layout.Withheld {
			f.uncertain.Add(protocol.Regions(e.Range()))
		}
	}
}

// recordDescribed follows a change of r in the layout. It ends the uncertainty of r's regions if none of them has anything
// Withheld. The caller holds mu.
func (im *image) recordDescribed(r layout.Range) {
	r = protocol.Regions(r)
	if f := &im.forgetting; f.uncertain.Overlaps(r) && im.layout.Is(r, isDescribed) {
		f.uncertain.Remove(r)
	}
}

// allowForgetting is called once the image has been opened.
func (im *image) allowForgetting() {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.forgetting.allowed = true
	im.forgetting.late.recent = map[int64]time.Time{}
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
	if !im.forgetting.begun { // not under mu, which the lanes take
		go im.c.opts.Log.Info("the layout cache has reached its limit; evicting entries", "image", im.path)
	}
	im.forgetting.begun = true
	im.layout = im.layout.Withhold(r)
	im.accountLayout()
}

// withheldIsForgotten reports whether all that is Withheld in r has only been forgotten. The caller holds mu.
func (im *image) withheldIsForgotten(r layout.Range) bool {
	return im.forgetting.begun && !im.forgetting.uncertain.Overlaps(r) && !im.load.left.Overlaps(r)
}

// canDescribe reports whether describeForgotten has work in r. The caller holds mu.
func (im *image) canDescribe(r layout.Range) bool {
	f := &im.forgetting
	return f.begun && !im.layout.Is(r, isDescribed) && !im.load.left.Overlaps(protocol.Regions(r)) &&
		f.late.settled(protocol.Regions(r).Off, time.Now())
}

func isDescribed(s layout.State) bool { return s != layout.Withheld }

// describeForgotten reads the extents of r's regions again before a write, which could otherwise neither overwrite in place
// nor fill its unit. They may be forgotten again at once. If that work makes the write late, its next try goes without.
// The caller holds no range of the image.
func (im *image) describeForgotten(ctx context.Context, wait changeWait, r layout.Range) error {
	im.mu.Lock()
	due := im.canDescribe(r)
	im.mu.Unlock()
	if !due {
		return nil
	}
	r = protocol.Regions(r)
	err := im.change(ctx, r, func() (effect.Kind, error) {
		im.mu.Lock()
		defer im.mu.Unlock()
		if im.withheldIsForgotten(r) {
			return effect.Committed, nil
		}
		return effect.Remapped, nil
	})
	if wait.over() {
		im.mu.Lock()
		defer im.mu.Unlock()
		im.forgetting.late.record(r, time.Now())
	}
	return err
}

// describeForUnmap is describeForgotten for an unmap, which would take forgotten holes for data. Of a long range it
// describes only the ends, where the unmap might write zeroes.
func (im *image) describeForUnmap(ctx context.Context, wait changeWait, r layout.Range) error {
	if r.Len <= maxDescribedUnmap {
		return im.describeForgotten(ctx, wait, r)
	}
	if err := im.describeForgotten(ctx, wait, layout.Range{Off: r.Off, Len: 1}); err != nil {
		return err
	}
	return im.describeForgotten(ctx, wait, layout.Range{Off: r.End() - 1, Len: 1})
}

// layoutAt returns a layout that describes off and a few more extents, even if the image's own layout has forgotten them.
// It serves only to tell holes from data.
func (im *image) layoutAt(ctx context.Context, off int64) (l *layout.Layout, err error) {
	im.mu.Lock()
	l = im.layout
	window := layout.Range{Off: off / layout.Sector * layout.Sector, Len: sharingWindow}.Intersect(layout.Range{Len: l.Size()})
	if !im.withheldIsForgotten(window) {
		window = window.Intersect(protocol.Regions(layout.Range{Off: off, Len: 1}))
	}
	forgotten := im.withheldIsForgotten(window) && l.Is(layout.Range{Off: off, Len: 1}, isWithheld)
	im.mu.Unlock()
	if !forgotten {
		return l, nil
	}
	err = im.withShared(ctx, window, func() error {
		extents, front, err := filesystem.FirstExtents(im.file, window, lookupExtents)
		if err == nil {
			l, err = l.Replace(front, extents)
		}
		return filesystem.AsReadError(err)
	})
	return l, err
}

// hasOnlyForgotten reports whether the layout withholds something, and has only forgotten it.
func (im *image) hasOnlyForgotten() bool {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.withheldIsForgotten(protocol.Everywhere) && im.layout.Bytes(layout.Withheld) > 0
}

// readWholeLayout returns what the layout would be without forgetting. The caller has frozen all of the image.
func (im *image) readWholeLayout() (*layout.Layout, error) {
	extents, size, err := im.readMapping(protocol.Everywhere, effect.None)
	if err != nil {
		return nil, err
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	return layout.New(layout.Sectors(size), im.fork.spare.Restrict(extents))
}

// MaxLayoutMemory limits the layouts of all coordinators of the process, in bytes.
const MaxLayoutMemory = 24 << 20

var nodeBudget = layoutmem.New(layoutLimit(), settleTime)

func layoutLimit() int64 {
	if n, err := strconv.ParseInt(os.Getenv("LUNAR_LAYOUT_MEMORY"), 10, 64); invariants && err == nil {
		return n // lets tests reach the limit with small images
	}
	return MaxLayoutMemory
}

// LayoutMemory returns the bytes that the coordinators of this process use for the layouts of open images.
func LayoutMemory() int64 { return nodeBudget.Total() }

// accountLayout follows a change of the layout or of the grants. The caller holds mu.
func (im *image) accountLayout() {
	if im.account == nil {
		im.account = nodeBudget.Open(im, (*image).forgetWindow)
	}
	own := im.layout.Memory()
	all := own + im.table.Memory() + im.fork.spare.Memory() + im.load.left.Memory() + im.forgetting.uncertain.Memory() +
		im.saver.Load().Memory()
	nodeBudget.Record(im.account, own, all)
}
