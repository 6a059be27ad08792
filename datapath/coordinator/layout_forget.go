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
	im      *image
	account *layoutmem.Account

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
// Withheld. The caller holds image.mu.
func (f *layoutForgetting) recordDescribed(r layout.Range) {
	r = protocol.Regions(r)
	if f.uncertain.Overlaps(r) && f.im.layout.Is(r, isDescribed) {
		f.uncertain.Remove(r)
	}
}

// allow is called once the image has been opened.
func (f *layoutForgetting) allow() {
	f.im.mu.Lock()
	defer f.im.mu.Unlock()
	f.allowed = true
	f.late.recent = map[int64]time.Time{}
	f.accountLayout()
}

// forgetWindow forgets the next window that has at least the average number of extents, and reports whether there was one.
func (f *layoutForgetting) forgetWindow() bool {
	f.im.mu.Lock()
	defer f.im.mu.Unlock()
	if !f.allowed {
		return false
	}
	length := protocol.Regions(layout.Range{Len: f.im.layout.Size()/forgetWindows + 1}).Len
	windows := f.im.layout.Size()/length + 1
	dense := max(minWindowExtents, f.im.layout.Len()/int(windows))
	for range windows {
		window := layout.Range{Off: f.next % windows * length, Len: length}
		f.next++
		if f.im.layout.LenIn(window) >= dense {
			f.forget(window)
			return true
		}
	}
	return false
}

// forget forgets r. The caller holds image.mu.
func (f *layoutForgetting) forget(r layout.Range) {
	if !f.begun { // not under mu, which the lanes take
		go f.im.c.opts.Log.Info("the layout cache has reached its limit; evicting entries", "image", f.im.path)
	}
	f.begun = true
	f.im.layout = f.im.layout.Withhold(r)
	f.accountLayout()
}

// withheldIsForgotten reports whether all that is Withheld in r has only been forgotten. The caller holds image.mu.
func (f *layoutForgetting) withheldIsForgotten(r layout.Range) bool {
	return f.begun && !f.uncertain.Overlaps(r) && !f.im.load.left.Overlaps(r)
}

// canDescribe reports whether describeForgotten has work in r. The caller holds image.mu.
func (f *layoutForgetting) canDescribe(r layout.Range) bool {
	return f.begun && !f.im.layout.Is(r, isDescribed) && !f.im.load.left.Overlaps(protocol.Regions(r)) &&
		f.late.settled(protocol.Regions(r).Off, time.Now())
}

func isDescribed(s layout.State) bool { return s != layout.Withheld }

// describeForgotten reads the extents of r's regions again before a write, which could otherwise neither overwrite in place
// nor fill its unit. They may be forgotten again at once. If that work makes the write late, its next try goes without.
// The caller holds no range of the image.
func (f *layoutForgetting) describeForgotten(ctx context.Context, wait changeWait, r layout.Range) error {
	f.im.mu.Lock()
	due := f.canDescribe(r)
	f.im.mu.Unlock()
	if !due {
		return nil
	}
	r = protocol.Regions(r)
	err := f.im.change(ctx, r, func() (effect.Kind, error) {
		f.im.mu.Lock()
		defer f.im.mu.Unlock()
		if f.withheldIsForgotten(r) {
			return effect.Committed, nil
		}
		return effect.Remapped, nil
	})
	if wait.over() {
		f.im.mu.Lock()
		defer f.im.mu.Unlock()
		f.late.record(r, time.Now())
	}
	return err
}

// describeForUnmap is describeForgotten for an unmap, which would take forgotten holes for data. Of a long range it
// describes only the ends, where the unmap might write zeroes.
func (f *layoutForgetting) describeForUnmap(ctx context.Context, wait changeWait, r layout.Range) error {
	if r.Len <= maxDescribedUnmap {
		return f.describeForgotten(ctx, wait, r)
	}
	if err := f.describeForgotten(ctx, wait, layout.Range{Off: r.Off, Len: 1}); err != nil {
		return err
	}
	return f.describeForgotten(ctx, wait, layout.Range{Off: r.End() - 1, Len: 1})
}

// layoutAt returns a layout that describes off and a few more extents, even if the image's own layout has forgotten them.
// It serves only to tell holes from data.
func (f *layoutForgetting) layoutAt(ctx context.Context, off int64) (l *layout.Layout, err error) {
	f.im.mu.Lock()
	l = f.im.layout
	window := layout.Range{Off: off / layout.Sector * layout.Sector, Len: sharingWindow}.Intersect(layout.Range{Len: l.Size()})
	if !f.withheldIsForgotten(window) {
		window = window.Intersect(protocol.Regions(layout.Range{Off: off, Len: 1}))
	}
	forgotten := f.withheldIsForgotten(window) && l.Is(layout.Range{Off: off, Len: 1}, isWithheld)
	f.im.mu.Unlock()
	if !forgotten {
		return l, nil
	}
	err = f.im.locks.withShared(ctx, window, func() error {
		extents, front, err := filesystem.FirstExtents(f.im.file, window, lookupExtents)
		if err == nil {
			l, err = l.Replace(front, extents)
		}
		return filesystem.AsReadError(err)
	})
	return l, err
}

// hasOnlyForgotten reports whether the layout withholds something, and has only forgotten it.
func (f *layoutForgetting) hasOnlyForgotten() bool {
	f.im.mu.Lock()
	defer f.im.mu.Unlock()
	return f.withheldIsForgotten(protocol.Everywhere) && f.im.layout.Bytes(layout.Withheld) > 0
}

// readWholeLayout returns what the layout would be without forgetting. The caller has frozen all of the image.
func (f *layoutForgetting) readWholeLayout() (*layout.Layout, error) {
	extents, size, err := f.im.readMapping(protocol.Everywhere, effect.None)
	if err != nil {
		return nil, err
	}
	f.im.mu.Lock()
	defer f.im.mu.Unlock()
	return layout.New(layout.Sectors(size), f.im.fork.spare.Restrict(extents))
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

// accountLayout follows a change of the layout or of the grants. The caller holds image.mu.
func (f *layoutForgetting) accountLayout() {
	if f.account == nil {
		f.account = nodeBudget.Open(f.im, func(of *image) bool { return of.forgetting.forgetWindow() })
	}
	own := f.im.layout.Memory()
	all := own + f.im.table.Memory() + f.im.fork.spare.Memory() + f.im.load.left.Memory() + f.uncertain.Memory() +
		f.im.saver.writer.Load().Memory()
	nodeBudget.Record(f.account, own, all)
}
