package coordinator

import (
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Attach opens the image at path for a holder on a node and returns a grant that covers all of it.
// A protocol.SnapshotPath opens an image of a snapshot: nothing of it is granted for writing, and
// changes fail with ErrReadOnly. Each Attach needs a Detach.
func (c *Coordinator) Attach(
	ctx context.Context, node protocol.NodeID, path string, h protocol.Holder,
) (g protocol.Grant, id protocol.HolderID, err error) {
	if err := c.term.enter(); err != nil {
		return g, 0, err
	}
	defer c.exit(&err)
	c.namesMu.Lock()
	defer c.namesMu.Unlock()
	im, err := c.openImage(path)
	if err != nil {
		return g, 0, explain(path, "open", err)
	}
	incarnation, _ := c.term.admit(node)
	m := attachedHolder{Holder: h, node: node, incarnation: incarnation}
	if local, ok := h.(localHolder); ok && im.lanes != nil {
		local.ByFile(im.lanes.uring, im.lanes)
		m.local = local
	}
	g, id, err = im.join(ctx, m)
	if err == nil {
		if _, err = c.term.admit(node); err != nil { // it may have been expelled during join
			im.leave(id)
		}
	}
	if err != nil {
		return g, id, errors.Join(explain(path, "open", err), c.closeIfUnused(ctx, im))
	}
	return g, id, nil
}

// openImage finds or opens the image at path. The caller holds namesMu.
func (c *Coordinator) openImage(path string) (*image, error) {
	f, st, err := c.tree.OpenImageOrSnapshot(path)
	if err != nil {
		return nil, err
	}
	if im := c.images.find(st.ID); im != nil {
		return im, f.Close()
	}
	im, err := c.newImage(st.ID, path, f, st.Size)
	if err == nil {
		im.lanes, err = im.openLaneFile()
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	c.images.add(im)
	if im.spreads() && !c.fs.AlwaysCopies() {
		c.warnOfHint(path)
		c.unshare.recheckImage(im) // XFS may still be deleting the other owner of its blocks
	}
	return im, nil
}

func (c *Coordinator) newImage(id protocol.ImageID, path string, f *os.File, size int64) (*image, error) {
	if err := unix.Fdatasync(int(f.Fd())); err != nil {
		return nil, err
	}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	_, _, readOnly := protocol.CutSnapshotPath(path)
	extents, err := grantableExtents(f, layout.Range{Len: layout.Sectors(size)}, readOnly)
	if err != nil {
		return nil, err
	}
	var fork cowFork
	if !readOnly {
		if fork, err = c.openFork(id, f, extents); err != nil {
			return nil, err
		}
	}
	l, err := layout.New(layout.Sectors(size), fork.spare.restrict(atFileOffsets(extents)))
	if err != nil {
		return nil, err
	}
	im := newImage(c, id, path, f, l)
	im.readOnly, im.length, im.fork = readOnly, size, fork
	im.shares.Store(fork.spreading)
	im.detectSharing()
	return im, nil
}

// Detach undoes Attach. The holder must have no I/O in flight.
func (c *Coordinator) Detach(ctx context.Context, call protocol.Call, h protocol.HolderID) (err error) {
	im, err := c.enterImage(call)
	if err != nil {
		return err
	}
	defer c.exit(&err)
	c.namesMu.Lock()
	defer c.namesMu.Unlock()
	im.leave(h)
	return c.closeIfUnused(ctx, im)
}

// closeIfUnused closes an image that has no holder. The caller holds namesMu. While it waited for
// that, the image may have been closed, and its file opened again.
func (c *Coordinator) closeIfUnused(ctx context.Context, im *image) error {
	if im.holderCount() > 0 || c.images.find(im.id) != im {
		return nil
	}
	c.images.remove(im)
	// the term has ended: unmount closes it
	if err := im.retire(context.WithoutCancel(ctx)); err != nil {
		c.images.add(im)
		return err
	}
	c.keepSpares(im)
	return errors.Join(im.lanes.close(), im.file.Close())
}

// enterImage registers a call, as enter does, and returns the open image that it names.
func (c *Coordinator) enterImage(call protocol.Call) (*image, error) {
	if err := c.term.enterEpoch(call.Epoch); err != nil {
		return nil, err
	}
	if im := c.images.find(call.Image); im != nil {
		return im, nil
	}
	c.term.calls.Done()
	return nil, fmt.Errorf("image %d is not open: %w", call.Image, ErrNotFound)
}

// Layout returns the durable mapping of an open image. It does not block.
func (c *Coordinator) Layout(call protocol.Call) (*layout.Layout, error) {
	im, err := c.enterImage(call)
	if err != nil {
		return nil, err
	}
	defer c.term.calls.Done()
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.layout, nil
}
