package operation

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"lunar/internal/memory"
)

func TestWaitForMemoryIsListedAndLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log bytes.Buffer
		l, b := &JobList{Log: slog.New(slog.NewTextHandler(&log, nil))}, memory.NewBudget(0)
		keep := func(ctx context.Context) (release func()) {
			release, err := b.Keep(ctx, func(r *memory.Reservation) error { return r.Grow(2 * memory.Unreserved) })
			if err != nil {
				t.Error(err)
			}
			return release
		}
		release := keep(t.Context())
		ofJob, _ := l.Start(t.Context(), "backup.run", "V", 0)
		for _, ctx := range []context.Context{ofJob, l.ShowMemoryWaits(t.Context(), "replica.send", "R")} {
			go func() { keep(ctx)() }()
		}
		synctest.Wait()
		if all := l.List(); len(all) != 2 || all[0].WaitsFor != "memory" || all[1].WaitsFor != "memory" {
			t.Errorf("during the wait: %+v", all)
		}
		release()
		synctest.Wait()
		if all := l.List(); len(all) != 1 || all[0].WaitsFor != "" {
			t.Errorf("after the wait: %+v", all)
		}
		if strings.Count(log.String(), "waits for memory") != 2 {
			t.Errorf("the log has %q", &log)
		}
	})
}
