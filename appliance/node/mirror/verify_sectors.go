package mirror

import (
	"context"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/coordinator"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/internal/clock"
)

const (
	// blockSize is the unit in which md gives data up, and in which copies are compared.
	blockSize = 4096
	// sectorsInterval is how often a coordinator looks for new read errors.
	sectorsInterval = time.Second
	// ownersInterval is how often it asks again who owns unreadable blocks, since images are deleted and renamed.
	ownersInterval = 30 * time.Second
	// maxUnreadable bounds the ranges in the record, and the bad blocks that one search reads. A disk may need seconds
	// to give up each.
	maxUnreadable = 128
)

// sectorWatch keeps the record's account of unreadable sectors, for one term.
type sectorWatch struct {
	*verifyDeps

	counted   errorCounts // the read errors that the record has
	retested  bool        // the ranges that earlier terms could not read
	named     layout.Ranges
	nameAgain time.Time
}

func (w *sectorWatch) run(ctx context.Context) {
	for ctx.Err() == nil {
		if err := w.step(ctx); err != nil {
			w.logFailure(ctx, "cannot report the unreadable sectors of the mirror; retrying", err)
		}
		_ = clock.Sleep(ctx, sectorsInterval)
	}
}

func (w *sectorWatch) step(ctx context.Context) error {
	copies, err := w.observe(ctx)
	if err != nil {
		return err
	}
	m := w.record()
	var suspect layout.Ranges
	if !w.retested {
		for _, r := range m.Unreadable {
			suspect = suspect.Append(layout.Range{Off: r.Offset, Len: r.Length})
		}
	}
	if len(copies.inSync()) == 1 { // otherwise md has read each block of a failed read again
		suspect = suspect.Union(copies.failedReads(w.counted))
	}
	suspect = suspect.Align(blockSize).Intersect(layout.Span(0, copies.size))
	if err := w.readBlocks(ctx, suspect.Subtract(copies.unreadable().Align(blockSize))); err != nil {
		return err
	}
	w.retested = true
	if err := w.countErrors(ctx, copies); err != nil {
		return err
	}
	if len(suspect) > 0 {
		if copies, err = w.observe(ctx); err != nil {
			return err
		}
	}
	return w.nameOwners(ctx, &m, copies.unreadable())
}

// readBlocks reads each block of ranges by itself. The gates list those that fail, until they are rewritten, and md
// repairs those that another copy has.
func (w *sectorWatch) readBlocks(ctx context.Context, ranges layout.Ranges) error {
	if len(ranges) == 0 || w.named.Bytes() >= maxUnreadable*blockSize {
		return nil
	}
	array, err := os.OpenFile(w.array.Path(), os.O_RDONLY|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer func() { _ = array.Close() }()
	block := filesystem.AlignedBuffer(blockSize)
	failures := 0
	for r := range pieces(ranges, blockSize) {
		if ctx.Err() != nil || failures == maxUnreadable {
			break
		}
		if _, err := array.ReadAt(block[:r.Len], r.Off); err != nil {
			failures++
		}
	}
	return ctx.Err()
}

// countErrors adds the new read errors of each copy to the record.
func (w *sectorWatch) countErrors(ctx context.Context, copies copyStates) error {
	added := errorCounts{}
	for i := range copies.all {
		if n := copies.all[i].errorsSince(w.counted); n > 0 {
			added[copies.all[i].Copy] = n
		}
	}
	if len(added) > 0 {
		err := w.update(ctx, func(m *records.Mirror) error {
			for _, c := range m.Disks() {
				if n := added[gateName(c.ID())]; n > 0 {
					c.ReadErrors += int64(n)
					c.LastReadError = time.Now().UTC()
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	w.counted = copies.errorCounts()
	return nil
}

// nameOwners records the unreadable ranges, and what they belong to.
func (w *sectorWatch) nameOwners(ctx context.Context, m *records.Mirror, unreadable layout.Ranges) error {
	if slices.Equal(unreadable, w.named) && time.Now().Before(w.nameAgain) {
		return nil
	}
	began := time.Now()
	var damage []records.MirrorDamage
	if len(unreadable) > 0 {
		err := w.visitUsers(ctx, unreadable, func(u coordinator.Use) {
			damage = addDamage(damage, api.DamageUnreadable, u)
		})
		if err != nil {
			return err
		}
	}
	pause := max(ownersInterval, walkShare*time.Since(began))
	var stored []records.MirrorRange
	for _, r := range unreadable[:min(len(unreadable), maxUnreadable)] {
		stored = append(stored, records.MirrorRange{Offset: r.Off, Length: r.Len})
	}
	if !slices.Equal(stored, m.Unreadable) || !slices.Equal(damage, m.Damage) {
		err := w.update(ctx, func(m *records.Mirror) error {
			m.Unreadable = stored
			m.Damage = damage
			return nil
		})
		if err != nil {
			return err
		}
	}
	w.named = unreadable
	w.nameAgain = time.Now().Add(pause)
	return nil
}
