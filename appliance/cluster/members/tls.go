package members

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"lunar/appliance/cluster/pki"
	"lunar/internal/nodecert"
)

// revokedSet mirrors the database's list of revoked certificates.
type revokedSet struct {
	mu      sync.Mutex // guards serials
	serials map[string]bool
}

func (r *revokedSet) set(serials []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.serials = make(map[string]bool, len(serials))
	for _, s := range serials {
		r.serials[s] = true
	}
}

func (r *revokedSet) has(cert *x509.Certificate) bool { return r.hasSerial(pki.SerialOf(cert)) }

func (r *revokedSet) hasSerial(serial string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.serials[serial]
}

func (r *revokedSet) list() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	out := make([]string, 0, len(r.serials))
	for s := range r.serials {
		out = append(out, s)
	}
	slices.Sort(out)
	return out
}

// ServerTLS returns a TLS 1.3 configuration for listeners that serve only this cluster's nodes. It
// requires a client certificate of the cluster's CA and checks for revocation at every handshake,
// including resumptions. The certificate's CN is the peer's node name. It returns ErrAlone outside
// a cluster.
func (k *Keyring) ServerTLS() (*tls.Config, error) {
	s := k.identity.Load()
	if s == nil {
		return nil, ErrAlone
	}
	return k.serverTLS(s, tls.RequireAnyClientCert), nil
}

func (k *Keyring) serverTLS(s *nodeIdentity, auth tls.ClientAuthType) *tls.Config {
	return &tls.Config{
		MinVersion:       tls.VersionTLS13,
		ClientAuth:       auth, // verify checks the chain, with clearer errors
		ClientCAs:        pki.Pool(s.ca),
		GetCertificate:   func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return s.certificate(), nil },
		VerifyConnection: func(c tls.ConnectionState) error { return k.verify(s, &c, "", x509.ExtKeyUsageClientAuth) },
	}
}

// ClientTLS returns a configuration for connecting to the named node, or to any member if node is
// empty. It checks the certificate's name and not its address, so any address of the node works. It
// returns ErrAlone outside a cluster.
func (k *Keyring) ClientTLS(node string) (*tls.Config, error) {
	s := k.identity.Load()
	if s == nil {
		return nil, ErrAlone
	}
	return k.clientTLS(s, node), nil
}

func (k *Keyring) clientTLS(s *nodeIdentity, node string) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		RootCAs:              pki.Pool(s.ca),
		InsecureSkipVerify:   true, // verify checks chain, name and revocation instead
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return s.certificate(), nil },
		VerifyConnection:     func(c tls.ConnectionState) error { return k.verify(s, &c, node, x509.ExtKeyUsageServerAuth) },
	}
}

// verify checks the peer's certificate if there is one. ClientAuth decides whether one is required.
func (k *Keyring) verify(s *nodeIdentity, c *tls.ConnectionState, node string, usage x509.ExtKeyUsage) error {
	if len(c.PeerCertificates) == 0 {
		return nil
	}
	rules := nodecert.Rules{CA: pki.Pool(s.ca), IsRevoked: k.revoked.hasSerial}
	return rules.Verify(c.PeerCertificates[0], node, usage)
}

// pinnedTLS returns the configuration of a joining node. It trusts a server whose CA matches the
// token's fingerprint, and stores that CA in found.
func pinnedTLS(t *joinToken, found **x509.Certificate) *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		InsecureSkipVerify: true, // the fingerprint is checked instead
		VerifyConnection: func(c tls.ConnectionState) error {
			ca, err := checkPin(c.PeerCertificates, t.ca)
			*found = ca
			return err
		},
	}
}

func checkPin(shown []*x509.Certificate, want pki.Fingerprint) (*x509.Certificate, error) {
	if len(shown) < 2 {
		return nil, errors.New("the server at that address is not a member of a Lunar cluster")
	}
	ca := shown[1]
	if pki.FingerprintOf(ca) != want {
		return nil, fmt.Errorf("%w: it was issued by another cluster than the one at that address", ErrToken)
	}
	return ca, pki.VerifyChain(shown[0], ca, x509.ExtKeyUsageServerAuth, time.Now())
}
