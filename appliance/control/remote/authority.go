package remote

import (
	"bytes"
	"context"
	"crypto"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"lunar/appliance/cluster/pki"
	"lunar/appliance/control/web"
	"lunar/appliance/internal/textfile"
	"lunar/internal/durable"
)

// nodeAuthority signs with the cluster's CA, or outside a cluster with a CA of the node's own.
// Clients pin the CA, because the certificates themselves are renewed every two months.
type nodeAuthority struct {
	node    string
	cluster web.Authority
	own     *pki.Authority
}

// CA implements web.Authority.
func (a *nodeAuthority) CA() *x509.Certificate {
	if ca := a.cluster.CA(); ca != nil {
		return ca
	}
	return a.own.Cert
}

// WebCertificate implements web.Authority.
func (a *nodeAuthority) WebCertificate(
	ctx context.Context, names []string, ips []net.IP, public crypto.PublicKey, life time.Duration,
) (cert, ca *x509.Certificate, err error) {
	if a.cluster.CA() != nil {
		return a.cluster.WebCertificate(ctx, names, ips, public, life)
	}
	cert, err = a.own.IssueWeb(a.node, names, ips, public, life)
	return cert, a.own.Cert, err
}

// loadAuthority reads the node's own CA, and makes it if there is none.
func loadAuthority(path, node string) (*pki.Authority, error) {
	data, err := os.ReadFile(path)
	if errors.Is(err, os.ErrNotExist) {
		return createAuthority(path, node)
	}
	if err != nil {
		return nil, err
	}
	_, key := pem.Decode(data)
	ca, err := pki.ParseAuthority(bytes.TrimSuffix(data, key), key)
	if err != nil {
		return nil, fmt.Errorf("%s: %w; remove it, and give clients the new fingerprint", path, err)
	}
	return ca, nil
}

func createAuthority(path, node string) (*pki.Authority, error) {
	ca, err := pki.NewAuthority("of "+node, time.Now())
	if err != nil {
		return nil, err
	}
	key, err := pki.KeyPEM(ca.Key)
	if err != nil {
		return nil, err
	}
	return ca, durable.ReplaceFile(path, append(pki.CertPEM(ca.Cert), key...), durable.Private)
}

// firstCertificate returns the server's own certificate from a file with a chain.
func firstCertificate(path string) (*x509.Certificate, error) {
	data, err := textfile.Read(path)
	if err != nil {
		return nil, err
	}
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "CERTIFICATE" {
			return x509.ParseCertificate(block.Bytes)
		}
	}
	return nil, fmt.Errorf("%s has no certificate in PEM", path)
}
