package api

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Fingerprint returns the SHA-256 of a certificate, as clients pin it.
func Fingerprint(cert *x509.Certificate) string { return fmt.Sprintf("%X", sha256.Sum256(cert.Raw)) }

// certificatePins are the fingerprints of the certificates that a client trusts.
type certificatePins []string

var errNotPinned = errors.New("its certificate does not have the pinned fingerprint")

// parseFingerprints reads a list with commas. It accepts the forms of browsers and of OpenSSL.
func parseFingerprints(text string) (pins certificatePins, err error) {
	if strings.TrimSpace(text) == "" {
		return nil, nil
	}
	for one := range strings.SplitSeq(text, ",") {
		digits := strings.ToUpper(strings.ReplaceAll(strings.Join(strings.Fields(one), ""), ":", ""))
		digits = strings.TrimPrefix(strings.TrimPrefix(digits, "SHA256"), "FINGERPRINT=")
		if sum, err := hex.DecodeString(digits); err != nil || len(sum) != sha256.Size {
			return nil, Errorf(Invalid, "%q is not a valid fingerprint", one).
				WithHint("specify the 64 hexadecimal digits of a SHA-256 hash")
		}
		pins = append(pins, digits)
	}
	return pins, nil
}

func (p certificatePins) tlsConfig(host string) *tls.Config {
	c := &tls.Config{MinVersion: tls.VersionTLS12, ServerName: host}
	if len(p) > 0 {
		c.InsecureSkipVerify = true // the pins take the place of the system's authorities
		c.VerifyConnection = func(s tls.ConnectionState) error { return p.verify(s.PeerCertificates, host) }
	}
	return c
}

// verify accepts a chain whose first certificate is pinned, or was issued by a pinned one. Lunar's
// own authority signs only for the nodes of one cluster, so that any host name will do.
func (p certificatePins) verify(chain []*x509.Certificate, host string) error {
	i := slices.IndexFunc(chain, func(c *x509.Certificate) bool { return slices.Contains(p, Fingerprint(c)) })
	switch i {
	case -1:
		return errNotPinned
	case 0:
		return nil
	}
	o := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	o.Roots.AddCert(chain[i])
	for _, c := range chain[1:i] {
		o.Intermediates.AddCert(c)
	}
	if !strings.HasPrefix(chain[i].Subject.CommonName, "Lunar cluster ") {
		o.DNSName = host
	}
	_, err := chain[0].Verify(o)
	return err
}
