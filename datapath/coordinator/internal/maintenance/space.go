package maintenance

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
)

// Grow extends the file system to at most size bytes, and returns its size before and after.
// Layouts stay valid, because no block moves. The caller ensures that every node's device has that
// size, and makes one call at a time. ext4Socket is passed to ext4grow.Grow.
func (svc *Service) Grow(size int64, ext4Socket string) (before, after int64, err error) {
	if err := svc.term.Enter(); err != nil {
		return 0, 0, err
	}
	defer svc.term.Exit(&err)
	before = svc.fs.Size()
	err = catalog.ExplainOf("volume on "+svc.vol.Dev.Path, "grow", svc.fs.Grow(size, ext4Socket))
	return before, svc.fs.Size(), err
}

// Trim discards the file system's free blocks, so that a thin device can reuse them. It returns the
// bytes discarded, capped at the free space because XFS does not count them. progress receives the
// progress. Other work continues: the file system discards only free blocks, under its own locks,
// and no layout contains a free block (RecallBeforeChange).
func (svc *Service) Trim(ctx context.Context, progress func(looked, all int64)) (discarded int64, err error) {
	if err := svc.term.Enter(); err != nil {
		return 0, err
	}
	defer svc.term.Exit(&err)
	if err := svc.fs.Sync(); err != nil { // freed blocks are trimmed only once committed
		return 0, catalog.ExplainOf("volume on "+svc.vol.Dev.Path, "trim", err)
	}
	piece, err := svc.fs.TrimUnit()
	if err != nil {
		return 0, catalog.ExplainOf("volume on "+svc.vol.Dev.Path, "trim", err)
	}
	for at := int64(0); at < svc.fs.Size(); at += piece {
		if err := svc.term.CheckActive(ctx); err != nil {
			return discarded, fmt.Errorf("trim %s: %w", svc.vol.Dev.Path, err)
		}
		n, err := svc.fs.Trim(at, min(piece, svc.fs.Size()-at))
		if errors.Is(err, unix.EINVAL) && at > 0 { // past the file system's end
			break
		}
		if err != nil {
			return discarded, catalog.ExplainOf("volume on "+svc.vol.Dev.Path, "trim", err)
		}
		discarded += n
		progress(min(at+piece, svc.fs.Size()), svc.fs.Size())
	}
	return min(discarded, svc.fs.FreeBytes()), nil
}
