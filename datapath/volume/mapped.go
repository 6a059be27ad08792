package volume

import (
	"context"
	"fmt"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Mapped reports whether the byte at off is allocated, and for how many bytes that stays so. It
// answers from memory, so all that is not granted to this node counts as allocated.
func (im *Image) Mapped(off int64) (mapped bool, n int64) {
	l := im.Layout()
	if l == nil || off >= l.Size() { // closed, gone or grown: the caller has to read
		return true, protocol.Region
	}
	return protocol.Mapped(l, off)
}

// mappedIfGranted is Mapped, unless the coordinator has to be asked.
func (im *Image) mappedIfGranted(off int64) (mapped bool, n int64, ok bool) {
	granted := func(s layout.State) bool { return s != layout.Withheld }
	if l := im.Layout(); l != nil && !l.Is(layout.Range{Off: off, Len: 1}, granted) {
		return false, 0, false
	}
	mapped, n = im.Mapped(off)
	return mapped, n, true
}

// queryMapped is Mapped, but asks the coordinator about a range that is not granted. Without an
// answer, the range counts as allocated.
func (im *Image) queryMapped(lane int, off int64, limit waitLimit, done func(mapped bool, n int64)) {
	mapped, n, ok := im.mappedIfGranted(off)
	if ok {
		done(mapped, n)
		return
	}
	im.send(lane, limit, func(ctx context.Context, c protocol.Coordinator, call protocol.Call) (err error) {
		mapped, n, err = c.Mapped(ctx, call, off)
		return err
	}, func(err error) {
		if err != nil || n <= 0 {
			done(im.Mapped(off))
			return
		}
		done(mapped, n)
	})
}

// QueryMapped implements scsi.MapQuerier. It can be cancelled.
func (u Unit) QueryMapped(lane int, off int64, done func(mapped bool, n int64)) {
	u.queryMapped(lane, off, u.nextLimit(lane, 0), done)
}

// AskMapped is like MappedAt, but always asks the coordinator, and fails if it gets no answer.
func (im *Image) AskMapped(off int64) (mapped bool, n int64, err error) {
	err = im.runOnLane(func(lane int, done func(error)) {
		im.send(lane, waitLimit{}, func(ctx context.Context, c protocol.Coordinator, call protocol.Call) (err error) {
			mapped, n, err = c.Mapped(ctx, call, off)
			return err
		}, done)
	})
	if err == nil && n <= 0 {
		err = fmt.Errorf("image %s: the coordinator describes %d bytes at offset %d", im.path, n, off)
	}
	return mapped, n, err
}

// MappedAt is a blocking QueryMapped, for callers off the lanes. It wakes a lane only to ask the coordinator.
func (im *Image) MappedAt(off int64) (mapped bool, n int64) {
	mapped, n, ok := im.mappedIfGranted(off)
	if ok {
		return mapped, n
	}
	err := im.runOnLane(func(lane int, done func(error)) {
		im.queryMapped(lane, off, waitLimit{}, func(is bool, length int64) {
			mapped, n = is, length
			done(nil)
		})
	})
	if err != nil {
		return im.Mapped(off)
	}
	return mapped, n
}
