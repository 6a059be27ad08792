package mirror

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"lunar/appliance/node/lease"
	"lunar/datapath/gate/gateproc"
	"lunar/internal/clock"
)

// An eject takes the volume offline on all other nodes before its coordinator unmounts it. Their copies have to receive
// that unmount too, or they would be left stale and with a dirty log. So they are served without a Keeper, until the
// coordinator's term has ended.

const (
	// ejectCheckLimit bounds the question whether a volume is being ejected. A stopping node may have no quorum.
	ejectCheckLimit = 2 * time.Second
	// releaseLimit bounds the wait for the disks of ejected volumes.
	releaseLimit = 10 * time.Second
)

// lingeringCopy is a copy that waits for the end of an eject.
type lingeringCopy struct {
	cancel context.CancelFunc // ends the wait
	done   chan struct{}
}

func (c *lingeringCopy) release() {
	c.cancel()
	<-c.done
}

// releaseDisks stops serving this node's disks, and its copy perhaps only at the end of an eject. It keeps their turns
// for good.
func (k *Keeper) releaseDisks(ctx context.Context) (err error) {
	m := k.record()
	var releasing sync.WaitGroup // a hung disk must not use up the time of another
	for _, d := range k.disks.all() {
		own := m.Copy(d.id.Node)
		releasing.Go(func() {
			if own != nil && own.ID() == d.id {
				err = k.releaseDisk(ctx, d, true)
				return
			}
			ctx, cancel := context.WithTimeout(ctx, releaseLimit) // it leaves time to remove the front
			defer cancel()
			if failure := k.releaseDisk(ctx, d, false); failure != nil {
				k.log.Warn("cannot release a disk that holds no copy of the mirror", "error", failure)
			}
		})
	}
	releasing.Wait()
	return err
}

func (k *Keeper) releaseDisk(ctx context.Context, d *localDisk, isCopy bool) error {
	if err := d.take(ctx); err != nil {
		return err
	}
	if isCopy && d.server != nil && k.host.mustLinger(ctx, k.volumeID) {
		k.host.linger(ctx, k.volumeID, d.server, d.path)
		return nil
	}
	return d.closeServer(ctx)
}

func (h *Host) coordinatedElsewhere(volumeID string) bool {
	holder := h.view().Assignments[volumeID].Coordinator
	return holder != nil && holder.Node != h.Node
}

// mustLinger reports whether another node is about to unmount the volume for an eject.
func (h *Host) mustLinger(ctx context.Context, volumeID string) bool {
	if !h.coordinatedElsewhere(volumeID) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, ejectCheckLimit)
	defer cancel()
	v, err := h.DB.Volume(ctx, volumeID)
	return err == nil && v.Ejecting
}

// linger closes a copy server in the background, once the volume has no coordinator.
func (h *Host) linger(ctx context.Context, volumeID string, server *gateproc.Copy, path string) {
	ctx = context.WithoutCancel(ctx)
	waiting, cancel := context.WithCancel(ctx)
	c := &lingeringCopy{cancel: cancel, done: make(chan struct{})}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lingering[volumeID] = c
	go func() {
		defer close(c.done)
		defer cancel()
		for h.coordinatedElsewhere(volumeID) {
			if clock.Sleep(waiting, lease.NodePoll) != nil {
				break
			}
		}
		ctx, cancel := context.WithTimeout(ctx, closeLimit)
		defer cancel()
		if err := server.Close(ctx); err != nil {
			h.Log.Error("cannot release the disk of an ejected mirror", "volume", volumeID, "error", err)
		}
		awaitUnclaimed(ctx, path)
	}()
}

// stopLingering releases the disk of a volume that comes online again.
func (h *Host) stopLingering(volumeID string) {
	h.mu.Lock()
	c := h.lingering[volumeID]
	delete(h.lingering, volumeID)
	h.mu.Unlock()
	if c != nil {
		c.release()
	}
}

func (h *Host) lingeringCopies() []*lingeringCopy {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Collect(maps.Values(h.lingering))
}

// AwaitReleased waits briefly until this node has released the disks of ejected volumes.
func (h *Host) AwaitReleased(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, releaseLimit)
	defer cancel()
	for _, c := range h.lingeringCopies() {
		select {
		case <-c.done:
		case <-ctx.Done():
		}
	}
}
