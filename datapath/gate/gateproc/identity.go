package gateproc

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
)

// Credentials let the process authenticate as its node. The fields are those of members.Credentials.
type Credentials struct {
	Certificate, Key, CA []byte   // PEM
	Revoked              []string // serial numbers, hexadecimal, lower case
}

// identity holds parsed Credentials, and does not change.
type identity struct {
	certificate tls.Certificate
	ca          *x509.CertPool
	revoked     []string
}

func newIdentity(c Credentials, node string) (*identity, error) {
	certificate, err := tls.X509KeyPair(c.Certificate, c.Key)
	if err != nil {
		return nil, fmt.Errorf("the node's certificate: %w", err)
	}
	if name := certificate.Leaf.Subject.CommonName; name != node {
		return nil, fmt.Errorf("the certificate was issued to node %s instead of %s", name, node)
	}
	i := &identity{certificate: certificate, ca: x509.NewCertPool(), revoked: c.Revoked}
	if !i.ca.AppendCertsFromPEM(c.CA) {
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
		InsecureSkipVerify:     true, // verify checks the chain, the name and the revocation instead
		VerifyConnection:       func(c tls.ConnectionState) error { return i.verify(c.PeerCertificates[0], node) },
	}
}

// verify requires the use as a client of servers too. That excludes the certificate of a node's web console, which has
// the same CA and name.
func (i *identity) verify(peer *x509.Certificate, node string) error {
	options := x509.VerifyOptions{Roots: i.ca, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
	if _, err := peer.Verify(options); err != nil {
		return fmt.Errorf("the certificate is not that of a node of this cluster: %w", err)
	}
	if name := peer.Subject.CommonName; node != "" && name != node {
		return fmt.Errorf("the certificate was issued to node %s instead of %s", name, node)
	}
	return i.checkRevocation(peer)
}

func (i *identity) checkRevocation(peer *x509.Certificate) error {
	if slices.Contains(i.revoked, peer.SerialNumber.Text(16)) {
		return fmt.Errorf("node %s was evicted", peer.Subject.CommonName)
	}
	return nil
}
