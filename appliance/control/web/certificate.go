package web

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"log/slog"
	"math/big"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/internal/textfile"
	"lunar/internal/durable"
)

// Lifetime and renewal of the certificates that lunard issues itself.
const (
	certificateLife = 90 * 24 * time.Hour
	renewBefore     = certificateLife / 3
	refreshInterval = time.Minute
	issueLimit      = 5 * time.Second
)

// Authority signs the console's certificates. The cluster implements it.
type Authority interface {
	// CA returns the current CA certificate, or nil if there is none.
	CA() *x509.Certificate
	// WebCertificate issues a server certificate for the public key.
	WebCertificate(ctx context.Context, names []string, ips []net.IP, public crypto.PublicKey, life time.Duration) (cert, ca *x509.Certificate, err error)
}

// CertificateOptions select the source of the certificate: the PEM files CertFile and KeyFile if
// set, else Authority if it has a CA, else self-signing. Issued certificates are stored in Path.
type CertificateOptions struct {
	CertFile, KeyFile string
	Path              string // mode 0600: key and certificates, PEM
	Node              string
	IPs               func() []net.IP // addresses that the certificate must cover
	Authority         Authority
	Log               *slog.Logger
}

// Certificates provides the current certificate. Replacing the files or joining a cluster takes
// effect without a restart.
type Certificates struct {
	o CertificateOptions

	mu        sync.Mutex // guards what follows
	cert      *tls.Certificate
	refreshed time.Time
	ca        *x509.Certificate // of Authority at the last refresh
	uncovered net.IP            // the address that last brought a refresh forward
}

// NewCertificates loads or issues the first certificate, and fails if it cannot.
func NewCertificates(ctx context.Context, o CertificateOptions) (*Certificates, error) {
	c := &Certificates{o: o}
	if err := c.refresh(ctx); err != nil {
		return nil, fmt.Errorf("web: certificate: %w", err)
	}
	return c, nil
}

// TLS returns the configuration for the console's listener.
func (c *Certificates) TLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1"},
		GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
			c.expireIfUncovered(hello.Conn)
			return c.current(hello.Context()), nil
		},
	}
}

// expireIfUncovered brings the next refresh forward if a client has connected to an address that the certificate
// lacks. After a network change, the administrator has little time to confirm it at the new address.
func (c *Certificates) expireIfUncovered(conn net.Conn) {
	if conn == nil || c.o.CertFile != "" {
		return
	}
	local, ok := conn.LocalAddr().(*net.TCPAddr)
	c.mu.Lock()
	defer c.mu.Unlock()
	// Each address causes one attempt, so that an unavailable authority does not delay every handshake.
	if ok && !local.IP.Equal(c.uncovered) && c.cert.Leaf.VerifyHostname(local.IP.String()) != nil {
		c.uncovered = local.IP
		c.refreshed = time.Time{}
	}
}

func (c *Certificates) current(ctx context.Context) *tls.Certificate {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Clients that pin a new CA cannot connect until the certificate is from it.
	newCA := c.o.CertFile == "" && !c.ca.Equal(c.o.Authority.CA())
	if newCA || time.Since(c.refreshed) > refreshInterval {
		if err := c.refresh(ctx); err != nil {
			c.o.Log.Warn("the web console keeps its certificate", "error", err)
		}
	}
	return c.cert
}

// refresh reloads or renews the certificate. On failure the last one stays. The caller holds mu.
func (c *Certificates) refresh(ctx context.Context) error {
	c.refreshed = time.Now()
	if c.o.CertFile != "" {
		cert, err := textfile.Read(c.o.CertFile)
		if err != nil {
			return err
		}
		key, err := textfile.Read(c.o.KeyFile)
		if err != nil {
			return err
		}
		pair, err := tls.X509KeyPair(cert, key)
		if err == nil {
			c.cert = &pair
		}
		return err
	}
	c.ca = c.o.Authority.CA()
	if c.cert == nil {
		if pair, err := tls.LoadX509KeyPair(c.o.Path, c.o.Path); err == nil {
			c.cert = &pair
		}
	}
	if c.cert != nil && c.stillValid(c.cert.Leaf) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), issueLimit)
	defer cancel()
	return c.issue(ctx)
}

// stillValid reports whether an issued certificate needs no renewal.
func (c *Certificates) stillValid(leaf *x509.Certificate) bool {
	issuer := leaf
	if ca := c.o.Authority.CA(); ca != nil {
		issuer = ca
	}
	if issuer == leaf && leaf.Subject.String() != leaf.Issuer.String() {
		return false // issued by a cluster that the node has left
	}
	if issuer != leaf && leaf.CheckSignatureFrom(issuer) != nil || time.Until(leaf.NotAfter) < renewBefore {
		return false
	}
	if time.Now().Before(leaf.NotBefore) {
		return false // issued while the clock was ahead
	}
	return !slices.ContainsFunc(c.o.IPs(), func(ip net.IP) bool { return leaf.VerifyHostname(ip.String()) != nil })
}

func (c *Certificates) issue(ctx context.Context) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	chain, err := c.sign(ctx, key)
	if err != nil {
		return err
	}
	pair := tls.Certificate{PrivateKey: key, Leaf: chain[0]}
	for _, cert := range chain {
		pair.Certificate = append(pair.Certificate, cert.Raw)
	}
	c.cert = &pair
	return c.save(key, chain)
}

func (c *Certificates) sign(ctx context.Context, key *ecdsa.PrivateKey) ([]*x509.Certificate, error) {
	names := []string{c.o.Node, "localhost"}
	if host, err := os.Hostname(); err == nil && host != c.o.Node {
		names = append(names, host)
	}
	if c.o.Authority.CA() != nil {
		cert, ca, err := c.o.Authority.WebCertificate(ctx, names, c.o.IPs(), key.Public(), certificateLife)
		return []*x509.Certificate{cert, ca}, err
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 120))
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: serial, Subject: pkix.Name{Organization: []string{"Lunar"}, CommonName: "Web console of " + c.o.Node},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(certificateLife),
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true, DNSNames: names, IPAddresses: c.o.IPs(),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return []*x509.Certificate{cert}, err
}

// save atomically stores the key and the chain for the next start.
func (c *Certificates) save(key *ecdsa.PrivateKey, chain []*x509.Certificate) error {
	raw, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return err
	}
	data := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw})
	for _, cert := range chain {
		data = append(data, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})...)
	}
	return durable.ReplaceFile(c.o.Path, data, durable.Private)
}

// Describe returns the details of the current certificate.
func (c *Certificates) Describe(ctx context.Context) *api.WebCertificate {
	leaf := c.current(ctx).Leaf
	out := &api.WebCertificate{Subject: leaf.Subject.CommonName, Issuer: leaf.Issuer.CommonName, Names: slices.Clone(leaf.DNSNames),
		NotAfter: leaf.NotAfter}
	for _, ip := range leaf.IPAddresses {
		out.Names = append(out.Names, ip.String())
	}
	out.SHA256 = api.Fingerprint(leaf)
	return out
}
