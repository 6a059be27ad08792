package destination

import (
	"context"
	"errors"
	"time"

	"lunar/internal/clock"
)

// lockPauses are the waits for a locked share. The last pause outlasts the usual NFS lease of 90 s.
var lockPauses = []time.Duration{45 * time.Second, 3 * time.Minute}

// errFolderLocked comes only from Claim. EWOULDBLOCK would not do, since I/O on a share can return it too.
var errFolderLocked = errors.New("the folder is locked")

// shareLockedError is Claim's refusal of a folder on a named share. Nothing has been written.
type shareLockedError struct{ error }

// Unwrap returns the refusal.
func (e shareLockedError) Unwrap() error { return e.error }

// OutwaitLock calls write, and repeats it while a share's folder is locked, within the Timeout.
//
// The server keeps the lock of a writer that has died, or was aborted during an outage, until the lease of that node
// expires. Each mount renews the node's lease, so write must open and close its own Store.
func (o Options) OutwaitLock(ctx context.Context, write func(context.Context) error) error {
	err := write(ctx)
	left := o.Timeout
	for _, pause := range lockPauses {
		left -= pause
		if left < 0 || !errors.As(err, &shareLockedError{}) || clock.Sleep(ctx, pause) != nil {
			break
		}
		err = write(ctx)
	}
	return err
}
