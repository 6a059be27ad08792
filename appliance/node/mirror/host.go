package mirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"lunar/appliance/cluster"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
	"lunar/appliance/node/events"
	"lunar/appliance/node/lease"
	"lunar/datapath/drbd"
)

// fencePeerLimit bounds the wait of frozen I/O for the database. A node without a quorum gives up its term much sooner.
const fencePeerLimit = 4 * time.Minute

// HostDeps holds the arguments of NewHost.
type HostDeps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Storage    config.Storage
	HelperDir  string // for the kernel's helper and its socket
	Events     *events.Recorder
	Membership *lease.Manager
}

// Host holds the mirrored volumes of this node. It leaves DRBD alone until the node has a copy.
type Host struct {
	HostDeps

	helperMu   sync.Mutex // guards helperPath and stopHelper
	helperPath string
	stopHelper func()

	mu        sync.Mutex
	keepers   map[int]*Keeper        // by minor; nil while a copy is being formatted
	lingering map[int]*lingeringCopy // by minor
}

// NewHost returns a Host. It starts no goroutine.
func NewHost(d HostDeps) *Host {
	return &Host{HostDeps: d, keepers: map[int]*Keeper{}, lingering: map[int]*lingeringCopy{}}
}

// Close releases the remaining disks, and stops answering the kernel's helper. All keepers must be closed.
func (h *Host) Close(ctx context.Context) {
	for _, c := range h.lingeringCopies() {
		h.stopLingering(c.resource.Minor)
		h.release(ctx, c.resource)
	}
	h.helperMu.Lock()
	defer h.helperMu.Unlock()
	if h.stopHelper != nil {
		h.stopHelper()
	}
}

// prepareKernel loads DRBD, and makes it ask this process before a primary goes on alone.
func (h *Host) prepareKernel(ctx context.Context) (err error) {
	if err := h.checkOwnKernel(); err != nil {
		return err
	}
	h.helperMu.Lock()
	defer h.helperMu.Unlock()
	if h.stopHelper == nil {
		//nolint:contextcheck // the kernel asks at any time
		if h.helperPath, h.stopHelper, err = drbd.ListenHelper(h.HelperDir, h.fencePeer); err != nil {
			return err
		}
	}
	return drbd.Prepare(ctx, h.helperPath)
}

func (h *Host) checkOwnKernel() error {
	if h.Storage.SharedKernel {
		return errors.New("nodes that share a kernel (storage.shared_kernel) cannot use a mirrored volume")
	}
	return nil
}

func (h *Host) fencePeer(minor int) bool {
	k, reserved := h.keeper(minor)
	if k == nil {
		return reserved // a copy that is being formatted has never had a peer
	}
	k.peerLosses.Add(1)
	ctx, cancel := context.WithTimeout(context.Background(), fencePeerLimit)
	defer cancel()
	err := k.protocol.fencePeer(ctx)
	if err != nil {
		k.log.Warn("this node may not use its copy of the mirror alone", "reason", err)
	}
	return err == nil
}

func (h *Host) keeper(minor int) (k *Keeper, reserved bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	k, reserved = h.keepers[minor]
	return k, reserved
}

// reserveMinor claims a minor for k, or with nil for the formatting of a copy.
func (h *Host) reserveMinor(minor int, k *Keeper) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, taken := h.keepers[minor]; taken {
		return fmt.Errorf("this node still uses /dev/drbd%d for another volume", minor)
	}
	h.keepers[minor] = k
	return nil
}

func (h *Host) releaseMinor(minor int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.keepers, minor)
}

// AbandonLeftovers demotes the primaries that the previous lunard has left, if its guard has not done so. Their frozen
// I/O would otherwise never end. It returns the paths of the volumes' fronts, on which that I/O was issued.
func (h *Host) AbandonLeftovers(ctx context.Context) (fronts []string, err error) {
	if h.Storage.SharedKernel {
		return nil, nil
	}
	all, err := drbd.Resources(ctx)
	for _, r := range all {
		err = errors.Join(err, r.Abandon(ctx))
		if path := r.FrontPath(); path != "" {
			fronts = append(fronts, path)
		}
	}
	return fronts, err
}

// ReleaseEjected takes down the copies that the previous lunard has left, if their volumes were ejected meanwhile.
func (h *Host) ReleaseEjected(ctx context.Context) error {
	if h.Storage.SharedKernel {
		return nil
	}
	all, err := drbd.Resources(ctx)
	for _, r := range all {
		if _, readErr := h.DB.Mirror(ctx, r.VolumeID); errors.Is(readErr, store.ErrNotFound) {
			err = errors.Join(err, takeDown(ctx, r), r.RemoveFront(ctx))
		}
	}
	return err
}

// removeLeftovers takes down what a killed lunard has left in the way of a resource, because a volume was ejected while
// this node was down. It reports whether the resource itself exists.
func (h *Host) removeLeftovers(ctx context.Context, wanted drbd.Resource) (exists bool, err error) {
	h.stopLingering(wanted.Minor)
	all, err := drbd.Resources(ctx)
	for _, r := range all {
		_, inUse := h.keeper(r.Minor)
		if !inUse && r != wanted && (r.Minor == wanted.Minor || r.VolumeID == wanted.VolumeID) {
			err = errors.Join(err, takeDown(ctx, r), r.RemoveFront(ctx))
		}
	}
	return slices.Contains(all, wanted), err
}

// takeDown releases a secondary's disk. It cuts the link first: after an orderly disconnection DRBD would let the peer
// go on alone without asking.
func takeDown(ctx context.Context, r drbd.Resource) error {
	if err := r.Disconnect(ctx); err != nil {
		return err
	}
	return r.Down(ctx)
}
