package install

import (
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/cespare/xxhash/v2"
)

// marker returns the first sector of a disk whose installation has begun and not ended.
func marker() []byte {
	sector := make([]byte, sectorSize)
	copy(sector, "Lunar: the installation on this disk is incomplete\n")
	return sector
}

// writableDisk is the disk during the installation.
type writableDisk interface {
	io.ReaderAt
	io.WriterAt
	// flush makes all writes durable, and makes later reads come from the disk.
	flush() error
	// formatState makes the file system of the state partition, flushes it and verifies it.
	formatState(ctx context.Context, state partition) error
}

// write carries out the plan, in the order that the package comment explains.
func (p *writePlan) write(ctx context.Context, dev writableDisk, progress func(string)) error {
	if err := writeFirstSector(ctx, dev, marker()); err != nil {
		return err
	}
	progress("Writing the system...")
	if err := writeExtents(ctx, dev, p.extents); err != nil {
		return err
	}
	progress("Verifying the disk...")
	if err := verifyExtents(ctx, dev, p.extents); err != nil {
		return err
	}
	progress("Creating the state partition...")
	if err := dev.formatState(ctx, p.state); err != nil {
		return fmt.Errorf("state partition: %w", err)
	}
	return writeFirstSector(context.WithoutCancel(ctx), dev, p.mbr)
}

func writeFirstSector(ctx context.Context, dev writableDisk, sector []byte) error {
	extents := []extent{dataExtent(0, sector)}
	if err := writeExtents(ctx, dev, extents); err != nil {
		return err
	}
	return verifyExtents(ctx, dev, extents)
}

func writeExtents(ctx context.Context, dev writableDisk, extents []extent) error {
	buffer := make([]byte, chunkSize)
	for _, e := range extents {
		if err := ctx.Err(); err != nil {
			return err
		}
		data := buffer[:e.size]
		if _, err := e.source.ReadAt(data, 0); err != nil {
			return damagedMedium(err)
		}
		if xxhash.Sum64(data) != e.sum {
			return damagedMedium(errors.New("a second read returned different data"))
		}
		if _, err := dev.WriteAt(data, e.offset); err != nil {
			return err
		}
	}
	return dev.flush()
}

func verifyExtents(ctx context.Context, dev writableDisk, extents []extent) error {
	buffer := make([]byte, chunkSize)
	for _, e := range extents {
		if err := ctx.Err(); err != nil {
			return err
		}
		data := buffer[:e.size]
		if _, err := dev.ReadAt(data, e.offset); err != nil {
			return err
		}
		if xxhash.Sum64(data) != e.sum {
			return fmt.Errorf("the disk is faulty: the %d bytes at offset %d differ from what was written",
				e.size, e.offset)
		}
	}
	return nil
}
