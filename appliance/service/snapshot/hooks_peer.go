package snapshot

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/secret"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/peers"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/snapshot/hook"
)

// maxHooks bounds the hooks that a node runs for other nodes at a time.
const maxHooks = 256

// hookCallMargin is the time allowed for a peer call on top of the hook's own limits.
const hookCallMargin = 15 * time.Second

// hookRequest is the body of a peer call that begins or ends a hook.
type hookRequest struct {
	VolumeID string `json:"volumeId,omitempty"`
	Path     string `json:"path,omitempty"`
	Snapshot string `json:"snapshot,omitempty"`
	Taken    bool   `json:"taken,omitempty"`
}

type hookHandle struct {
	ID string `json:"id"`
}

// hookResult carries the text of a hook.ErrLate or of a failed after step. Both are empty on
// success.
type hookResult struct {
	Late  string `json:"late,omitempty"`
	After string `json:"after,omitempty"`
}

// beginRemote begins a hook on another node and returns the function that ends it. If this node
// dies, the other one ends the hook at its time limit.
func (sh *snapshotHooks) beginRemote(ctx context.Context, b *imageHook) (func(context.Context, bool) error, error) {
	svc := sh.svc
	peer, err := svc.deps.Peers.Find(b.hook.Node)
	if err != nil {
		return nil, fmt.Errorf("image %s: its hook runs on node %s, which is currently unavailable",
			b.path, b.hook.Node)
	}
	wait := 2*b.hook.Limit + hookCallMargin
	begun, err := beginHookCall.Within(wait).OnMember(ctx, svc.deps.Peers, peer,
		hookRequest{VolumeID: sh.v.ID, Path: b.path, Snapshot: sh.snapshot})
	if err != nil {
		return nil, withoutCommand(fmt.Errorf("image %s, node %s: %w", b.path, b.hook.Node, err))
	}
	return func(ctx context.Context, taken bool) error {
		end, err := endHookCall.Within(wait).OnMember(ctx, svc.deps.Peers, peer,
			peers.ByID[hookRequest]{ID: begun.ID, Body: hookRequest{Taken: taken}})
		switch {
		case err != nil:
			return fmt.Errorf("%w: %w", hook.ErrLate, err)
		case end.Late != "":
			return fmt.Errorf("%w: %s", hook.ErrLate, secret.WithoutHookCommand(end.Late))
		case end.After != "":
			return fmt.Errorf("%w: %s", hook.ErrAfter, secret.WithoutHookCommand(end.After))
		}
		return nil
	}, nil
}

// Until 0.10: withoutCommand removes the hook's command from the error of a node of release 0.8.
func withoutCommand(err error) error {
	if text := secret.WithoutHookCommand(err.Error()); text != err.Error() {
		return api.Errorf(api.CodeOf(err), "%s", text)
	}
	return err
}

// remoteHooks tracks the hooks that this node runs for other nodes. The zero value is ready to use.
type remoteHooks struct {
	mu      sync.Mutex // guards what follows
	all     map[string]*remoteHook
	lastID  uint64
	stopped chan struct{} // created by initLocked
	running sync.WaitGroup
}

// remoteHook is a hook that runs for another node.
type remoteHook struct {
	keeper      *hook.Keeper
	endRequests chan bool
	ended       chan error // receives the result; capacity 1
}

var errTooManyHooks = api.Errorf(api.Full, "%d hooks are already running on this node", maxHooks).WithHint("try again")

// add takes ownership of k. The hook ends on request or at its time limit.
func (h *remoteHooks) add(ctx context.Context, k *hook.Keeper) (id string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.initLocked()
	select {
	case <-h.stopped:
		return "", errors.Join(operation.ErrStopping, k.Leave())
	default:
	}
	if len(h.all) >= maxHooks {
		return "", errors.Join(errTooManyHooks, k.Leave())
	}
	h.lastID++
	id = fmt.Sprint(h.lastID)
	one := &remoteHook{keeper: k, endRequests: make(chan bool), ended: make(chan error, 1)}
	h.all[id] = one
	h.running.Go(func() {
		one.wait(context.WithoutCancel(ctx), h.stopped)
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.all, id)
	})
	return id, nil
}

// initLocked initializes h on first use. The caller holds mu.
func (h *remoteHooks) initLocked() {
	if h.all == nil {
		h.all, h.stopped = map[string]*remoteHook{}, make(chan struct{})
	}
}

func (o *remoteHook) wait(ctx context.Context, stopped <-chan struct{}) {
	timeout := time.NewTimer(o.keeper.Limit())
	defer timeout.Stop()
	select {
	case taken := <-o.endRequests:
		o.ended <- o.keeper.End(ctx, taken)
	case <-timeout.C:
		o.ended <- o.keeper.End(ctx, false)
	case <-stopped:
		o.ended <- errors.Join(operation.ErrStopping, o.keeper.Leave())
	}
}

func (h *remoteHooks) get(id string) *remoteHook {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.all[id]
}

// stop leaves the running hooks to their keeper processes, and refuses new ones.
func (h *remoteHooks) stop() {
	h.mu.Lock()
	h.initLocked()
	select {
	case <-h.stopped:
	default:
		close(h.stopped)
	}
	h.mu.Unlock()
	h.running.Wait()
}

// ownHook returns the hook that a request names, if that hook runs on this node.
func (svc *HookService) ownHook(ctx context.Context, o hookRequest) (*volumes.Volume, records.Hook, error) {
	v := svc.deps.Volumes.ByID(o.VolumeID)
	if v == nil {
		return nil, records.Hook{}, api.Errorf(api.NotFound, "node %s does not know the volume yet", svc.deps.Node)
	}
	record, err := svc.deps.DB.Volume(ctx, v.ID)
	if err != nil {
		return nil, records.Hook{}, err
	}
	h := record.ImageSettings(o.Path).Hook
	if h.Node != svc.deps.Node {
		return nil, records.Hook{},
			api.Errorf(api.NotFound, "node %s has no hook for image %s/%s", svc.deps.Node, record.Name, o.Path)
	}
	return v, h, nil
}

func (svc *HookService) beginForPeer(ctx context.Context, o hookRequest) (hookHandle, error) {
	v, h, err := svc.ownHook(ctx, o)
	if err != nil {
		return hookHandle{}, err
	}
	k, err := svc.startHook(ctx, v, o.Path, &h, o.Snapshot)
	if err != nil {
		return hookHandle{}, api.Errorf(api.Refused, "%v", err)
	}
	id, err := svc.remote.add(ctx, k)
	return hookHandle{id}, err
}

func (svc *HookService) endForPeer(ctx context.Context, in peers.ByID[hookRequest]) (out hookResult, err error) {
	one := svc.remote.get(in.ID)
	if one == nil {
		return hookResult{Late: "the hook has already ended"}, nil
	}
	select {
	case one.endRequests <- in.Body.Taken:
	case err := <-one.ended:
		one.ended <- err
		return hookResult{Late: "the hook has already ended"}, nil
	case <-ctx.Done():
		return out, ctx.Err()
	}
	err = <-one.ended
	switch {
	case errors.Is(err, hook.ErrLate):
		out.Late = err.Error()
	case err != nil:
		out.After = err.Error()
	}
	return out, nil
}

// Stop leaves the hooks that run for other nodes to their keepers, and refuses new ones.
func (svc *HookService) Stop() { svc.remote.stop() }
