package backup

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"lunar/appliance/service/backup/archive"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

const (
	mappedReadTimeout = 20 * time.Second // below the hosts' usual command timeout
	reopenPause       = 5 * time.Second  // reads fail at once meanwhile, so that a dead server collects no queue
)

// mappedReader reads a mapped copy. After a failure of the destination it opens the files again, because the server
// may have restarted, or a merge that was already running may have replaced a file.
type mappedReader struct {
	log     *slog.Logger
	options destination.Options
	source  *archive.Copy

	store   destination.Store // nil while closed
	chain   archive.OpenChain
	failure error
	retryAt time.Time
}

func (r *mappedReader) read(ctx context.Context, p []byte, off int64) error {
	if r.store != nil {
		began := time.Now()
		err := r.chain.Read(p, off)
		stalled := time.Since(began) >= mappedReadTimeout
		switch {
		case err == nil, !stalled && began.Before(r.retryAt):
			return err
		case errors.Is(err, qcow2.ErrDamaged):
			return r.pause(err)
		}
		r.close()
		if stalled {
			return r.pause(err)
		}
	}
	if time.Now().Before(r.retryAt) {
		return r.failure
	}
	if err := r.open(ctx); err != nil {
		r.close()
		return r.pause(err)
	}
	r.retryAt = time.Now().Add(reopenPause) // a bad sector must not reopen the files for every read
	return r.chain.Read(p, off)
}

func (r *mappedReader) pause(err error) error {
	r.log.Warn("a mapped backup cannot be read", "image", nameOf(r.source), "point", r.source.Point, "error", err)
	r.failure = err
	r.retryAt = time.Now().Add(reopenPause)
	return err
}

func (r *mappedReader) open(ctx context.Context) (err error) {
	if r.store, err = destination.Open(ctx, r.options); err != nil {
		return err
	}
	r.chain, err = r.source.OpenRandom(ctx, r.store)
	return err
}

func (r *mappedReader) close() {
	if r.store != nil {
		r.store.Close()
	}
	r.store = nil
}
