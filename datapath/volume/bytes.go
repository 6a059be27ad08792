package volume

import (
	"context"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// WriteBytes stores p at off, neither of which need be aligned, and grows the image if necessary.
// The coordinator executes it, and it is durable before done is called.
func (im *Image) WriteBytes(lane int, p []byte, off int64, done func(error)) {
	r := layout.Range{Off: off, Len: int64(len(p))}
	if err := im.checkRecallable(im.view.Load(), r); err != nil {
		done(err)
		return
	}
	im.sendChange(lane, waitLimit{}, func(ctx context.Context, c protocol.Coordinator, call protocol.Call) error {
		err := c.WriteBytes(ctx, call, p, off)
		if err == nil {
			im.v.counters[len(im.v.freeLists)].add(redirectedWrite, int64(len(p)))
		}
		im.v.recordRedirected(err)
		im.v.recordRedirectedWrite(err)
		return err
	}, func(err error) {
		im.logChange(r, err)
		done(err)
	})
}

// resizeRange is recalled before every change of an image's size.
var resizeRange = layout.Range{Off: layout.MaxSize - 1, Len: 1}

// Settle calls done once Size reflects all changes that have completed on any node.
func (im *Image) Settle(lane int, done func(error)) {
	switch view := im.view.Load(); {
	case view == nil:
		done(im.closedError())
	case view.Waits(resizeRange):
		im.park(lane, parkedIO{span: resizeRange, restart: func() { im.Settle(lane, done) }, fail: done})
	default:
		done(nil)
	}
}
