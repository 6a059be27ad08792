// Package nodecert verifies the certificate of another node. lunard and its gate process apply the same rules.
package nodecert

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// WebUnit is the organizational unit of a web console's certificate, which the cluster's CA issues too.
const WebUnit = "Web console"

// ErrRefused means that a peer's certificate failed verification.
var ErrRefused = errors.New("the certificate is refused")

// Rules say which certificates are those of the cluster's nodes.
type Rules struct {
	CA *x509.CertPool
	// IsRevoked is called with a result of SerialOf.
	IsRevoked func(serial string) bool
}

// Verify returns an error unless cert is that of the named node, or of any node if the name is empty.
func (r Rules) Verify(cert *x509.Certificate, node string, usage x509.ExtKeyUsage) error {
	if err := VerifyChain(cert, r.CA, usage, time.Now()); err != nil {
		return err
	}
	name := cert.Subject.CommonName
	if slices.Contains(cert.Subject.OrganizationalUnit, WebUnit) {
		return fmt.Errorf("%w: it is a web console certificate: %s", ErrRefused, name)
	}
	if err := r.CheckRevocation(cert); err != nil {
		return err
	}
	if node != "" && node != name {
		return fmt.Errorf("%w: it was issued to node %s instead of %s", ErrRefused, name, node)
	}
	return nil
}

// CheckRevocation returns an error if the certificate's node was evicted.
func (r Rules) CheckRevocation(cert *x509.Certificate) error {
	if r.IsRevoked(SerialOf(cert)) {
		return fmt.Errorf("%w: node %s was evicted", ErrRefused, cert.Subject.CommonName)
	}
	return nil
}

// SerialOf returns a certificate's serial number in hexadecimal.
func SerialOf(cert *x509.Certificate) string { return cert.SerialNumber.Text(16) }

// VerifyChain checks that ca has issued cert for usage, and that cert is valid at now. Its error is a message that a
// user can act on.
func VerifyChain(cert *x509.Certificate, ca *x509.CertPool, usage x509.ExtKeyUsage, now time.Time) error {
	_, err := cert.Verify(x509.VerifyOptions{Roots: ca, KeyUsages: []x509.ExtKeyUsage{usage}, CurrentTime: now})
	if err == nil {
		return nil
	}
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.Expired {
		return fmt.Errorf(
			"%w: this node's clock says %s, but the certificate is valid from %s to %s; correct the clocks",
			ErrRefused, now.UTC().Format(time.RFC3339), invalid.Cert.NotBefore.Format(time.RFC3339),
			invalid.Cert.NotAfter.Format(time.RFC3339))
	}
	if errors.As(err, new(x509.UnknownAuthorityError)) {
		return fmt.Errorf("%w: it was not issued by this cluster", ErrRefused)
	}
	return fmt.Errorf("%w: %w", ErrRefused, err)
}
