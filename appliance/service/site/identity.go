package site

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/records"
)

// sealUse binds the sealed key to its purpose.
const sealUse = "site identity"

// errOtherKey ends a handshake with something that is not the expected site.
var errOtherKey = errors.New("the server presented a different key")

// clusterIdentity is this cluster's key, ready for TLS.
type clusterIdentity struct {
	fingerprint string
	certificate tls.Certificate
}

// newIdentity makes a key and a self-signed certificate, which tells nothing about the cluster.
func newIdentity(keys Sealer) (*records.SiteIdentity, error) {
	own, err := pki.NewAuthority("site", time.Now())
	if err != nil {
		return nil, err
	}
	key, err := pki.KeyPEM(own.Key)
	if err != nil {
		return nil, err
	}
	return &records.SiteIdentity{
		Fingerprint: fingerprintOf(own.Cert), Certificate: pki.CertPEM(own.Cert),
		SealedKey: keys.Seal(members.Secret(key), sealUse),
	}, nil
}

func openIdentity(keys Sealer, stored *records.SiteIdentity) (*clusterIdentity, error) {
	var certificate tls.Certificate
	key, err := keys.Unseal(stored.SealedKey, sealUse)
	if err == nil {
		certificate, err = tls.X509KeyPair(stored.Certificate, []byte(key))
	}
	if err != nil {
		return nil, api.Errorf(api.Failed, "this node cannot decrypt the cluster's key for other sites").
			WithHint("restore its secret key, or remove all sites and pair again")
	}
	return &clusterIdentity{stored.Fingerprint, certificate}, nil
}

// key returns the cluster's identity, or why there is none.
func (v *pairingView) key() (*clusterIdentity, error) {
	if v.identity == nil && v.keyErr == nil {
		return nil, api.Errorf(api.Unavailable, "this cluster has no key for other sites").WithHint("pair again")
	}
	return v.identity, v.keyErr
}

func fingerprintOf(cert *x509.Certificate) string {
	sum := sha256.Sum256(cert.RawSubjectPublicKeyInfo)
	return hex.EncodeToString(sum[:])
}

// baseTLS returns what both ends have in common. Without tickets, each connection proves both keys.
func baseTLS() *tls.Config {
	return &tls.Config{MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, DynamicRecordSizingDisabled: true}
}

// clientTLS accepts only a server that has the key with that fingerprint.
func (id *clusterIdentity) clientTLS(fingerprint string) *tls.Config {
	c := baseTLS()
	c.Certificates = []tls.Certificate{id.certificate}
	c.InsecureSkipVerify = true // the pin takes the place of chain, name and dates
	c.VerifyConnection = func(state tls.ConnectionState) error {
		if fingerprintOf(state.PeerCertificates[0]) != fingerprint {
			return errOtherKey
		}
		return nil
	}
	return c
}

// serverTLS accepts any client that has a key. Service.serveHTTP decides what that may do.
func (s *Service) serverTLS() *tls.Config {
	c := baseTLS()
	c.ClientAuth = tls.RequireAnyClientCert
	c.GetCertificate = func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
		id, err := s.view.Load().key()
		if err != nil {
			return nil, err
		}
		return &id.certificate, nil
	}
	return c
}
