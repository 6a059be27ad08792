package guard

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
)

// Port is the TCP port on which guards listen at cluster.address.
const Port = 3346

// maxRevoked bounds the list of revoked certificates that a guard takes.
const maxRevoked = 1000

// Credentials let a guard and other nodes authenticate each other. Certificate, Key and CA are PEM;
// the key is PKCS #8.
type Credentials struct {
	Address              string // host:port to listen on
	Certificate, Key, CA []byte
	Revoked              []string // serial numbers, hexadecimal, lower case
}

// Validate returns an error if c is unusable.
func (c *Credentials) Validate() error {
	if _, _, err := net.SplitHostPort(c.Address); err != nil {
		return fmt.Errorf("guard: address %q: %w", c.Address, err)
	}
	if n := len(c.Revoked); n > maxRevoked {
		return fmt.Errorf("guard: %d certificates are revoked, but the limit is %d: omit the expired certificates",
			n, maxRevoked)
	}
	_, err := c.identity()
	return err
}

// tlsIdentity holds parsed Credentials.
type tlsIdentity struct {
	address string
	name    string // of this node
	cert    tls.Certificate
	ca      *x509.CertPool
	revoked map[string]bool
}

func (c *Credentials) identity() (*tlsIdentity, error) {
	cert, err := tls.X509KeyPair(c.Certificate, c.Key)
	if err != nil {
		return nil, fmt.Errorf("guard: certificate: %w", err)
	}
	i := &tlsIdentity{address: c.Address, name: cert.Leaf.Subject.CommonName, cert: cert, ca: x509.NewCertPool(), revoked: map[string]bool{}}
	if !i.ca.AppendCertsFromPEM(c.CA) {
		return nil, errors.New("guard: the CA's certificate is not a valid PEM certificate")
	}
	for _, serial := range c.Revoked {
		i.revoked[serial] = true
	}
	return i, nil
}

// serverTLS returns the listener's configuration. Resumption is off, so that every connection's
// certificate is verified.
func (i *tlsIdentity) serverTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{i.cert}, SessionTicketsDisabled: true,
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: i.ca, VerifyConnection: i.checkRevocation,
	}
}

func (i *tlsIdentity) checkRevocation(c tls.ConnectionState) error {
	if len(c.PeerCertificates) == 0 || i.revoked[c.PeerCertificates[0].SerialNumber.Text(16)] {
		return errors.New("the certificate was revoked")
	}
	return nil
}

// clientTLS returns the configuration for calling an earlier guard of this node.
func (i *tlsIdentity) clientTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{i.cert}, RootCAs: i.ca,
		InsecureSkipVerify: true, // VerifyConnection checks the name instead of the address
		VerifyConnection: func(c tls.ConnectionState) error {
			if len(c.PeerCertificates) == 0 || c.PeerCertificates[0].Subject.CommonName != i.name {
				return errors.New("it is not a guard of this node")
			}
			_, err := c.PeerCertificates[0].Verify(x509.VerifyOptions{Roots: i.ca})
			return err
		},
	}
}
