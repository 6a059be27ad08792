package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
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

// extentMapLoader has the extent maps of an image read.
type extentMapLoader struct {
	im        *image
	cold      atomic.Bool
	longWaits atomic.Int32 // long reads of extent maps that the latest try waits for

	// Guarded by image.mu.
	latest   *warmUp // nil unless the image was opened cold
	cloneErr error   // why only the extent map of an unfinished clone is missing; may be nil
}

// hasMaps reports whether the kernel has the extent maps that the image needs, and does not wait for them.
func (wm *extentMapLoader) hasMaps() bool {
	if wm.im.view != nil {
		return wm.im.view.HasMaps(wm.im.c.maps.Has)
	}
	lacksMaps := func(k *reflink.Clone) bool { return !k.HasMaps() }
	return wm.im.c.maps.Has(wm.im.file) && !slices.ContainsFunc(wm.relatedClones(), lacksMaps)
}

// relatedClones returns the clones whose files the image's I/O accesses.
func (wm *extentMapLoader) relatedClones() []*reflink.Clone {
	if wm.im.filledBy != nil {
		return []*reflink.Clone{wm.im.filledBy}
	}
	return wm.im.c.clones.Of(wm.im.id).All
}

// runningWarmUp returns the latest try. It starts one if there is none, or that has failed some time ago.
func (wm *extentMapLoader) runningWarmUp() *warmUp {
	wm.im.mu.Lock()
	defer wm.im.mu.Unlock()
	if w := wm.latest; w != nil && (w.err == nil || time.Since(w.ended) < failedMapTime) {
		return w
	}
	w := &warmUp{began: time.Now(), done: make(chan struct{})}
	wm.latest = w
	wm.im.c.term.Go(func() {
		defer close(w.done)
		files := []*os.File{wm.im.file}
		clones := wm.relatedClones()
		for _, k := range clones {
			if k == wm.im.filledBy {
				files = append(files, k.Source)
			} else {
				files = append(files, k.Target)
			}
		}
		errs := wm.im.c.maps.AwaitAll(wm.im.c.term.Ctx, &wm.longWaits, files...)
		if wm.im.view != nil && errs[0] == nil {
			errs[0] = wm.im.view.AwaitMaps(wm.im.c.term.Ctx)
		}
		err := cmp.Or(errs...)
		var cloneErr error
		if err != nil && errs[0] == nil && wm.im.filledBy == nil && wm.im.c.term.Ctx.Err() == nil {
			err = fmt.Errorf("it cannot be changed while %s is unreadable: %w",
				wm.im.c.describeClone(clones[slices.Index(errs, err)-1]), err)
			cloneErr = err
		}
		wm.im.mu.Lock()
		defer wm.im.mu.Unlock()
		wm.cloneErr = cloneErr
		w.ended = time.Now()
		w.err = err
		if err == nil {
			wm.im.load.startLocked() // first: LoadBeforeChange holds only once loading has started
			wm.cold.Store(false)
		} else if wm.im.c.term.Ctx.Err() == nil {
			wm.im.c.opts.Log.Warn("cannot read the extent map", "image", wm.im.path, "err", err)
		}
	})
	return w
}

// cloneError returns an error if the kernel has the image's own extent map, but could not read the map of a clone.
func (wm *extentMapLoader) cloneError() error {
	wm.im.mu.Lock()
	defer wm.im.mu.Unlock()
	return wm.cloneErr
}

// await waits until the image is no longer cold. The caller holds no lock and no range.
func (wm *extentMapLoader) await(ctx context.Context) error {
	if !wm.cold.Load() {
		return nil
	}
	w := wm.runningWarmUp()
	if err := wm.im.c.maps.AwaitEvent(ctx, w.done); err != nil {
		return err
	}
	return w.err
}

// admitIO is await for I/O. It refuses a node's call at once, with protocol.ErrLoading: the waiting calls of one
// image would take all of the node's workers and connection slots. A node's call names the node or has a deadline.
func (wm *extentMapLoader) admitIO(ctx context.Context, call protocol.Call) error {
	if !wm.cold.Load() {
		return nil
	}
	if _, limited := ctx.Deadline(); !limited && call.Once.Node == "" {
		return catalog.Explain(wm.im.name(), "access", wm.await(ctx))
	}
	w := wm.runningWarmUp()
	select {
	case <-w.done:
		return catalog.Explain(wm.im.name(), "access", w.err)
	default: // after ErrLoading the node would hold back the image's reads too
		return catalog.Explain(wm.im.name(), "access", cmp.Or(wm.cloneError(), protocol.ErrLoading))
	}
}

// admitRead is admitIO for a call that changes nothing, and so can do without an unreadable map of a clone.
func (wm *extentMapLoader) admitRead(ctx context.Context, call protocol.Call) error {
	cloneFailed := func() bool { return wm.cloneError() != nil }
	if !wm.cold.Load() || cloneFailed() {
		return nil
	}
	if err := wm.admitIO(ctx, call); err != nil && !cloneFailed() {
		return err
	}
	return nil
}

// admitCopy is admitIO for both images of a copy. ErrLoading always concerns the call's own image, the target.
func admitCopy(ctx context.Context, call protocol.Call, source, target *image) error {
	if err := target.mapLoader.admitIO(ctx, call); err != nil {
		return err
	}
	err := source.mapLoader.admitIO(ctx, call)
	if errors.Is(err, protocol.ErrLoading) {
		return fmt.Errorf("the source %s is not ready: %w", source.name(), protocol.ErrUnsent)
	}
	return err
}

// enterIO is enterImage for a call that accesses the image's data: see admitIO.
func (c *Coordinator) enterIO(ctx context.Context, call protocol.Call) (*image, error) {
	return c.enterAdmitted(ctx, call, (*extentMapLoader).admitIO)
}

// enterRead is enterIO for a call that changes nothing: see admitRead.
func (c *Coordinator) enterRead(ctx context.Context, call protocol.Call) (*image, error) {
	return c.enterAdmitted(ctx, call, (*extentMapLoader).admitRead)
}

func (c *Coordinator) enterAdmitted(
	ctx context.Context, call protocol.Call, admit func(*extentMapLoader, context.Context, protocol.Call) error,
) (*image, error) {
	im, err := c.enterImage(call)
	if err != nil {
		return nil, err
	}
	if err := admit(&im.mapLoader, ctx, call); err != nil {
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
		if w := im.mapLoader.latest; w != nil && w.ended.IsZero() && im.mapLoader.cloneErr == nil {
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
