package measure

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// trashStallLimit is how long HasExclusive waits for a trash in which nothing is freed.
const trashStallLimit = time.Minute

const trashPoll = 200 * time.Millisecond

var (
	errFoundExclusive  = errors.New("found an extent that no other file has")
	errSharesWithTrash = errors.New("found an extent that a deleted file has")
)

// HasExclusive reports whether the image p of a snapshot, or with an empty p any of its images, has a block that no
// other file has. It reads those files up to the first such block, and uses no earlier measurement. An unfinished
// snapshot counts as having one, a missing snapshot as having none, and an unreadable image is an error.
//
// A block looks shared until a deleted file that has it is freed, so the answer false may have to wait for that.
func (mt *Meter) HasExclusive(ctx context.Context, name, p string) (found bool, err error) {
	if err := mt.term.Enter(); err != nil {
		return false, err
	}
	defer mt.term.Exit(&err)
	if err := protocol.CheckSnapshotName(name); err != nil {
		return false, err
	}
	images, err := mt.vol.Snapshots.ListPart(name, p)
	if errors.Is(err, os.ErrNotExist) && len(images) == 0 {
		return false, nil
	}
	if err == nil && len(images) > 0 {
		if images[0].Unfinished {
			return true, nil
		}
		if images, err = mt.findExclusivePoint(images); err == nil && len(images) > 0 {
			err = mt.findExclusiveAfterDeletions(ctx, images)
		}
		if errors.Is(err, errFoundExclusive) {
			return true, nil
		}
	}
	return false, catalog.ExplainOf("snapshot "+name, "examine", err)
}

// findExclusiveAfterDeletions is findExclusive for the time when the files that were deleted before are freed.
func (mt *Meter) findExclusiveAfterDeletions(ctx context.Context, images []protocol.Snapshot) error {
	trashed, err := mt.listTrash()
	if err != nil {
		return err
	}
	if len(trashed) > 0 {
		if err := mt.findExclusive(ctx, images); err != nil { // that answer needs no wait
			return err
		}
		if err := mt.awaitFreed(ctx, mt.mayShare(ctx, trashed, images)); err != nil {
			return err
		}
	}
	if err := mt.fs.AwaitDeletions(); err != nil {
		return err
	}
	return mt.findExclusive(ctx, images)
}

// findExclusive returns errFoundExclusive at the first extent that is not shared.
func (mt *Meter) findExclusive(ctx context.Context, images []protocol.Snapshot) error {
	for _, s := range images {
		err := mt.visitSnapshot(ctx, s, func(page []layout.Extent) error {
			if slices.ContainsFunc(page, isExclusive) {
				return errFoundExclusive
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (mt *Meter) listTrash() ([]protocol.Stat, error) {
	trashed, err := mt.fs.Walk(filesystem.TrashFolder)
	if errors.Is(err, os.ErrNotExist) {
		err = nil
	}
	return trashed, err
}

// mayShare returns those of the trashed files that may have a block of the images. Reading the extents of a file is
// much faster than freeing them. It returns all files if the images have too many extents to keep in memory.
func (mt *Meter) mayShare(ctx context.Context, trashed []protocol.Stat, images []protocol.Snapshot) []protocol.Stat {
	var blocks catalog.BlockSet
	extents := 0
	for _, s := range images {
		err := mt.visitSnapshot(ctx, s, func(page []layout.Extent) error {
			if extents += len(page); extents > scanWindow {
				return errOverBudget
			}
			for _, e := range page {
				blocks.Add(layout.Range{Off: e.DevOff, Len: e.Len})
			}
			return nil
		})
		if err != nil {
			return trashed
		}
	}
	return slices.DeleteFunc(trashed, func(st protocol.Stat) bool {
		return extents == 0 || mt.findInTrash(ctx, st, &blocks) == nil
	})
}

// findInTrash returns errSharesWithTrash if a trashed file has one of the blocks.
func (mt *Meter) findInTrash(ctx context.Context, trashed protocol.Stat, blocks *catalog.BlockSet) error {
	f, err := mt.fs.Open(trashed.Path, unix.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	if err := mt.maps.Load(ctx, f); err != nil {
		return err
	}
	overlaps := func(e layout.Extent) bool { return blocks.Overlaps(layout.Range{Off: e.DevOff, Len: e.Len}) }
	return mt.vol.VisitPages(ctx, f, trashed.Size, mounted.ExtentsPerCheck, func(page []layout.Extent) error {
		if slices.ContainsFunc(page, overlaps) {
			return errSharesWithTrash
		}
		return nil
	})
}

// awaitFreed waits until the files have left the trash. It fails if nothing there is freed for trashStallLimit.
func (mt *Meter) awaitFreed(ctx context.Context, files []protocol.Stat) error {
	if len(files) == 0 {
		return nil
	}
	mt.host.EmptyTrashSoon() // an earlier sweep may have failed
	var lastUsed int64
	for changed := time.Now(); ; {
		trashed, err := mt.listTrash()
		if err != nil {
			return err
		}
		var used int64
		left := false
		for _, st := range trashed {
			used += st.Used
			left = left || slices.ContainsFunc(files, func(f protocol.Stat) bool { return f.ID == st.ID })
		}
		switch {
		case !left:
			return nil
		case used != lastUsed:
			lastUsed = used
			changed = time.Now()
		case time.Since(changed) > trashStallLimit:
			return fmt.Errorf("%w: a deleted image or snapshot that may share its blocks is not freed yet; try again later",
				filesystem.ErrInUse)
		}
		mt.fs.CrashPoint("awaiting trash")
		if err := errors.Join(clock.Sleep(ctx, trashPoll), mt.term.CheckActive(ctx)); err != nil {
			return err
		}
	}
}

// pointExclusive returns the space of a point, or 0 if another snapshot of the same instant holds it too.
func (mt *Meter) pointExclusive(stub protocol.ImageID) (int64, error) {
	h, err := mt.vol.Chains.Holding(stub)
	if err != nil || len(h.Stubs) > 1 {
		return 0, err
	}
	return h.Bytes, nil
}

// findExclusivePoint returns errFoundExclusive if a stub among the images has space of its own, and else the plain files.
func (mt *Meter) findExclusivePoint(images []protocol.Snapshot) (plain []protocol.Snapshot, err error) {
	for _, s := range mt.vol.ExaminePoints(images) {
		if !s.CopyBeforeWrite {
			plain = append(plain, s)
			continue
		}
		if _, known := mt.vol.Chains.ChainOf(s.ID); !known && s.Damaged == "" {
			return nil, errFoundExclusive // it could not be examined
		}
		n, err := mt.pointExclusive(s.ID)
		if err != nil {
			return nil, err
		}
		if n > 0 {
			return nil, errFoundExclusive
		}
	}
	return plain, nil
}
