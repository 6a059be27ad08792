package pki

import (
	"crypto/x509"
	"errors"
	"strings"
	"testing"
	"time"
)

// A clock that is behind, or was ahead when the cluster was made, does no harm. One past the
// certificate's expiry causes a clear error.
func TestClockJumps(t *testing.T) {
	now := time.Now()
	ca, err := NewAuthority("0123456789abcdef", now)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := ca.Issue("n", "192.0.2.1", NewKey().Public(), now)
	if err != nil {
		t.Fatal(err)
	}
	for _, ahead := range []time.Duration{-20 * 365 * 24 * time.Hour, -25 * time.Hour, 0, NodeLifetime - time.Hour} {
		if err := VerifyChain(cert, ca.Cert, x509.ExtKeyUsageServerAuth, now.Add(ahead)); err != nil {
			t.Fatal(err)
		}
	}
	err = VerifyChain(cert, ca.Cert, x509.ExtKeyUsageServerAuth, now.Add(NodeLifetime+time.Hour))
	if !errors.Is(err, ErrCertificate) {
		t.Fatalf("error %v, want ErrCertificate", err)
	}
	if !strings.Contains(err.Error(), "correct the clocks") {
		t.Fatal(err)
	}
	other, err := NewAuthority("0123456789abcdef", now)
	if err != nil {
		t.Fatal(err)
	}
	if err := VerifyChain(cert, other.Cert, x509.ExtKeyUsageServerAuth, now); !errors.Is(err, ErrCertificate) {
		t.Fatalf("error %v, want ErrCertificate", err)
	}
}
