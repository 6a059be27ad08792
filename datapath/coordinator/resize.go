package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/namespace"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

var errShrinkInUse = fmt.Errorf("shrink: %w: unmap it from its targets first", ErrInUse)

// Resize changes an image's size. An open image can grow but not shrink (ErrInUse). Cutting off
// data needs force (ErrHoldsData).
func (c *Coordinator) Resize(ctx context.Context, m protocol.Meta, p string, size int64, force bool) error {
	if err := namespace.CheckSizeLimits(size); err != nil {
		return catalog.Explain(p, "resize", err)
	}
	return c.vol.ChangeImage(ctx, m, p, "resize", func() error {
		if err := c.departures.AwaitSeals(ctx, p); err != nil {
			return err
		}
		f, st, err := c.names.OpenSettled(p)
		if err != nil {
			return err
		}
		defer func() { _ = f.Close() }()
		if err := c.departures.Admit(st.ID); err != nil {
			return err
		}
		done, err := catalog.HasKey(f, catalog.SizeAttribute, m.Key)
		im := c.images.find(st.ID)
		switch {
		case err != nil:
			return err
		case m.Retry && done: // keep later changes
			return filesystem.SyncFile(f)
		case im == nil && !c.maps.Has(f):
			return c.vol.RepeatAfter(func() error { return c.maps.Await(ctx, f) })
		case im != nil && im.shrunk != nil:
			return imageAccess{c}.AwaitShrinks(ctx, []string{im.name()})
		case size < st.Size && im != nil:
			return cmp.Or(c.defragmenter.Yield(ctx, p), errShrinkInUse)
		case im != nil:
			return c.besideNamespace(ctx, im, func() error { return im.grow(ctx, size, m.Key) })
		}
		many, err := c.fs.HasManyExtents(f)
		if err != nil {
			return err
		}
		if !many && (size >= st.Size || !c.clones.IsCloned(st.ID) && !c.vol.Chains.Has(st.ID)) {
			return c.resizeClosed(f, st, size, m.Key, force)
		}
		if im, err = c.openImage(p); err != nil {
			return err
		}
		if size >= st.Size {
			return c.besideNamespace(ctx, im, func() error { return im.grow(ctx, size, m.Key) })
		}
		im.shrunk = make(chan struct{})
		im.shrinking.Store(true)
		defer func() { im.shrinking.Store(false); close(im.shrunk); im.shrunk = nil }()
		shrink := func(ctx context.Context) error { return im.shrink(ctx, size, m.Key, force) }
		return c.besideNamespace(ctx, im, func() error {
			return im.despiteSnapshots(ctx, im.tailRange(size), false, shrink)
		})
	})
}

// AwaitShrinks returns nil if none of the images at paths is being shrunk, which holds it for long.
// Else it waits for that as RepeatAfter does. The caller holds NamesMu.
func (h imageAccess) AwaitShrinks(ctx context.Context, paths []string) error {
	for _, im := range h.c.images.all() {
		if shrunk := im.shrunk; shrunk != nil && slices.Contains(paths, im.name()) {
			return h.c.vol.RepeatAfter(func() error {
				select {
				case <-shrunk: // at the latest with the term
					return nil
				case <-ctx.Done():
					return fmt.Errorf("image %s is being shrunk: %w: %w", im.name(), ErrInUse, ctx.Err())
				}
			})
		}
	}
	return nil
}

// resizeClosed resizes a file that is not open. The caller holds NamesMu.
func (c *Coordinator) resizeClosed(f *os.File, st protocol.Stat, size int64, key protocol.Key, force bool) error {
	if err := c.prepareClosedResize(f, st, size); err != nil {
		return err
	}
	if err := c.checkCut(f, st.Size, size, force); err != nil {
		return err
	}
	return c.setSize(st.ID, f, st.Size, size, key)
}

// checkCut refuses a resize that would cut off data, unless it is forced.
func (c *Coordinator) checkCut(f *os.File, from, to int64, force bool) error {
	if force {
		return nil
	}
	if err := catalog.CheckNoData(f, from, to, func() error { return c.term.CheckActive(c.term.Ctx) }); err != nil {
		return err
	}
	return filesystem.AsReadError(c.fs.ConfirmZeroes(f, layout.Range{Off: to, Len: from - to}))
}

// grow makes an open image larger, unless a write has done so meanwhile.
func (im *image) grow(ctx context.Context, size int64, key protocol.Key) error {
	if err := im.mapLoader.await(ctx); err != nil {
		return err
	}
	return im.resize(ctx, im.tailRange(size), func() (effect.Kind, error) {
		if size < im.size() {
			return effect.None, nil
		}
		return effect.Remapped, im.c.setSize(im.id, im.file, im.size(), size, key)
	})
}

// shrinkStep is the number of extents that a shrink cuts off in one call. The end of the term, a look at
// the file and the other owners of these blocks wait for that.
const shrinkStep = 1024

// shrink truncates an image that has been opened only for that, and that no holder can join. It cuts
// from the end, so one that is interrupted leaves a size in between, and all data before that.
func (im *image) shrink(ctx context.Context, size int64, key protocol.Key, force bool) error {
	if err := im.mapLoader.await(ctx); err != nil {
		return err
	}
	clone, done, err := im.saver.prepareSaveByCloning(ctx, im.tailRange(size))
	if err != nil {
		return err
	}
	defer done()
	return im.resize(ctx, im.tailRange(size), func() (effect.Kind, error) {
		protocol.ReportLongWork(ctx)
		im.c.fs.CrashPoint("shrinking")
		if err := im.c.checkCut(im.file, im.size(), size, force); err != nil {
			return effect.None, err
		}
		if err := im.preserveForUnmap(ctx, im.tailRange(size), clone); err != nil {
			return effectOfFailedSave(clone), err
		}
		cuts, err := im.planCuts(size)
		if err != nil {
			return effectOfFailedSave(clone), err
		}
		return im.cutInSteps(cuts, key)
	})
}

// planCuts returns size and the sizes on the way to it, in ascending order. Those are whole blocks.
func (im *image) planCuts(size int64) (cuts []int64, err error) {
	for end := im.size(); size < end; {
		_, front, err := filesystem.FirstExtents(im.file, layout.Range{Off: size, Len: end - size}, shrinkStep)
		if err = errors.Join(filesystem.AsReadError(err), im.c.term.CheckActive(im.c.term.Ctx)); err != nil {
			return nil, err
		}
		cuts, size = append(cuts, size), front.End()
	}
	return cuts, nil
}

// cutInSteps gives the image each of these sizes, the last one first. Only the final size gets the key,
// so a retry goes on from any other.
func (im *image) cutInSteps(cuts []int64, key protocol.Key) (effect.Kind, error) {
	for _, size := range slices.Backward(cuts[1:]) {
		if err := im.c.setSize(im.id, im.file, im.size(), size, protocol.Key{}); err != nil {
			return effect.Remapped, err
		}
		im.mu.Lock()
		err := im.replaceExtents(size, layout.Range{}, nil)
		im.mu.Unlock()
		if err != nil {
			return effect.Remapped, err
		}
		if im.c.term.Ctx.Err() != nil {
			return effect.None, term.ErrEnded // the layout is right, and reading it again would hold the successor up
		}
	}
	return effect.Remapped, im.c.setSize(im.id, im.file, im.size(), cuts[0], key)
}
