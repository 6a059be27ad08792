package coordinator

import (
	"context"
	"errors"
	"os"

	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// isCloned reports whether FIEMAP may show blocks of the image as unshared that a clone has yet to
// get. Ask before FIEMAP, and with a range of the image held.
func (im *image) isCloned() bool { return im.c.clones.IsCloned(im.id) }

// preserveForWrite gives r to all clones of the image and to its chain, so that it may be written (CloneBeforeChange,
// SaveBeforeChange). The caller holds r.
func (im *image) preserveForWrite(r layout.Range) error {
	if err := im.c.clones.Preserve(im.id, r, true); err != nil {
		return err
	}
	return im.saver.save(r)
}

// preserveForUnmap is preserveForWrite for a change that leaves holes as they are. The caller has r exclusively. With
// clone, the result of prepareSaveByCloning, blocks of r may be shared afterwards, also after an error.
func (im *image) preserveForUnmap(ctx context.Context, r layout.Range, clone bool) error {
	if err := im.c.clones.Preserve(im.id, r, false); err != nil {
		return err
	}
	return im.saver.saveData(ctx, r, clone)
}

// preserveAhead does the bulk of the clones' work for a large r, before the caller holds it.
func (im *image) preserveAhead(ctx context.Context, r layout.Range) error {
	if err := im.c.term.AwaitBarrier(ctx); err != nil {
		return err
	}
	return im.c.clones.Preserve(im.id, r, false)
}

// completeRange makes r of an image of an unfinished snapshot readable. It does nothing for others.
func (im *image) completeRange(r layout.Range) error {
	for r.Len > 0 {
		front, err := im.completeFront(r)
		if err == nil && front != r && im.c.term.Ctx.Err() != nil {
			err = term.ErrEnded
		}
		if err != nil {
			return err
		}
		r = layout.Range{Off: front.End(), Len: r.Len - front.Len}
	}
	return nil
}

// completeFront is one step of completeRange, and returns the start of r that is readable then.
func (im *image) completeFront(r layout.Range) (front layout.Range, err error) {
	if im.filledBy == nil {
		return r, nil
	}
	return im.filledBy.CompleteFront(r, reflink.StepExtents)
}

// CloneFile makes the empty target of BuildFile a clone of source, which may be open as an image. The caller
// holds NamesMu, which is released meanwhile. The work goes on if the caller has given up,
// whose retry then finds the result, but not beyond the term.
func (h imageAccess) CloneFile(ctx context.Context, source, target *os.File) error {
	c := h.c
	k, err := c.clones.New(source, target)
	if err = errors.Join(err, c.fs.ProbeReflink()); err != nil {
		return err
	}
	defer k.Stop()
	if many, _ := c.fs.HasManyExtents(source); many {
		c.vol.Tree.Stage(target)
	}
	if im := c.images.find(k.From); im != nil && !im.readOnly {
		start := func() (effect.Kind, error) { return effect.Shared, k.Start() }
		err = c.besideNamespace(ctx, im, func() error { return im.change(ctx, protocol.Everywhere, start) })
	} else {
		err = k.Start()
	}
	if err == nil {
		protocol.ReportLongWork(ctx)
		err = c.vol.WithoutNames(func() error { return k.FinishWhenWarm(c.term.Ctx) })
	}
	return err
}
