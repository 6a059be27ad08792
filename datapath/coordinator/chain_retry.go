package coordinator

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/chainhost"
	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// A change that would succeed without snapshots should not fail because of them. If it does, it releases its range,
// removes the obstacle, and runs again:
//
//   - Old data that cannot be read is shared with the layer instead of copied. The change then gets new blocks, as it
//     would after a reflink snapshot, and the snapshots keep exactly what they had, bad sectors included. So nothing has
//     to be recorded as lost, and a passing error costs no data.
//   - A layer that takes no more data is replaced.
//   - A full volume is left to package thick.

// saveError is the failure of a Writer. The change that needed the save has not begun.
type saveError struct {
	writer *chain.Writer
	err    error
}

// Error implements error.
func (e *saveError) Error() string {
	return "the old data cannot be saved for the image's snapshots: " + e.err.Error()
}

// Unwrap returns the cause.
func (e *saveError) Unwrap() error { return e.err }

// newLayerInterval bounds the layers that failing saves add to a chain.
const newLayerInterval = 10 * time.Second

// despiteSnapshots runs change, which alters r, and repeats it after each obstacle that it can remove. The repeats count
// as a part of the change's wait. The caller holds no lock and no range.
func (im *image) despiteSnapshots(
	ctx context.Context, r layout.Range, remote bool, change func(context.Context) error,
) error {
	wait := waitOf(ctx).shortenedFor(remote)
	steps := im.shortage.Steps()
	err := change(ctx)
	var cloned, replaced bool
	for err != nil {
		failed, isSave := errors.AsType[*saveError](err)
		unreadable, isRead := errors.AsType[*chainhost.UnreadableError](err)
		var remedyErr error
		switch {
		case errors.Is(err, unix.ENOSPC) && im.shortage.MakeRoom(r.Len, steps):
		case isSave && isRead && !cloned:
			remedyErr = im.saver.saveByCloning(ctx, r, unreadable.Range)
			cloned = !errors.Is(remedyErr, unix.ENOSPC)
		case isSave && !replaced && im.c.concernsLayer(err):
			replaced = true
			remedyErr = im.saver.replaceLayer(ctx, failed)
		default:
			return err
		}
		if err = remedyErr; err != nil {
			continue
		}
		steps = im.shortage.Steps()
		err = change(protocol.WithLimit(ctx, wait.limit))
	}
	return nil
}

// saveByCloning saves the units of r without reading them, and then looks for a bad block in suspect.
func (sv *chainSaver) saveByCloning(ctx context.Context, r, suspect layout.Range) error {
	w := sv.writer.Load()
	if !w.Needs(r) {
		return nil
	}
	done, err := sv.im.fork.prepareSharing(ctx)
	defer sv.im.c.unshare.RecheckImage(lentImage{sv.im})
	defer done()
	if err != nil {
		return err
	}
	units := w.Units(r).Intersect(protocol.Everywhere)
	err = sv.im.change(ctx, units, func() (effect.Kind, error) {
		w = sv.writer.Load()
		return effect.Remapped, sv.saveData(ctx, units, true)
	})
	if err == nil && !w.Obsolete() {
		sv.im.c.term.Go(func() { sv.reportBadBlock(w, suspect) })
	}
	return err
}

func (sv *chainSaver) reportBadBlock(w *chain.Writer, suspect layout.Range) {
	c := sv.im.c
	marked, err := w.MarkBadBlock(c.term.Ctx, suspect)
	if marked > 0 || err != nil && c.term.Ctx.Err() == nil {
		c.opts.Log.Error("old data of an image cannot be read; its snapshots keep the unreadable blocks",
			"device", c.dev.Path, "image", sv.im.name(), "offset", suspect.Off, "snapshots", marked, "err", err)
	}
}

// concernsLayer reports whether another layer might not have the error of a save. A fatal error ends the term, and the
// next term has a new layer anyway.
func (c *Coordinator) concernsLayer(err error) bool {
	return !filesystem.IsReadError(err) && !errors.Is(err, unix.ENOSPC) &&
		c.term.Ctx.Err() == nil && !c.term.IsFatal(err)
}

// replaceLayer gives the image a new layer, unless it has just got one.
func (sv *chainSaver) replaceLayer(ctx context.Context, failed *saveError) error {
	sv.replaceMu.Lock()
	defer sv.replaceMu.Unlock()
	if sv.writer.Load() != failed.writer || time.Since(sv.replaced) < newLayerInterval {
		return nil
	}
	sv.im.c.opts.Log.Warn("cannot write to a snapshot layer; starting a new one",
		"device", sv.im.c.dev.Path, "image", sv.im.name(), "err", failed.err)
	if err := sv.restart(ctx); err != nil {
		return errors.Join(failed, err)
	}
	sv.replaced = time.Now()
	return nil
}
