package destination

import (
	"context"
	"slices"
	"time"

	"lunar/internal/clock"
)

// An SMB server lists a deleted file, and keeps its space, until the file's last handle is closed. Linux may close a
// handle up to 5 s after the program has, and virus scanners open new files too.
const (
	pendingDeletionLimit = 10 * time.Second
	pendingDeletionPoll  = 200 * time.Millisecond
)

// awaitPendingDeletions waits until deleted files are no longer listed. It gives no verdict: a restore may keep a file
// open for hours, and a caller that needs the space checks with a listing of its own.
func (s *folderStore) awaitPendingDeletions(ctx context.Context, deleted []Entry) {
	names := map[string]bool{}
	for _, e := range deleted {
		names[e.Name+e.Version] = true
	}
	isPending := func(e Entry) bool { return names[e.Name+e.Version] }
	for began := time.Now(); time.Since(began) < pendingDeletionLimit; {
		listed, err := s.List(ctx)
		if err != nil || !slices.ContainsFunc(listed, isPending) || clock.Sleep(ctx, pendingDeletionPoll) != nil {
			return
		}
	}
}
