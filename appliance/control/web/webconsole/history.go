package webconsole

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/web/history"
	"lunar/internal/clock"
)

const (
	historyFile      = "history.json"  // in the state directory
	historySaveEvery = 5 * time.Minute // the most that a crash loses
)

// History implements server.Web.
func (w *Service) History() api.History { return w.history.Until(time.Now()) }

// recordHistory measures until ctx ends. It records the load of all nodes, so that the charts keep
// the share of a node that has died since.
func (w *Service) recordHistory(ctx context.Context) {
	path := filepath.Join(w.deps.StateDir, historyFile)
	if err := w.history.Load(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		w.deps.Log.Warn("the console's charts begin empty", "error", err)
	}
	for saved := time.Now(); ctx.Err() == nil; {
		w.measure(ctx)
		if ctx.Err() == nil && time.Since(saved) < historySaveEvery {
			continue
		}
		saved = time.Now()
		if err := w.history.Save(path, saved); err != nil {
			w.deps.Log.Warn("the console's charts were not saved", "error", err)
		}
	}
}

// measure adds one sample to the history. It takes at least history.Window even if it fails, which
// leaves a gap in the charts.
func (w *Service) measure(ctx context.Context) {
	top, err := w.deps.Profiler.Top(ctx, api.TopQuery{Window: history.Window, Limit: 1, Order: api.ByIOPS})
	if err == nil {
		w.history.Add(&top)
		return
	}
	if clock.Sleep(ctx, history.Window) == nil {
		w.deps.Log.Debug("the load was not measured", "error", err)
	}
}
