package members

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"lunar/appliance/cluster/store"
	"lunar/internal/clock"
	"lunar/internal/durable"
)

// backgroundTasks owns the goroutines that run while the database is open.
type backgroundTasks struct {
	cancel  context.CancelFunc
	done    sync.WaitGroup
	trigger chan struct{} // triggers memberReconciler

	// Both are nil unless the node is in a cluster.
	identity   *nodeIdentity
	queryPings *http.Transport
}

// startBackground starts monitoring the disk and, unless s is nil, the tasks of a cluster member.
func (mgr *Manager) startBackground(ctx context.Context, s *nodeIdentity) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	w := &backgroundTasks{cancel: cancel, trigger: make(chan struct{}, 1), identity: s}
	if s != nil {
		w.queryPings = mgr.newPingTransport(s)
	}
	newSpaceReserve(&mgr.options).adjust()
	mgr.Engine.checkDisk() // before memberReconciler can start a member
	w.done.Go(func() { mgr.Engine.watchSpace(ctx) })
	w.done.Go(func() { mgr.Engine.compactBySize(ctx) })
	w.done.Go(func() { mgr.Engine.applyBackpressure(ctx) })
	w.done.Go(func() { (&diskWatch{eng: mgr.Engine}).run(ctx) })
	if marks := mgr.Engine.marks.Load(); marks != nil {
		w.done.Go(func() { marks.flushPeriodically(ctx) })
	}
	mgr.mu.Lock()
	mgr.background = w
	mgr.mu.Unlock()
	if s == nil {
		return
	}
	api, err := mgr.serveNodes(s)
	if err != nil {
		mgr.log.Error("cannot start the node API: joins through this node fail, and voter selection treats it as down",
			"address", s.membership().Address, "err", err)
	}
	if api != nil {
		w.done.Go(func() { api.run(ctx) })
	}
	w.done.Go(func() { mgr.Engine.watchLeader(ctx) })
	w.done.Go(func() { mgr.followRevocations(ctx, s) })
	w.done.Go(func() { newMemberReconciler(mgr, s, w.trigger).run(ctx) })
}

func (mgr *Manager) stopBackground() {
	mgr.mu.Lock()
	w := mgr.background
	mgr.background = nil
	mgr.mu.Unlock()
	if w == nil {
		return
	}
	w.cancel()
	w.done.Wait()
	if w.queryPings != nil {
		w.queryPings.CloseIdleConnections()
	}
}

func (mgr *Manager) triggerReconcile() {
	mgr.mu.Lock()
	defer mgr.mu.Unlock()
	if mgr.background == nil {
		return
	}
	select {
	case mgr.background.trigger <- struct{}{}:
	default:
	}
}

// retryPause is the pause between the calls of repeatUntilDone.
const retryPause = time.Second

// repeatUntilDone repeats fn until ctx ends.
func repeatUntilDone(ctx context.Context, fn func() error) {
	for ctx.Err() == nil {
		_ = fn()
		_ = clock.Sleep(ctx, retryPause)
	}
}

// followRevocations keeps the revocation list current in memory, in identityFile and in etcd's CRL.
func (mgr *Manager) followRevocations(ctx context.Context, s *nodeIdentity) {
	repeatUntilDone(ctx, func() error {
		return mgr.KV.WatchPrefix(ctx, store.RevokedKeys, func() error {
			err := mgr.readRevocations(ctx, s)
			if err != nil && ctx.Err() == nil && status.Code(err) != codes.PermissionDenied {
				mgr.log.Warn("cannot refresh the list of revoked certificates", "err", err)
			}
			return err
		})
	})
}

func (mgr *Manager) readRevocations(ctx context.Context, s *nodeIdentity) error {
	stored, _, err := store.List[revocationRecord](ctx, mgr.KV, store.RevokedKeys)
	if err != nil {
		return err
	}
	serials := make([]string, len(stored))
	for i := range stored {
		serials[i] = stored[i].Key[len(store.RevokedKeys):]
	}
	// Revoked is updated last, after the CRL has been written.
	if slices.Equal(serials, s.membership().Revoked) {
		return nil
	}
	mgr.Keyring.revoked.set(serials)
	r, err := mgr.Registry.clusterRecord(ctx)
	if err != nil {
		return err
	}
	ca, err := mgr.Keyring.authority(&r.Value)
	if err != nil {
		return err
	}
	crl, err := ca.RevocationList(serials, time.Now())
	if err != nil {
		return err
	}
	if err := durable.ReplaceFile(s.path(crlFile), crl, durable.Private); err != nil {
		return err
	}
	return s.update(func(id *localMembership) { id.Revoked = serials })
}

func addressError(err error, address string) error {
	text := err.Error()
	for _, sign := range []string{"cannot assign requested address", "address already in use"} {
		if strings.Contains(text, sign) {
			return fmt.Errorf("%w: %s: %s; check cluster.address and what else uses ports %d to %d", ErrAddress, address, sign, clientPort, NodePort)
		}
	}
	return err
}
