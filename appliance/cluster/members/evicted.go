package members

import (
	"context"
	"errors"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync"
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
		for clock.Sleep(ctx, mgr.options.scaled(evictionPoll)) == nil {
			if s := mgr.Keyring.identity.Load(); s != nil && mgr.revokedElsewhere(ctx, s) {
				cancel(ErrEvicted)
			}
		}
	})
	err := mgr.open(ctx)
	// The polls may have sampled only nodes that are down.
	if s := mgr.Keyring.identity.Load(); err != nil && s != nil && mgr.revokedAt(ctx, s, mgr.peerAddresses(s)) {
		cancel(ErrEvicted)
	}
	cancel(nil)
	asking.Wait()
	if errors.Is(context.Cause(ctx), ErrEvicted) {
		return ErrEvicted
	}
	return err
}

// maxRevocationQueries bounds the TLS handshakes of one call of revokedElsewhere. Without quorum all nodes repeat that
// call, so asking every address would load the cluster with the square of its size.
const maxRevocationQueries = 4

// sampleOf chooses the addresses for one call. Later calls reach the remaining addresses.
func sampleOf(hosts []string) []string {
	hosts = slices.Clone(hosts)
	rand.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	return hosts[:min(len(hosts), maxRevocationQueries)]
}

// revokedElsewhere is revokedAt for a sample of the other nodes. Callers repeat it.
func (mgr *Manager) revokedElsewhere(ctx context.Context, s *nodeIdentity) bool {
	return mgr.revokedAt(ctx, s, sampleOf(mgr.peerAddresses(s)))
}

func (mgr *Manager) peerAddresses(s *nodeIdentity) []string {
	if mgr.options.PeerAddresses != nil && s.membership().Family != FamilyManual {
		return mgr.options.PeerAddresses()
	}
	return hostsOf(mgr.Keyring.otherVoters())
}

// revokedAt reports whether one of the hosts has this node's certificate on its revocation list. It
// shows no certificate, since a revoked one ends the handshake without a reason.
func (mgr *Manager) revokedAt(ctx context.Context, s *nodeIdentity, hosts []string) bool {
	anonymous := mgr.Keyring.clientTLS(s, "")
	anonymous.GetClientCertificate = nil
	path := pathRevoked + pki.SerialOf(s.certificate().Leaf)
	revoked := false
	for reply := range callNodes[bool](ctx, anonymous, http.MethodGet, hosts, path) {
		revoked = revoked || reply.err == nil && reply.value
	}
	return revoked
}

func (k *Keyring) handleRevoked(w http.ResponseWriter, r *http.Request) {
	writeJSON(w, slices.Contains(k.revoked.list(), r.PathValue("serial")))
}
