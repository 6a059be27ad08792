package chain

import (
	"context"
	"slices"

	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
)

// SkipSaved makes the Writer skip the units that earlier Writers have saved since the newest point, and reports whether
// there were any. Every point finds those units before it reaches the Writer's layer (FirstLayerWins). It reads
// the layers again only after the newest point has ended. The caller holds no lock and no range.
func (w *Writer) SkipSaved(ctx context.Context) (found bool, err error) {
	if w.Obsolete() {
		return false, nil
	}
	ch := w.chain
	layers := ch.sealedSinceNewestPoint()
	if len(layers) == 0 || w.skippedFrom.Load() == layers[0].first+1 {
		return false, nil
	}
	// A crash must not bring back a newer point, which would find the skipped units in no layer.
	if err := ch.store.fs.SyncParent(ch.pathOf(baseName)); err != nil {
		return false, err
	}
	readers, err := ch.openWarm(ctx, layers...)
	if err != nil {
		return false, err
	}
	defer releaseAll(readers)
	for _, l := range readers { // a failed save may have left data that is not durable
		if err := filesystem.SyncData(l.file.File); err != nil {
			return false, err
		}
	}
	var run layout.Range
	err = ch.store.eachSaved(ctx, readers, layout.Range{Len: w.span}, func(e layout.Extent, _ *layerReader) error {
		if e.FileOff != run.End() {
			w.markSaved(run)
			run = layout.Range{Off: e.FileOff}
		}
		run.Len += e.Len
		return nil
	})
	if err != nil {
		return false, err
	}
	w.markSaved(run)
	w.skippedFrom.Store(layers[0].first + 1)
	return run.Len > 0, nil
}

func (ch *chain) sealedSinceNewestPoint() []layer {
	ch.mu.Lock()
	defer ch.mu.Unlock()
	if len(ch.points) == 0 {
		return nil
	}
	newest := slices.MaxFunc(ch.points, byNumber).number
	return slices.DeleteFunc(slices.Clone(ch.layers), func(l layer) bool { return l.first < newest || l.active() })
}

// markSaved counts the units within r as saved. It waits for saveHoles, which relies on unsaved holes staying holes.
func (w *Writer) markSaved(r layout.Range) {
	w.layerMu.Lock()
	defer w.layerMu.Unlock()
	w.markUnclaimed([]layout.Range{r})
}
