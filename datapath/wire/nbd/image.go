package nbd

import (
	"context"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Image is the Export of a coordinator's image.
type Image struct {
	To   protocol.DataPath
	Call protocol.Call
	// Layout returns the current layout, which provides the size and BLOCK_STATUS.
	Layout func() *layout.Layout
	About  Info
	// Carry, if set, returns a Carrier for a stream, or nil.
	Carry  func(lane int, done func([]*protocol.Transfer)) Carrier
	Closed func() error // called by Close; may be nil
}

var (
	_ Export      = (*Image)(nil)
	_ AsyncExport = (*Image)(nil)
)

// Carrier implements AsyncExport by calling Carry.
func (im *Image) Carrier(lane int, done func([]*protocol.Transfer)) Carrier {
	if im.Carry == nil {
		return nil
	}
	return im.Carry(lane, done)
}

// Size returns the image's current size.
func (im *Image) Size() int64 { return im.Layout().Size() }

// Info describes the image.
func (im *Image) Info() Info { return im.About }

// Read fills p.
func (im *Image) Read(ctx context.Context, p []byte, off int64) error {
	return im.To.Read(ctx, im.Call, p, off)
}

// Write stores p.
func (im *Image) Write(ctx context.Context, p []byte, off int64, fua bool) error {
	return im.To.Write(ctx, im.Call, p, off, fua)
}

// Flush makes the writes of all clients durable.
func (im *Image) Flush(ctx context.Context) error { return im.To.Flush(ctx, im.Call) }

// Trim unmaps a range.
func (im *Image) Trim(ctx context.Context, off, n int64) error {
	return im.To.Unmap(ctx, im.Call, []layout.Range{{Off: off, Len: n}})
}

// zeroes is the read-only data for WriteZeroes with NoHole.
var zeroes = AlignedBuffer(1 << 20)

// WriteZeroes unmaps, or writes zeroes where no hole is wanted.
func (im *Image) WriteZeroes(ctx context.Context, off, n int64, o ZeroOptions) error {
	switch {
	case !o.NoHole:
		return im.Trim(ctx, off, n)
	case o.Fast:
		return fmt.Errorf("zeroes without a hole are written: %w", unix.EOPNOTSUPP)
	}
	for n > 0 {
		k := min(n, int64(len(zeroes)))
		if err := errors.Join(ctx.Err(), im.Write(ctx, zeroes[:k], off, false)); err != nil {
			return err
		}
		off, n = off+k, n-k
	}
	return nil
}

// Status reports the extents of the current layout.
func (im *Image) Status(_ context.Context, off, n int64, each func(Extent) bool) error {
	for e := range im.Layout().In(layout.Range{Off: off, Len: n}) {
		if !each(Extent{Len: e.Len, Hole: !e.State.Allocated(), Zero: e.State.Zero()}) {
			return nil
		}
	}
	return nil
}

// Close ends the use of the image.
func (im *Image) Close() error {
	if im.Closed == nil {
		return nil
	}
	return im.Closed()
}
