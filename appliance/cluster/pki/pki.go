package pki

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"time"

	"lunar/appliance/cluster/store"
	"lunar/internal/nodecert"
)

// Certificates last long because they are retired by revocation, not by expiry.
const (
	caLifetime   = 30 * 365 * 24 * time.Hour
	NodeLifetime = 10 * 365 * 24 * time.Hour
	RenewBefore  = NodeLifetime / 3 // remaining validity at which a node renews
	serialBits   = 127
)

// validFrom returns the start of validity of CA and node certificates. It is fixed, so that one
// issued by a clock that was years ahead is still valid once the clock is corrected.
func validFrom() time.Time { return time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC) }

// Authority is the cluster's certification authority.
type Authority struct {
	Cert *x509.Certificate
	Key  *ecdsa.PrivateKey
}

// Fingerprint is the SHA-256 of a certificate's DER form.
type Fingerprint [sha256.Size]byte

// NewSerial returns a random positive serial number.
func NewSerial() *big.Int {
	n, _ := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), serialBits)) // never fails
	return n.Add(n, big.NewInt(1))
}

// NewKey generates a P-256 key.
func NewKey() *ecdsa.PrivateKey {
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader) // never fails with this reader
	return key
}

// NewAuthority makes the CA of a new cluster.
func NewAuthority(clusterID string, now time.Time) (*Authority, error) {
	key := NewKey()
	template := &x509.Certificate{
		SerialNumber:          NewSerial(),
		Subject:               pkix.Name{Organization: []string{"Lunar"}, CommonName: "Lunar cluster " + clusterID},
		NotBefore:             validFrom(),
		NotAfter:              now.Add(caLifetime),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign | x509.KeyUsageDigitalSignature,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return &Authority{cert, key}, err
}

// Issue signs a node's certificate, valid for both client and server authentication.
func (a *Authority) Issue(node, address string, public crypto.PublicKey, now time.Time) (*x509.Certificate, error) {
	template := &x509.Certificate{
		SerialNumber: NewSerial(),
		Subject:      pkix.Name{Organization: []string{"Lunar"}, CommonName: node},
		NotBefore:    validFrom(),
		NotAfter:     now.Add(NodeLifetime),
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		DNSNames:     []string{node},
		IPAddresses:  []net.IP{net.ParseIP(address)},
	}
	if template.NotBefore.Before(a.Cert.NotBefore) {
		template.NotBefore = a.Cert.NotBefore
	}
	if template.NotAfter.After(a.Cert.NotAfter) {
		template.NotAfter = a.Cert.NotAfter
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.Cert, public, a.Key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// WebUnit is the organizational unit of IssueWeb's certificates, which nodes refuse from peers.
const WebUnit = nodecert.WebUnit

// IssueWeb signs a certificate with which a node serves the console or the remote API.
func (a *Authority) IssueWeb(node string, names []string, ips []net.IP, public crypto.PublicKey, life time.Duration) (*x509.Certificate, error) {
	now := time.Now()
	template := &x509.Certificate{
		SerialNumber: NewSerial(),
		Subject:      pkix.Name{Organization: []string{"Lunar"}, OrganizationalUnit: []string{WebUnit}, CommonName: "Web console of " + node},
		NotBefore:    now.Add(-time.Hour), NotAfter: now.Add(life),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		DNSNames: names, IPAddresses: ips,
	}
	if template.NotBefore.Before(a.Cert.NotBefore) {
		template.NotBefore = a.Cert.NotBefore
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.Cert, public, a.Key)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// RevocationList returns the CRL (RFC 5280 §5) that etcd's listeners read, in DER.
func (a *Authority) RevocationList(serials []string, now time.Time) ([]byte, error) {
	list := &x509.RevocationList{Number: big.NewInt(now.UnixNano()), ThisUpdate: now, NextUpdate: now.Add(caLifetime)}
	for _, s := range serials {
		n, ok := new(big.Int).SetString(s, 16)
		if !ok {
			return nil, fmt.Errorf("serial number %q: %w", s, store.ErrDamaged)
		}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: n, RevocationTime: now})
	}
	return x509.CreateRevocationList(rand.Reader, list, a.Cert, a.Key)
}

// SerialOf returns a certificate's serial number in hexadecimal.
func SerialOf(cert *x509.Certificate) string { return nodecert.SerialOf(cert) }

// CertPEM encodes a certificate as PEM.
func CertPEM(cert *x509.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
}

// KeyPEM encodes a key as PKCS #8 in PEM.
func KeyPEM(key *ecdsa.PrivateKey) ([]byte, error) {
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), nil
}

// pemBlock decodes data, which must be exactly one PEM block of the given type.
func pemBlock(data []byte, kind string) ([]byte, error) {
	block, rest := pem.Decode(data)
	if block == nil || block.Type != kind || len(bytes.TrimSpace(rest)) > 0 {
		return nil, fmt.Errorf("%w: expected exactly one PEM block %q", store.ErrDamaged, kind)
	}
	return block.Bytes, nil
}

// ParseCert parses the output of CertPEM. Its errors wrap store.ErrDamaged.
func ParseCert(data []byte) (*x509.Certificate, error) {
	der, err := pemBlock(data, "CERTIFICATE")
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("%w: certificate: %w", store.ErrDamaged, err)
	}
	return cert, nil
}

