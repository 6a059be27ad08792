package coordinator

import (
	"context"
	"slices"

	"lunar/datapath/coordinator/internal/departure"
	"lunar/datapath/protocol"
)

// host gives the parts access to the open images. Each part declares the methods that it needs.
type host struct{ c *Coordinator }

// DropHolders removes a node's holders up to that incarnation. Its next process may be opening
// images already.
func (h host) DropHolders(node protocol.NodeID, incarnation uint64) {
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

func (h host) KeepsMap(id protocol.ImageID) bool {
	im := h.c.images.find(id)
	return im != nil && !im.cold.Load() || h.c.clones.KeepsMap(id)
}

func (h host) HasLongWait() bool {
	return slices.ContainsFunc(h.c.images.all(), func(im *image) bool { return im.longWaits.Load() > 0 })
}

func (h host) IsOpen(id protocol.ImageID) bool { return h.c.images.isOpen(id) }
func (h host) EmptyTrashSoon()                 { h.c.trash.EmptySoon() }

func (h host) Settled(id protocol.ImageID) (departure.Image, bool) {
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

func (h host) RecheckSharing(deleted []protocol.Snapshot) { h.c.unshare.recheck(deleted) }

func (h host) RevokeReaders(stub protocol.ImageID, cause error) {
	if im := h.c.images.find(stub); im != nil {
		im.view.Revoke(cause)
	}
}

func (h host) DeleteSnapshot(ctx context.Context, m protocol.Meta, name, p string) error {
	return h.c.DeleteSnapshot(ctx, m, name, p)
}
