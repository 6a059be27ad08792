package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lunar/datapath/coordinator/internal/cleanup"
	"lunar/datapath/coordinator/internal/defrag"
	"lunar/datapath/coordinator/internal/departure"
	"lunar/datapath/coordinator/internal/snapshot"
	"lunar/datapath/protocol"
)

// imageAccess gives the parts access to the open images. Each part declares the methods that it needs.
type imageAccess struct{ c *Coordinator }

// DropHolders removes a node's holders up to that incarnation. Its next process may be opening
// images already.
func (h imageAccess) DropHolders(node protocol.NodeID, incarnation uint64) {
	c := h.c
	for _, im := range c.images.all() {
		im.expel(node, incarnation)
		if im.inUse() {
			continue
		}
		c.term.Go(func() { // a change that waited for this node may still be running
			if err := c.closeWhenIdle(c.term.Ctx, im); err != nil {
				c.opts.Log.Warn("image not closed", "image", im.name(), "err", err)
			}
		})
	}
}

func (h imageAccess) KeepsMap(id protocol.ImageID) bool {
	im := h.c.images.find(id)
	return im != nil && !im.mapLoader.cold.Load() || h.c.clones.KeepsMap(id)
}

func (h imageAccess) HasLongWait() bool {
	return slices.ContainsFunc(h.c.images.all(), func(im *image) bool { return im.mapLoader.longWaits.Load() > 0 })
}

func (h imageAccess) IsOpen(id protocol.ImageID) bool { return h.c.images.isOpen(id) }
func (h imageAccess) EmptyTrashSoon()                 { h.c.trash.EmptySoon() }

func (h imageAccess) Settled(id protocol.ImageID) (departure.Image, bool) {
	im := h.c.images.find(id)
	if im == nil || im.joining.Load() > 0 {
		return departure.Image{}, false
	}
	im.mu.Lock()
	defer im.mu.Unlock()
	settled := departure.Image{Path: im.path, Size: im.size}
	for _, h := range im.holders {
		settled.Holders = append(settled.Holders, h.node)
	}
	return settled, true
}

func (h imageAccess) RevokeReaders(stub protocol.ImageID, cause error) {
	if im := h.c.images.find(stub); im != nil {
		im.view.Revoke(cause)
	}
}

func (h imageAccess) DeleteSnapshot(ctx context.Context, m protocol.Meta, name, p string) error {
	return h.c.DeleteSnapshot(ctx, m, name, p)
}

func (h imageAccess) IsWithheld() bool      { return h.c.withheld.Load() }
func (h imageAccess) AllocationUnit() int64 { return h.c.allocationUnit() }

func (h imageAccess) SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error) {
	return h.c.SnapshotEntries(ctx)
}

func (h imageAccess) IsBeingReplaced(id protocol.ImageID) bool {
	im := h.c.images.find(id)
	return h.c.snapshots.IsReverting(id) || im != nil && im.shrunk != nil
}

func (h imageAccess) OpenImage(path string) (defrag.Image, error) {
	im, err := h.c.openImage(path)
	return lentImage{im}, err
}

func (h imageAccess) WithImage(
	ctx context.Context, node protocol.NodeID, path string, work func(defrag.Image) error,
) (err error) {
	c := h.c
	g, id, err := c.Attach(ctx, node, path, idleHolder{})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Detach(context.WithoutCancel(ctx), g.Call, id)) }()
	im, err := c.enterImage(g.Call)
	if err != nil {
		return err
	}
	defer c.term.Exit(&err)
	return work(lentImage{im})
}

// idleHolder keeps an image open and does no I/O.
type idleHolder struct{}

// Recall implements protocol.Holder.
func (idleHolder) Recall(context.Context, protocol.Recall) error { return nil }

// Publish implements protocol.Holder.
func (idleHolder) Publish(protocol.Grant) {}

func (h imageAccess) CheckUnused(f *protocol.File) error {
	for _, im := range h.c.images.all() {
		if im.id == f.ID || strings.HasPrefix(im.path, f.Path+"/") {
			return fmt.Errorf("image %s: %w: unmap it from its targets first", im.path, ErrInUse)
		}
	}
	return nil
}

func (h imageAccess) AddOpenStats(s *protocol.Stat) {
	if im := h.c.images.find(s.ID); im != nil {
		s.Opens, s.Extents = im.holderCount(), im.currentLayout().Len()
	}
}

func (h imageAccess) Writable(id protocol.ImageID) snapshot.Image {
	if im := h.c.images.find(id); im != nil && !im.readOnly {
		return lentImage{im}
	}
	return nil
}

func (h imageAccess) Changing(paths []string) (busy []snapshot.Image) {
	for _, im := range h.c.images.all() {
		im.mu.Lock()
		if im.table.Changing() && slices.Contains(paths, im.path) {
			busy = append(busy, lentImage{im})
		}
		im.mu.Unlock()
	}
	return busy
}

func (h imageAccess) ExcludeCopies() (end func()) {
	h.c.multiImageMu.Lock()
	return h.c.multiImageMu.Unlock
}

func (h imageAccess) ChainCleaned(ctx context.Context, id protocol.ImageID) error {
	c := h.c
	if c.vol.Chains.Has(id) {
		// A new layer makes each unit be saved again, which is worth it only when space is short.
		im := c.images.find(id)
		if im != nil && im.saver.writer.Load().LostItsPoint() && c.vol.Snapshots.CheckSpace() != nil {
			return unlessClosed(im.saver.restart(ctx))
		}
		return nil
	}
	c.vol.NamesMu.Lock() // an image that was being opened has its Writer after this
	im := c.images.find(id)
	c.vol.NamesMu.Unlock()
	if im != nil && im.saver.writer.Load() != nil {
		return unlessClosed(im.saver.end(ctx))
	}
	return nil
}

// unlessClosed drops the error which says that an image has been closed meanwhile.
func unlessClosed(err error) error {
	if errors.Is(err, ErrNotFound) {
		return nil
	}
	return err
}

func (h imageAccess) All() (all []cleanup.Image) {
	for _, im := range h.c.images.all() {
		all = append(all, lentImage{im})
	}
	return all
}

func (h imageAccess) Find(id protocol.ImageID) cleanup.Image {
	if im := h.c.images.find(id); im != nil {
		return lentImage{im}
	}
	return nil
}
