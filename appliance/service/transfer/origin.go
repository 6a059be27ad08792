package transfer

import (
	"bytes"
	"context"
	"errors"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/datapath/layout"
)

// An import can begin as a clone of another image, its origin. It then writes only the blocks that differ, and so goes
// on sharing the rest. Every byte is compared or discarded, so the origin's content decides only the space.

// ErrOrigin means that an import has failed, and may succeed without its origin.
var ErrOrigin = api.Errorf(api.Failed, "the import cannot be based on another image")

const (
	compareBlock = 4096
	maxClearing  = 16 // holes that are cleared at once
)

type originKey struct{}

// WithOrigin makes a thin import begin as a clone of the image at a path of its volume. The caller must fill the
// import through its Overlay.
func WithOrigin(ctx context.Context, path string) context.Context {
	return context.WithValue(ctx, originKey{}, path)
}

func (t *imageTransfer) cloneOrigin(ctx context.Context, origin string) error {
	t.cloned = true
	err := t.io.Clone(ctx, origin, t.workPath)
	if err == nil {
		err = t.io.Resize(ctx, t.workPath, t.request.Size, true)
	}
	return t.blameOrigin(err)
}

func (t *imageTransfer) blameOrigin(err error) error {
	if err == nil || errors.Is(err, unix.ENOSPC) || errors.Is(err, context.Canceled) {
		return err
	}
	t.svc.deps.Log.Warn(ErrOrigin.Message, "image", t.request.Image, "error", err)
	return ErrOrigin
}

// Overlay fills an import that began as a clone. Each byte must be passed to Update or to Clear.
type Overlay struct{ t *imageTransfer }

// Overlay returns nil unless the transfer runs, and began as a clone.
func (svc *Service) Overlay(id string) *Overlay {
	if t, err := svc.registry.find(id); err == nil && t.cloned {
		return &Overlay{t}
	}
	return nil
}

// Update writes the blocks of p that differ. Concurrent calls must not overlap.
func (o *Overlay) Update(ctx context.Context, p []byte, off int64) error {
	present := make([]byte, len(p))
	if err := o.t.export.Read(ctx, present, off); err != nil {
		return o.t.blameOrigin(err)
	}
	var differing layout.Ranges
	for at := int64(0); at < int64(len(p)); at += compareBlock {
		n := min(compareBlock, int64(len(p))-at)
		if !bytes.Equal(p[at:][:n], transferZeroes[:n]) {
			o.t.written.add(off+at, n) // or makeSparse would discard an equal block
		}
		if !bytes.Equal(p[at:][:n], present[at:][:n]) {
			differing = differing.Append(layout.Range{Off: at, Len: n})
		}
	}
	for _, r := range differing {
		if err := o.t.export.Write(ctx, p[r.Off:r.End()], off+r.Off, false); err != nil {
			return o.t.blameOrigin(err)
		}
	}
	return nil
}

// Clear makes the ranges read as zeroes, as far as they are within the image.
func (o *Overlay) Clear(ctx context.Context, holes layout.Ranges) error {
	clearing, ctx := errgroup.WithContext(ctx)
	clearing.SetLimit(maxClearing)
	for _, r := range holes.Intersect(layout.Span(0, o.t.point.Size)) {
		clearing.Go(func() error { return o.clearRange(ctx, r) })
	}
	return clearing.Wait()
}

// clearRange discards only whole allocation units, because zeroing a part of a unit would unshare the unit.
func (o *Overlay) clearRange(ctx context.Context, r layout.Range) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	unit := o.t.v.AllocationUnit()
	whole := layout.Span(roundUp(r.Off, unit), r.End()/unit*unit)
	for _, edge := range (layout.Ranges{r}).Subtract(whole) {
		if err := o.Update(ctx, make([]byte, edge.Len), edge.Off); err != nil {
			return err
		}
	}
	if len(whole) == 0 {
		return nil
	}
	return o.t.blameOrigin(o.t.export.image.Discard(whole[0].Off, whole[0].Len))
}
