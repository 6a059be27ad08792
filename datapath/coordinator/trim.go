package coordinator

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
)

// Trim discards the file system's free blocks, so that a thin device can reuse them. It returns the
// bytes discarded, capped at the free space because XFS does not count them. progress receives the
// progress. Other work continues: the file system discards only free blocks, under its own locks,
// and no layout contains a free block (RecallBeforeChange).
func (c *Coordinator) Trim(ctx context.Context, progress func(looked, all int64)) (discarded int64, err error) {
	if err := c.term.Enter(); err != nil {
		return 0, err
	}
	defer c.term.Exit(&err)
	if err := c.fs.Sync(); err != nil { // freed blocks are trimmed only once committed
		return 0, catalog.ExplainOf("volume on "+c.dev.Path, "trim", err)
	}
	piece, err := c.fs.TrimUnit()
	if err != nil {
		return 0, catalog.ExplainOf("volume on "+c.dev.Path, "trim", err)
	}
	for at := int64(0); at < c.fs.Size(); at += piece {
		if err := c.term.CheckActive(ctx); err != nil {
			return discarded, fmt.Errorf("trim %s: %w", c.dev.Path, err)
		}
		n, err := c.fs.Trim(at, min(piece, c.fs.Size()-at))
		if errors.Is(err, unix.EINVAL) && at > 0 { // past the file system's end
			break
		}
		if err != nil {
			return discarded, catalog.ExplainOf("volume on "+c.dev.Path, "trim", err)
		}
		discarded += n
		progress(min(at+piece, c.fs.Size()), c.fs.Size())
	}
	return min(discarded, c.fs.FreeBytes()), nil
}
