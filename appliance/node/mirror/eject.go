package mirror

import (
	"context"
	"time"

	"lunar/datapath/drbd"
	"lunar/internal/clock"
)

// An eject takes the volume offline on all other nodes before its coordinator unmounts it. The secondary has to receive
// that unmount too, or its copy would be left with a dirty log. So it stays attached without a Keeper, until the
// coordinator has been demoted.

const (
	// ejectCheckLimit bounds the question whether a volume is being ejected. A stopping node may have no quorum.
	ejectCheckLimit = 2 * time.Second
	// releaseLimit bounds the wait for the disks of ejected volumes.
	releaseLimit = 10 * time.Second
)

// lingeringCopy is a secondary that waits for the end of an eject.
type lingeringCopy struct {
	resource drbd.Resource
	cancel   context.CancelFunc // ends the wait, and leaves the copy attached
	done     chan struct{}
}

func followsPrimary(r drbd.Resource) bool {
	s, err := r.State()
	return err == nil && s.Connection.Established() && s.PeerRole == drbd.Primary
}

// mustLinger reports whether a secondary's peer is about to unmount the volume for an eject.
func (h *Host) mustLinger(ctx context.Context, r drbd.Resource) bool {
	if !followsPrimary(r) {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, ejectCheckLimit)
	defer cancel()
	v, err := h.DB.Volume(ctx, r.VolumeID)
	return err == nil && v.Ejecting
}

// linger takes the copy down in the background, once its peer is no longer the primary.
func (h *Host) linger(ctx context.Context, r drbd.Resource) {
	waiting, cancel := context.WithCancel(context.WithoutCancel(ctx))
	c := &lingeringCopy{resource: r, cancel: cancel, done: make(chan struct{})}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lingering[r.Minor] = c
	go func() {
		defer close(c.done)
		defer cancel()
		for followsPrimary(r) {
			if clock.Sleep(waiting, stepInterval) != nil {
				return
			}
		}
		h.release(waiting, r)
	}()
}

func (h *Host) release(ctx context.Context, r drbd.Resource) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeLimit)
	defer cancel()
	if err := takeDown(ctx, r); err != nil {
		h.Log.Error("cannot release the disk of an ejected mirror", "minor", r.Minor, "error", err)
	}
}

// stopLingering ends the wait of the copy with a minor, and returns that copy, which may still be attached, or nil.
func (h *Host) stopLingering(minor int) *lingeringCopy {
	h.mu.Lock()
	c := h.lingering[minor]
	delete(h.lingering, minor)
	h.mu.Unlock()
	if c != nil {
		c.cancel()
		<-c.done
	}
	return c
}

func (h *Host) lingeringCopies() (all []*lingeringCopy) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.lingering {
		all = append(all, c)
	}
	return all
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
