package md

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"slices"
)

// flagWriteMostly is the superblock's form of Leg.Remote.
const flagWriteMostly = 1

// AssembleFrom starts the array after an unclean stop, and makes md resync the followers from the source: InFull, or
// in the chunks that any of their bitmaps marks. All copies must have every acknowledged write. Until the end of
// Status.ResyncPending, md reads from a follower only what the source cannot read, and repairs the source with that.
//
// It can be repeated after an interruption, with the same source. Otherwise it fails as Assemble does.
func (a Array) AssembleFrom(ctx context.Context, source Leg, followers []Leg, how Recovery) error {
	if !a.IsAbsent() {
		return fmt.Errorf("create %s: %w", a, fs.ErrExist)
	}
	// Linux 6.1 would send a whole read to a follower if it began in a bad block of a write-mostly source.
	legs := []Leg{{Path: source.Path}}
	for _, f := range followers {
		// A resync prefers any other leg to a write-mostly one. Meanwhile, Linux 6.12 sends reads to the first slot.
		legs = append(legs, Leg{Path: f.Path, Remote: true})
	}
	var plan resyncPlan
	for _, leg := range legs {
		if err := a.withMetadata(leg, os.O_RDONLY, plan.add); err != nil {
			return fmt.Errorf("assemble %s from %s: %w", a, leg.Path, err)
		}
	}
	if how == InFull {
		plan.dirty = []Range{{0, plan.source.size()}}
	}
	plan.mergeBits()
	for _, leg := range legs { // the source has the bits of a follower before that loses its own bitmap
		write := func(file *os.File, raw *rawSuperblock) error { return plan.write(file, raw, leg.Remote) }
		if err := a.withMetadata(leg, os.O_RDWR, write); err != nil {
			return fmt.Errorf("assemble %s from %s: %w", a, leg.Path, err)
		}
	}
	return a.Assemble(ctx, legs...)
}

// resyncPlan is the metadata that all copies of an AssembleFrom get.
type resyncPlan struct {
	source  rawSuperblock
	header  bitmapHeader // the source's
	bitmap  []byte       // the source's blocks in use
	numbers []uint32     // by their new slot
	dirty   []Range
}

// add takes in a copy. The source comes first.
func (p *resyncPlan) add(leg *os.File, raw *rawSuperblock) (err error) {
	if !raw.summary().InSync {
		return errIncomplete
	}
	if len(p.numbers) == 0 {
		p.source = *raw
		if p.header, p.bitmap, err = raw.readBitmap(leg); err != nil {
			return err
		}
	}
	if err := checkSize(p.source.size(), int64(raw.Room)*sectorSize); err != nil {
		return err
	}
	if slices.Contains(p.numbers, raw.Number) {
		return fmt.Errorf("two copies have the number %d", raw.Number)
	}
	dirty, err := raw.readDirty(leg)
	p.numbers = append(p.numbers, raw.Number)
	p.dirty = append(p.dirty, dirty...)
	return err
}

// mergeBits leaves the source's header as it is, so that a torn write of the bitmap loses no bit.
func (p *resyncPlan) mergeBits() {
	setBits(p.bitmap, int64(p.header.ChunkSize), p.source.size(), p.dirty)
}

// write gives a copy the source's state. The crash may have kept the last superblock or a grow from either of them.
func (p *resyncPlan) write(leg *os.File, raw *rawSuperblock, writeMostly bool) error {
	if err := writeDurably(leg, p.bitmap, raw.offset()-bitmapSpace); err != nil {
		return err
	}
	raw.Events = p.source.Events
	raw.Size = p.source.Size
	raw.Slots = max(p.source.Slots, uint32(len(p.numbers)))
	raw.ResyncOffset = 0
	for number := range raw.Roles {
		raw.Roles[number] = roleSpare
	}
	for slot, number := range p.numbers {
		raw.Roles[number] = uint16(slot)
	}
	raw.Flags &^= flagWriteMostly
	if writeMostly { // the resync begins before Assemble corrects the flag
		raw.Flags |= flagWriteMostly
	}
	return raw.write(leg)
}
