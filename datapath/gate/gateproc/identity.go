package gateproc

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"

	"lunar/internal/nodecert"
)

// Credentials let the process authenticate as its node. The fields are those of members.Credentials.
type Credentials struct {
	Certificate, Key, CA []byte   // PEM
	Revoked              []string // serial numbers, hexadecimal, lower case
}

// identity holds parsed Credentials, and does not change.
type identity struct {
	certificate tls.Certificate
	peers       nodecert.Rules
}

func newIdentity(c Credentials, node string) (*identity, error) {
	certificate, err := tls.X509KeyPair(c.Certificate, c.Key)
	if err != nil {
		return nil, fmt.Errorf("the node's certificate: %w", err)
	}
	if name := certificate.Leaf.Subject.CommonName; name != node {
		return nil, fmt.Errorf("the certificate was issued to node %s instead of %s", name, node)
	}
	i := &identity{certificate: certificate, peers: nodecert.Rules{
		CA: x509.NewCertPool(), IsRevoked: func(serial string) bool { return slices.Contains(c.Revoked, serial) },
	}}
	if !i.peers.CA.AppendCertsFromPEM(c.CA) {
		return nil, errors.New("the CA's certificate is not a valid PEM certificate")
	}
	return i, nil
}

// config returns the configuration for either side of a connection with the named node, or with any node if the name
// is empty. It checks the name instead of the address, so any address of the node works.
func (i *identity) config(node string) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{i.certificate},
		SessionTicketsDisabled: true,
		ClientAuth:             tls.RequireAnyClientCert,
		InsecureSkipVerify:     true, // Verify checks the chain, the name and the revocation instead
		VerifyConnection: func(c tls.ConnectionState) error {
			return i.peers.Verify(c.PeerCertificates[0], node, x509.ExtKeyUsageClientAuth) // every node dials too
		},
	}
}
