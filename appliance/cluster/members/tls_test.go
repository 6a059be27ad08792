package members

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"lunar/appliance/cluster/etcdtest"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/cluster/store"
	"lunar/internal/eventually"
)

// dialAndRead dials with a configuration and reads one byte, since a TLS 1.3 server's refusal comes
// after the client's handshake.
func dialAndRead(address string, cfg *tls.Config) error {
	d := tls.Dialer{NetDialer: &net.Dialer{Timeout: etcdtest.WaitLimit}, Config: cfg}
	c, err := d.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }()
	if err := c.SetDeadline(time.Now().Add(etcdtest.WaitLimit)); err != nil {
		return err
	}
	_, err = c.Read(make([]byte, 1))
	return err
}

// listenTLS starts a listener that sends one byte to each accepted client, and returns its address.
func listenTLS(t *testing.T, cfg *tls.Config) string {
	t.Helper()
	l, err := tls.Listen("tcp", "127.0.0.1:0", cfg)
	must(t, err)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write([]byte{1})
			_ = c.Close()
		}
	}()
	t.Cleanup(func() { _ = l.Close(); <-ended })
	return l.Addr().String()
}

func configs(t *testing.T, db *Manager, node string) (server, client *tls.Config) {
	t.Helper()
	server, err := db.Keyring.ServerTLS()
	must(t, err)
	client, err = db.Keyring.ClientTLS(node)
	must(t, err)
	return server, client
}

func TestCertificates(t *testing.T) {
	t.Parallel()
	nodes, x := newCluster(t, "a", "b"), newCluster(t, "x")[0]
	a, b := nodes[0], nodes[1]
	server, _ := configs(t, a, "")
	at := listenTLS(t, server)
	_, good := configs(t, b, "a")
	_, misnamed := configs(t, b, "x")
	_, foreign := configs(t, x, "")
	foreignServer, _ := configs(t, x, "")
	must(t, dialAndRead(at, good))
	wantErr(t, dialAndRead(at, misnamed), pki.ErrCertificate)
	wantErr(t, dialAndRead(at, foreign), pki.ErrCertificate)
	wantErr(t, dialAndRead(listenTLS(t, foreignServer), good), pki.ErrCertificate)

	// A client that trusts anyone, with the other cluster's certificate or none, gets in nowhere.
	blind := foreign.Clone()
	blind.VerifyConnection = nil
	blind.NextProtos = []string{"h2"}
	nobody := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}, MinVersion: tls.VersionTLS13}
	for _, port := range []uint16{clientPort, peerPort} {
		for _, cfg := range []*tls.Config{blind, nobody} {
			err := dialAndRead(hostPort(a.options.Config.Address, port), cfg)
			var alert tls.AlertError
			if !errors.As(err, &alert) && !strings.Contains(err.Error(), "remote error: tls") {
				t.Errorf("port %d: %v", port, err)
			}
		}
	}
	if err := dialAndRead(at, blind); err == nil || !strings.Contains(err.Error(), "remote error: tls") {
		t.Errorf("with a foreign certificate: %v", err)
	}
	if err := dialAndRead(at, nobody); err == nil {
		t.Error("without a certificate")
	}

	old := b.Keyring.identity.Load().certificate()
	must(t, a.Evict(t.Context(), "b"))
	eventually.True(t, "the revocation", func() bool {
		return slices.Contains(a.Keyring.identity.Load().membership().Revoked, pki.SerialOf(old.Leaf))
	})
	evicted := good.Clone()
	evicted.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return old, nil }
	evicted.NextProtos = []string{"h2"}
	for _, where := range []string{at, hostPort(a.options.Config.Address, clientPort), hostPort(a.options.Config.Address, peerPort)} {
		if err := dialAndRead(where, evicted); err == nil || isTimeout(err) {
			t.Errorf("%s lets an evicted node in: %v", where, err)
		}
	}
}

func isTimeout(err error) bool {
	var e net.Error
	return errors.As(err, &e) && e.Timeout()
}

func TestRenewal(t *testing.T) {
	t.Parallel()
	a := newCluster(t, "a")[0]
	s := a.Keyring.identity.Load()
	before := s.certificate().Leaf
	r, err := a.Registry.clusterRecord(t.Context())
	must(t, err)
	ca, err := a.Keyring.authority(&r.Value)
	must(t, err)
	ending, err := ca.Issue("a", s.membership().Address, s.key.Public(), time.Now().Add(-pki.NodeLifetime+pki.RenewBefore-time.Hour))
	must(t, err)
	must(t, s.setCert(ending))
	a.triggerReconcile()
	eventually.True(t, "a renewed certificate", func() bool { return s.certValidity(time.Now()) > pki.RenewBefore })
	m, err := a.Registry.Member(t.Context(), "a")
	must(t, err)
	if s.certValidity(time.Now()) < pki.RenewBefore || len(m.Serials) != 2 || m.Serials[0] != pki.SerialOf(before) {
		t.Fatalf("left %v, serials %v", s.certValidity(time.Now()), m.Serials)
	}
}

// TestWebCertificate is good for browsers and not among nodes.
func TestWebCertificate(t *testing.T) {
	t.Parallel()
	db, ctx := open(t, t.TempDir()), t.Context()
	key := pki.NewKey()
	if _, _, err := db.WebCertificate(ctx, nil, nil, key.Public(), time.Hour); db.Keyring.CA() != nil {
		t.Errorf("a CA without a cluster, %v", err)
	} else {
		wantErr(t, err, ErrAlone)
	}
	a, err := pki.NewAuthority("0123", time.Now())
	must(t, err)
	r := clusterRecord{CA: pki.CertPEM(a.Cert)}
	raw, err := pki.KeyPEM(a.Key)
	must(t, err)
	r.CAKey = db.Keyring.vault.Load().seal(raw, caUse)
	op, err := store.PutOp(store.ClusterKey, &r)
	must(t, err)
	_, err = db.KV.Commit(ctx, nil, op)
	must(t, err)
	cert, ca, err := db.WebCertificate(ctx, []string{"n1"}, []net.IP{net.IPv4(192, 0, 2, 1)}, key.Public(), time.Hour)
	must(t, err)
	for _, name := range []string{"n1", "192.0.2.1"} {
		if _, err := cert.Verify(x509.VerifyOptions{Roots: pki.Pool(ca), DNSName: name}); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
	state := tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}
	wantErr(t, db.Keyring.verify(&nodeIdentity{ca: ca}, &state, "", x509.ExtKeyUsageServerAuth), pki.ErrCertificate)
}