// ParseKey parses the output of KeyPEM. Its errors wrap store.ErrDamaged.
func ParseKey(data []byte) (*ecdsa.PrivateKey, error) {
	der, err := pemBlock(data, "PRIVATE KEY")
	if err != nil {
		return nil, err
	}
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, fmt.Errorf("%w: key: %w", store.ErrDamaged, err)
	}
	ec, ok := key.(*ecdsa.PrivateKey)
	if !ok {
		return nil, fmt.Errorf("%w: not an ECDSA key", store.ErrDamaged)
	}
	return ec, nil
}

// ParseAuthority reads a CA and checks that key and certificate belong together.
func ParseAuthority(cert, key []byte) (*Authority, error) {
	c, err := ParseCert(cert)
	if err != nil {
		return nil, err
	}
	k, err := ParseKey(key)
	if err != nil {
		return nil, err
	}
	if !c.IsCA || !k.PublicKey.Equal(c.PublicKey) {
		return nil, fmt.Errorf("%w: the CA's key and certificate do not belong together", store.ErrDamaged)
	}
	return &Authority{c, k}, nil
}

// NewRequest returns a node's certificate signing request (RFC 2986) in PEM.
func NewRequest(node string, key *ecdsa.PrivateKey) ([]byte, error) {
	template := &x509.CertificateRequest{Subject: pkix.Name{CommonName: node}}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	if err != nil {
		return nil, err
	}
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der}), nil
}

// ParseRequest checks a signing request: its signature proves that the sender has the key.
func ParseRequest(data []byte, node string) (*x509.CertificateRequest, error) {
	der, err := pemBlock(data, "CERTIFICATE REQUEST")
	if err != nil {
		return nil, err
	}
	r, err := x509.ParseCertificateRequest(der)
	if err != nil {
		return nil, fmt.Errorf("%w: certificate request: %w", store.ErrDamaged, err)
	}
	if err := r.CheckSignature(); err != nil {
		return nil, fmt.Errorf("%w: certificate request: %w", store.ErrDamaged, err)
	}
	key, ok := r.PublicKey.(*ecdsa.PublicKey)
	if !ok || key.Curve != elliptic.P256() || r.Subject.CommonName != node {
		return nil, fmt.Errorf("%w: certificate request: not a P-256 key of node %q", store.ErrDamaged, node)
	}
	return r, nil
}

// FingerprintOf returns a certificate's fingerprint.
func FingerprintOf(cert *x509.Certificate) Fingerprint { return sha256.Sum256(cert.Raw) }

// ErrCertificate means that a peer's certificate failed verification.
var ErrCertificate = nodecert.ErrRefused

// Pool returns a certificate pool that contains only ca.
func Pool(ca *x509.Certificate) *x509.CertPool {
	p := x509.NewCertPool()
	p.AddCert(ca)
	return p
}

// VerifyChain returns ErrCertificate unless ca has issued cert for usage and it is valid at now.
func VerifyChain(cert, ca *x509.Certificate, usage x509.ExtKeyUsage, now time.Time) error {
	return nodecert.VerifyChain(cert, Pool(ca), usage, now)
}
