package volume

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// ErrOtherVolume means that two images are on different volumes.
var ErrOtherVolume = fmt.Errorf("the other image is not on this volume: %w", unix.EXDEV)

// CopyFrom copies n bytes from srcOff of src to dstOff by sharing blocks. It implements
// scsi.Copier. It fails with ErrOtherVolume if src is not an Image of this volume, and with
// EOPNOTSUPP or EINVAL if the blocks cannot be shared. Nothing has changed in those cases.
func (im *Image) CopyFrom(lane int, src any, srcOff, dstOff, n int64, done func(error)) {
	im.copyFrom(lane, src, srcOff, dstOff, n, waitLimit{}, done)
}

func (im *Image) copyFrom(lane int, src any, srcOff, dstOff, n int64, limit waitLimit, done func(error)) {
	from, ok := src.(*Image)
	if !ok || from.v != im.v {
		done(fmt.Errorf("image %s: copy: %w", im.path, ErrOtherVolume))
		return
	}
	source, target := layout.Range{Off: srcOff, Len: n}, layout.Range{Off: dstOff, Len: n}
	err := from.check(from.view.Load(), source, true)
	if err == nil {
		err = im.check(im.view.Load(), target, true)
	}
	if err != nil {
		done(err)
		return
	}
	// Keep the source open during the copy.
	pending, redirected := &protocol.PendingIO{}, &from.lanes[lane].redirected
	redirected.Begin(pending, protocol.Everywhere)
	im.sendChange(lane, limit, func(ctx context.Context, c protocol.Coordinator, call protocol.Call) error {
		_, a, err := from.route()
		if err == nil && (a == nil || a.epoch != call.Epoch) {
			err = fmt.Errorf("image %s: not attached yet: %w", from.path, protocol.ErrUnsent)
		}
		if err != nil {
			return err
		}
		err = c.Copy(ctx, call, dstOff, a.call, source)
		if err == nil {
			im.v.countMetadata(n)
		}
		im.v.recordRedirected(err)
		return err
	}, func(err error) {
		redirected.End(pending)
		im.logChange(target, err)
		done(err)
	})
}
