package mirror

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/config"
	"lunar/appliance/node/events"
	"lunar/appliance/node/lease"
	"lunar/appliance/node/peers"
	"lunar/datapath/gate/gateproc"
)

// HostDeps holds the arguments of NewHost.
type HostDeps struct {
	Node       string // this node's name
	Log        *slog.Logger
	DB         *cluster.DB
	Storage    config.Storage
	Events     *events.Recorder
	Membership *lease.Manager
	Peers      *peers.Client
	// Slowdown multiplies the timeouts for copies, disks and the gate process. None of them protects data.
	Slowdown int
	// OnTrial reports whether this machine may still return to its previous release by itself.
	OnTrial func(context.Context) (bool, error)
}

// Host holds the mirrored volumes of this node. It starts no process until the node has a copy.
type Host struct {
	HostDeps

	processMu sync.Mutex // guards process
	process   *gateproc.Process

	mu        sync.Mutex
	keepers   map[string]*Keeper        // by volume ID
	lingering map[string]*lingeringCopy // by volume ID
}

// NewHost returns a Host. It starts no goroutine.
func NewHost(d HostDeps) *Host {
	return &Host{HostDeps: d, keepers: map[string]*Keeper{}, lingering: map[string]*lingeringCopy{}}
}

// scaled applies the slowdown to a time that was chosen for the default profile.
func (h *Host) scaled(d time.Duration) time.Duration { return d * time.Duration(h.Slowdown) }

// RegisterPeerRoutes registers the calls of other nodes.
func (h *Host) RegisterPeerRoutes(mux *http.ServeMux) {
	superblockCall.Serve(h.Peers, mux, h.readSuperblock)
	h.registerGrowRoutes(mux)
	h.registerConversionRoutes(mux)
}

// Close releases the remaining disks, and ends the gate process. All keepers must be closed.
func (h *Host) Close(ctx context.Context) {
	for _, c := range h.lingeringCopies() {
		c.release()
	}
	h.processMu.Lock()
	defer h.processMu.Unlock()
	if h.process != nil {
		h.closeProcess(ctx, h.process)
	}
}

func (h *Host) checkOwnKernel() error {
	if h.Storage.SharedKernel {
		return errors.New("nodes that share a kernel (storage.shared_kernel) cannot use a mirrored volume")
	}
	return nil
}

// keeper returns the Keeper of a volume, or nil if the volume is not online here.
func (h *Host) keeper(volumeID string) *Keeper {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.keepers[volumeID]
}

// onlineKeeper is keeper for the call of another node.
func (h *Host) onlineKeeper(volumeID string) (*Keeper, error) {
	if k := h.keeper(volumeID); k != nil {
		return k, nil
	}
	return nil, api.Errorf(api.Unavailable, "the volume is offline on node %s", h.Node)
}

func (h *Host) addKeeper(k *Keeper) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.keepers[k.volumeID] != nil {
		return fmt.Errorf("the mirror of volume %s is open already", k.volumeID)
	}
	h.keepers[k.volumeID] = k
	return nil
}

func (h *Host) removeKeeper(k *Keeper) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.keepers, k.volumeID)
}
