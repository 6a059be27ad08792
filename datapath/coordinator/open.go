package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/mounted"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// Attach opens the image at path for a holder on a node and returns a grant that covers all of it.
// A protocol.SnapshotPath opens an image of a snapshot: nothing of it is granted for writing, and
// changes fail with ErrReadOnly. Each Attach needs a Detach. It returns ErrInUse during a long shrink.
func (c *Coordinator) Attach(
	ctx context.Context, node protocol.NodeID, path string, h protocol.Holder,
) (g protocol.Grant, id protocol.HolderID, err error) {
	if err := c.term.Enter(); err != nil {
		return g, 0, err
	}
	defer c.term.Exit(&err)
	defer c.term.Excuse(node)()
	im, err := c.beginJoin(ctx, path)
	if err != nil {
		return g, 0, catalog.Explain(path, "open", err)
	}
	incarnation, _ := c.term.Admit(node)
	m := attachedHolder{Holder: h, node: node, incarnation: incarnation}
	if local, ok := h.(localHolder); ok && im.lanes != nil {
		local.ByFile(im.lanes.uring, im.lanes)
		m.local = local
	}
	g, id, err = im.join(ctx, m)
	if err == nil {
		if _, err = c.term.Admit(node); err != nil { // it may have been expelled during join
			im.leave(id)
		}
	}
	im.joining.Add(-1)
	// Also after a success: an Expel that has removed the holder just now has left the image open.
	return g, id, errors.Join(catalog.Explain(path, "open", err), c.closeWhenIdle(ctx, im))
}

