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

// mappedReader reads a mapped copy. After a failure it opens the files again, because the server may have restarted, or
// a merge that was already running may have replaced a file. A wrong checksum counts as damage only if it recurs then.
type mappedReader struct {
	log     *slog.Logger
	options destination.Options
	source  *archive.Copy
	onFault func(text string) // explains failed reads

	store   destination.Store // nil while closed
	chain   *archive.OpenChain
	damaged map[string]bool // by file
	outage  bool            // has been reported
	failure error
	retryAt time.Time
}

func (r *mappedReader) read(ctx context.Context, p []byte, off int64) error {
	if r.store != nil {
		began := time.Now()
		err := r.chain.Read(p, off)
		stalled, damage := time.Since(began) >= mappedReadTimeout, errors.Is(err, qcow2.ErrDamaged)
		switch {
		case err == nil, damage && r.damaged[archive.Unreadable(err)], !damage && !stalled && began.Before(r.retryAt):
			return err
		case damage:
			r.retryAt = time.Time{}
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
	err := r.chain.Read(p, off)
	if err != nil && !r.damaged[archive.Unreadable(err)] {
		err = r.chain.Diagnose(ctx, p, off, err)
		if err != nil && !errors.Is(err, qcow2.ErrDamaged) {
			r.noteFailure(err)
		}
		r.noteDamage(ctx, err)
	}
	r.retryAt = time.Now().Add(reopenPause) // a bad sector must not reopen the files for every read
	return err
}

// noteDamage records the result of a read from files that were just opened, if it is new damage.
func (r *mappedReader) noteDamage(ctx context.Context, err error) {
	if file := archive.Unreadable(err); errors.Is(err, qcow2.ErrDamaged) && !r.damaged[file] {
		r.damaged[file] = true
		r.onFault("reads of a damaged part fail: " + r.chain.MarkDamage(ctx, err).Error())
	}
}

// noteFailure reports a failure that is no damage. It only logs all outages but the first, because their messages vary
// and would use up maxMappingFaults.
func (r *mappedReader) noteFailure(err error) {
	r.log.Warn("a mapped backup cannot be read", "image", nameOf(r.source), "point", r.source.Point, "error", err)
	if destination.Inconclusive(err) {
		if r.outage {
			return
		}
		r.outage = true
	}
	r.onFault("reads have failed: " + err.Error())
}

func (r *mappedReader) pause(err error) error {
	r.noteFailure(err)
	r.failure = err
	r.retryAt = time.Now().Add(reopenPause)
	return err
}

func (r *mappedReader) open(ctx context.Context) (err error) {
	if r.store, err = destination.Open(ctx, r.options); err != nil {
		return err
	}
	return r.chain.Reopen(ctx, r.store)
}

func (r *mappedReader) close() {
	if r.store != nil {
		r.store.Close()
	}
	r.store = nil
}
