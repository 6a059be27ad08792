package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/protocol"
)

// An image is cold from its opening until the kernel has every extent map that its I/O needs: its own, and those of
// the unfinished snapshots that it feeds or belongs to. Holders join and leave a cold image, but nothing accesses its
// data, and nothing holds one of its ranges while it waits (MapBeforeUse).

// failedMapTime is how long I/O fails with the error of an extent map before the map is read again. Nodes repeat a
// refused call within that time, so they learn of the error.
const failedMapTime = time.Second

// warmUp is one try to read the extent maps of a cold image.
type warmUp struct {
	began time.Time
	done  chan struct{}

	// Set under image.mu before done is closed.
	ended time.Time
	err   error
}

// hasMaps reports whether the kernel has the extent maps that the image needs, and does not wait for them.
func (im *image) hasMaps() bool {
	if im.view != nil {
		return im.view.HasMaps(im.c.maps.Has)
	}
	lacksMaps := func(k *reflink.Clone) bool { return !k.HasMaps() }
	return im.c.maps.Has(im.file) && !slices.ContainsFunc(im.relatedClones(), lacksMaps)
}

// relatedClones returns the clones whose files the image's I/O accesses.
func (im *image) relatedClones() []*reflink.Clone {
	if im.filledBy != nil {
		return []*reflink.Clone{im.filledBy}
	}
	return im.c.clones.Of(im.id).All
}

// runningWarmUp returns the latest try. It starts one if there is none, or that has failed some time ago.
func (im *image) runningWarmUp() *warmUp {
	im.mu.Lock()
	defer im.mu.Unlock()
	if w := im.warmUp; w != nil && (w.err == nil || time.Since(w.ended) < failedMapTime) {
		return w
	}
	w := &warmUp{began: time.Now(), done: make(chan struct{})}
	im.warmUp = w
	im.c.term.Go(func() {
		defer close(w.done)
		files := []*os.File{im.file}
		clones := im.relatedClones()
		for _, k := range clones {
			if k == im.filledBy {
				files = append(files, k.Source)
			} else {
				files = append(files, k.Target)
			}
		}
		errs := im.c.maps.AwaitAll(im.c.term.Ctx, &im.longWaits, files...)
		if im.view != nil && errs[0] == nil {
			errs[0] = im.view.AwaitMaps(im.c.term.Ctx)
		}
		err := cmp.Or(errs...)
		var cloneErr error
		if err != nil && errs[0] == nil && im.filledBy == nil && im.c.term.Ctx.Err() == nil {
			err = fmt.Errorf("it cannot be changed while %s is unreadable: %w",
				im.c.describeClone(clones[slices.Index(errs, err)-1]), err)
			cloneErr = err
		}
		im.mu.Lock()
		defer im.mu.Unlock()
		im.cloneErr = cloneErr
		w.ended = time.Now()
		w.err = err
		if err == nil {
			im.startLoadingLocked() // first: LoadBeforeChange holds only once loading has started
			im.cold.Store(false)
		} else if im.c.term.Ctx.Err() == nil {
			im.c.opts.Log.Warn("cannot read the extent map", "image", im.path, "err", err)
		}
	})
	return w
}

// cloneError returns an error if the kernel has the image's own extent map, but could not read the map of a clone.
func (im *image) cloneError() error {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.cloneErr
}

// awaitWarm waits until the image is no longer cold. The caller holds no lock and no range.
func (im *image) awaitWarm(ctx context.Context) error {
	if !im.cold.Load() {
		return nil
	}
	w := im.runningWarmUp()
	if err := im.c.maps.AwaitEvent(ctx, w.done); err != nil {
		return err
	}
	return w.err
}

// admitIO is awaitWarm for I/O. It refuses a node's call at once, with protocol.ErrLoading: the waiting calls of one
// image would take all of the node's workers and connection slots. A node's call names the node or has a deadline.
func (im *image) admitIO(ctx context.Context, call protocol.Call) error {
	if !im.cold.Load() {
		return nil
	}
	if _, limited := ctx.Deadline(); !limited && call.Once.Node == "" {
		return catalog.Explain(im.name(), "access", im.awaitWarm(ctx))
	}
	w := im.runningWarmUp()
	select {
	case <-w.done:
		return catalog.Explain(im.name(), "access", w.err)
	default: // after ErrLoading the node would hold back the image's reads too
		return catalog.Explain(im.name(), "access", cmp.Or(im.cloneError(), protocol.ErrLoading))
	}
}

// admitRead is admitIO for a call that changes nothing, and so can do without an unreadable map of a clone.
func (im *image) admitRead(ctx context.Context, call protocol.Call) error {
	cloneFailed := func() bool { return im.cloneError() != nil }
	if !im.cold.Load() || cloneFailed() {
		return nil
	}
	if err := im.admitIO(ctx, call); err != nil && !cloneFailed() {
		return err
	}
	return nil
}

// admitCopy is admitIO for both images of a copy. ErrLoading always concerns the call's own image, the target.
func admitCopy(ctx context.Context, call protocol.Call, source, target *image) error {
	if err := target.admitIO(ctx, call); err != nil {
		return err
	}
	err := source.admitIO(ctx, call)
	if errors.Is(err, protocol.ErrLoading) {
		return fmt.Errorf("the source %s is not ready: %w", source.name(), protocol.ErrUnsent)
	}
	return err
}

// enterIO is enterImage for a call that accesses the image's data: see admitIO.
func (c *Coordinator) enterIO(ctx context.Context, call protocol.Call) (*image, error) {
	return c.enterAdmitted(ctx, call, (*image).admitIO)
}

// enterRead is enterIO for a call that changes nothing: see admitRead.
func (c *Coordinator) enterRead(ctx context.Context, call protocol.Call) (*image, error) {
	return c.enterAdmitted(ctx, call, (*image).admitRead)
}

func (c *Coordinator) enterAdmitted(
	ctx context.Context, call protocol.Call, admit func(*image, context.Context, protocol.Call) error,
) (*image, error) {
	im, err := c.enterImage(call)
	if err != nil {
		return nil, err
	}
	if err := admit(im, ctx, call); err != nil {
		c.term.Exit(&err)
		return nil, err
	}
	return im, nil
}

// WaitingImages returns since when the I/O of open images has waited for an extent map, by their paths. An image of a
// snapshot has its protocol.SnapshotPath. It only reads memory.
func (c *Coordinator) WaitingImages() map[string]time.Time {
	waiting := map[string]time.Time{}
	for _, im := range c.images.all() {
		im.mu.Lock()
		if w := im.warmUp; w != nil && w.ended.IsZero() && im.cloneErr == nil {
			waiting[im.path] = w.began
		}
		im.mu.Unlock()
	}
	return waiting
}

// describeClone names the target of a clone for a message. The caller holds no lock.
func (c *Coordinator) describeClone(k *reflink.Clone) string {
	for name, clones := range c.snapshots.Unfinished() {
		if slices.Contains(clones, k) {
			return "the unfinished snapshot " + name
		}
	}
	return "an unfinished copy"
}
