package members

import (
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/cluster/pki"
	"lunar/internal/clock"
)

// evictionPoll is the interval at which a starting node asks whether it was evicted.
const evictionPoll = time.Second

// openUnlessEvicted calls open, and gives up as soon as a member reports this node as evicted.
func (mgr *Manager) openUnlessEvicted(ctx context.Context) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var asking sync.WaitGroup
	asking.Go(func() {
		for clock.Sleep(ctx, evictionPoll) == nil {
			if s := mgr.Keyring.identity.Load(); s != nil && mgr.revokedElsewhere(ctx, s) {
				cancel(ErrEvicted)
			}
		}
	})
	err := mgr.open(ctx)
	cancel(nil)
	asking.Wait()
	if errors.Is(context.Cause(ctx), ErrEvicted) {
		return ErrEvicted
	}
	return err
}

// revokedElsewhere reports whether a member has this node's certificate on its revocation list. It
// shows no certificate, since a revoked one ends the handshake without a reason.
func (mgr *Manager) revokedElsewhere(ctx context.Context, s *nodeIdentity) bool {
	hosts := hostsOf(mgr.Keyring.otherVoters())
	if mgr.options.PeerAddresses != nil && s.membership().Family != FamilyManual {
		hosts = mgr.options.PeerAddresses()
	}
	anonymous := mgr.Keyring.clientTLS(s, "")
	anonymous.GetClientCertificate = nil
	var all sync.WaitGroup
	var found atomic.Bool
	for _, host := range hosts {
		all.Go(func() {
			var revoked bool
			if callNodeOnce(ctx, anonymous, http.MethodGet, host, pathRevoked+pki.SerialOf(s.certificate().Leaf), &revoked) == nil && revoked {
				found.Store(true)
			}
		})
	}
	all.Wait()
	return found.Load()
}

func (k *Keyring) handleRevoked(w http.ResponseWriter, r *http.Request) {
	writeJSON(w, slices.Contains(k.revoked.list(), r.PathValue("serial")))
}
