package cleanup

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/term"
	"lunar/datapath/filesystem"
	"lunar/internal/clock"
)

// trashRetry is the delay before another look at a deleted file that is still open.
const trashRetry = 200 * time.Millisecond

// Trash frees a volume's deleted files.
type Trash struct {
	vol     *mounted.Volume
	fs      *filesystem.Mount
	term    *term.Term
	sharing *Sharing

	mu        sync.Mutex  // held by the goroutine that empties the trash
	due       atomic.Bool // another one waits for it
	inherited atomic.Bool // it has files of earlier terms, and has not been swept
}

// EmptySoon frees deleted files in the background, once the barrier has passed.
func (tr *Trash) EmptySoon() {
	if !tr.due.CompareAndSwap(false, true) {
		return
	}
	tr.term.Go(func() {
		ctx := tr.term.Ctx
		if tr.term.AwaitBarrier(ctx) != nil {
			return
		}
		tr.mu.Lock()
		defer tr.mu.Unlock()
		tr.due.Store(false)
		if err := tr.emptyTrash(ctx); err != nil && ctx.Err() == nil {
			tr.vol.Log.Warn("cannot free the space of deleted files until the next deletion",
				"device", tr.vol.Dev.Path, "err", err)
		}
	})
}

// emptyTrash sweeps the trash until no open file is left in it.
func (tr *Trash) emptyTrash(ctx context.Context) error {
	for {
		open, err := tr.fs.SweepTrash(ctx)
		tr.sharing.trashSwept(open, tr.inherited.Swap(false))
		if err != nil || len(open) == 0 {
			return err
		}
		tr.fs.CrashPoint("trash open")
		if err := clock.Sleep(ctx, trashRetry); err != nil {
			return err
		}
	}
}

// Resume frees what earlier terms have left in the trash. Images that are opened meanwhile may
// still share blocks with that.
func (tr *Trash) Resume() {
	if names, _ := tr.fs.Names(filesystem.TrashFolder); len(names) == 0 {
		return
	}
	tr.inherited.Store(true)
	tr.EmptySoon()
}