// beginJoin opens an image and keeps it open for a holder, which may have to wait for a long change.
func (c *Coordinator) beginJoin(ctx context.Context, path string) (*image, error) {
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	var im *image
	err := mounted.UntilDone(func() (err error) {
		if err = c.departures.AwaitSeals(ctx, path); err == nil {
			im, err = c.openImage(path)
		}
		if errors.Is(err, filesystem.ErrInodeLocked) { // a file that no coordinator has opened before lacks a hint
			return cmp.Or(c.names.AwaitRemovable(ctx, path), mounted.ErrRepeat)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	name, _, _ := protocol.CutSnapshotPath(path)
	if _, accepted := protocol.CutAccepted(name); !accepted {
		if err := im.checkVerified(); err != nil {
			return nil, errors.Join(err, c.closeIfUnused(ctx, im))
		}
	}
	if im.shrunk != nil {
		return nil, fmt.Errorf("%w: it is being shrunk: try again afterwards", ErrInUse)
	}
	c.snapshots.RecordJoin(im.id)
	im.joining.Add(1)
	return im, nil
}

// inUse reports whether the image has a holder, or a call or a background pass keeps it open.
func (im *image) inUse() bool {
	return im.joining.Load() > 0 || im.defragmenting.Load() || im.holderCount() > 0
}

// openImage finds or opens the image at path. The caller holds NamesMu.
func (c *Coordinator) openImage(path string) (*image, error) {
	if err := c.names.CheckRecovered(path); errors.Is(err, unix.ENOENT) {
		return nil, filesystem.CheckPath(path)
	} else if err != nil {
		return nil, err
	}
	f, st, err := c.vol.Tree.OpenImageOrSnapshot(path)
	if err != nil {
		return nil, err
	}
	if err := c.departures.Admit(st.ID); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if im := c.images.find(st.ID); im != nil {
		return im, f.Close()
	}
	if !protocol.IsWorkFile(path) {
		c.names.NoteOrigin(path)
	}
	im, err := c.newImage(path, f, st)
	if err == nil {
		if im.lanes, err = im.openLaneFile(); err != nil {
			im.closeChain()
		}
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	im.mapLoader.cold.Store(!im.mapLoader.hasMaps())
	c.images.add(im)
	im.forgetting.allow()
	if !im.load.assumed {
		im.fork.noticeSpreading()
	}
	if im.mapLoader.cold.Load() {
		im.mapLoader.runningWarmUp()
	} else {
		im.load.start()
	}
	return im, nil
}

func (c *Coordinator) newImage(path string, f *os.File, st protocol.Stat) (*image, error) {
	if err := filesystem.Commit(f); err != nil {
		return nil, err
	}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	l, err := layout.New(layout.Sectors(st.Size), nil)
	if err != nil {
		return nil, err
	}
	im := newImage(c, st.ID, path, f, l.Withhold(protocol.Everywhere))
	_, _, im.readOnly = protocol.CutSnapshotPath(path)
	im.length = st.Size
	if err := im.openChain(st); err != nil {
		return nil, err
	}
	if im.view != nil { // all of its layout stays withheld
		return im, nil
	}
	if im.filledBy = c.clones.Into(im.id); im.readOnly && im.filledBy == nil {
		if err := reflink.CheckComplete(f); err != nil {
			return nil, err
		}
	}
	extents, whole, err := im.load.readAtOnce()
	if err == nil && !im.readOnly {
		err = im.fork.open(extents)
	}
	if err != nil {
		return nil, err
	}
	if !whole {
		im.load.deferLoading(st.Used)
		return im, nil
	}
	im.shares.Store(im.fork.spreading)
	err = im.replaceExtents(st.Size, protocol.Everywhere, im.fork.spare.Restrict(atFileOffsets(extents)))
	return im, err
}

// Detach undoes Attach. The holder must have no I/O in flight.
func (c *Coordinator) Detach(ctx context.Context, call protocol.Call, h protocol.HolderID) (err error) {
	im, err := c.enterImage(call)
	if err != nil {
		return err
	}
	defer c.term.Exit(&err)
	im.leave(h)
	return c.closeWhenIdle(ctx, im)
}

// closeWhenIdle closes an image that has no holder. It locks the namespace only after the changes
// that the holders have left behind.
func (c *Coordinator) closeWhenIdle(ctx context.Context, im *image) error {
	if im.inUse() {
		return nil
	}
	im.awaitChanges(ctx)
	c.vol.NamesMu.Lock()
	defer c.vol.NamesMu.Unlock()
	return c.closeIfUnused(ctx, im)
}

// awaitChanges waits for the changes of the image that have begun, or for the end of the term.
func (im *image) awaitChanges(ctx context.Context) {
	_ = im.locks.withShared(context.WithoutCancel(ctx), protocol.Everywhere, func() error { return nil })
}

// closeIfUnused closes an image that has no holder. The caller holds NamesMu. While it waited for
// that, the image may have been closed, and its file opened again.
func (c *Coordinator) closeIfUnused(ctx context.Context, im *image) error {
	if im.inUse() || c.images.find(im.id) != im {
		return nil
	}
	c.images.remove(im)
	// the term has ended: unmount closes it
	if err := im.retire(context.WithoutCancel(ctx)); err != nil {
		c.images.add(im)
		return err
	}
	c.keepSpares(im)
	im.closeChain()
	return errors.Join(im.lanes.close(), im.file.Close())
}

// enterImage registers a call, as enter does, and returns the open image that it names.
func (c *Coordinator) enterImage(call protocol.Call) (*image, error) {
	if err := c.term.EnterEpoch(call.Epoch); err != nil {
		return nil, err
	}
	if im := c.images.find(call.Image); im != nil {
		return im, nil
	}
	c.term.Leave()
	return nil, fmt.Errorf("image %d is not open: %w", call.Image, ErrNotFound)
}

// Layout returns the durable mapping of an open image. It does not block.
func (c *Coordinator) Layout(call protocol.Call) (*layout.Layout, error) {
	im, err := c.enterImage(call)
	if err != nil {
		return nil, err
	}
	defer c.term.Leave()
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.layout, nil
}

// besideNamespace keeps an image open and runs fn without NamesMu, which the caller holds.
func (c *Coordinator) besideNamespace(ctx context.Context, im *image, fn func() error) error {
	im.joining.Add(1)
	err := im.withoutNames(ctx, fn)
	im.joining.Add(-1)
	return errors.Join(err, c.closeIfUnused(ctx, im))
}

// withoutNames runs fn without NamesMu. If the image may be closed next, it also waits for the changes that are left.
func (im *image) withoutNames(ctx context.Context, fn func() error) error {
	return im.c.vol.WithoutNames(func() error {
		err := fn()
		if im.holderCount() == 0 {
			im.awaitChanges(ctx)
		}
		return err
	})
}
