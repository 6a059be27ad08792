package expiry

import (
	"context"
	"crypto/x509"
	"slices"
	"testing"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/pki"
	"lunar/appliance/service/problemkind"
)

const day = 24 * time.Hour

func TestTokenRule(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		life, left time.Duration
		want       *problemkind.Kind
	}{
		{365 * day, 31 * day, nil}, {365 * day, 29 * day, problemkind.TokenExpiring},
		{30 * day, 11 * day, problemkind.TokenShortLived}, {30 * day, 9 * day, problemkind.TokenExpiring},
		{time.Hour, time.Hour, problemkind.TokenShortLived}, {time.Hour, time.Minute, problemkind.TokenShortLived},
		{time.Hour, 0, problemkind.TokenLapsed},
		{30 * day, -6 * day, problemkind.TokenExpired}, {30 * day, -8 * day, problemkind.TokenLapsed},
	} {
		token := api.AccessToken{Created: now.Add(c.left - c.life), Expires: now.Add(c.left)}
		if got := tokenKind(&token, now); got != c.want {
			t.Errorf("%v left of %v: %v", c.left, c.life, got)
		}
	}
	if got := tokenKind(&api.AccessToken{Created: now}, now); got != nil {
		t.Errorf("a token without an expiry: %v", got)
	}
}

func TestNoticesDoNotHideATokensWarning(t *testing.T) {
	now := time.Now()
	tokens := slices.Repeat([]api.AccessToken{{Name: "old", Created: now.Add(-day), Expires: now.Add(-23 * time.Hour)}}, 100)
	tokens = append(tokens, api.AccessToken{Name: "proxmox", Created: now.Add(-365 * day), Expires: now.Add(day)})
	got := tokenProblems(tokens, now)
	if len(got) != maxTokenProblems || got[0].Key != "token/proxmox" {
		t.Errorf("%+v", got)
	}
	got = tokenProblems(slices.Repeat(tokens[100:], 100), now)
	if len(got) != maxTokenProblems+1 || got[maxTokenProblems].Kind != "more-tokens" {
		t.Errorf("%+v", got)
	}
}

// authority returns a CA certificate that expires after about that time.
func authority(tb testing.TB, left time.Duration) *x509.Certificate {
	tb.Helper()
	fresh, err := pki.NewAuthority("test", time.Now())
	if err != nil {
		tb.Fatal(err)
	}
	ca, err := pki.NewAuthority("test", time.Now().Add(left-time.Until(fresh.Cert.NotAfter)))
	if err != nil {
		tb.Fatal(err)
	}
	return ca.Cert
}

func TestChainsAndBundles(t *testing.T) {
	early, late := authority(t, day), authority(t, 100*day)
	text := slices.Concat(pki.CertPEM(late), pki.CertPEM(early))
	if end, err := chainExpiry(text); err != nil || !end.Equal(early.NotAfter) {
		t.Errorf("chain: %v, %v", end, err)
	}
	if end, err := bundleExpiry(text); err != nil || !end.Equal(late.NotAfter) {
		t.Errorf("bundle: %v, %v", end, err)
	}
}

func TestOwnCertificates(t *testing.T) {
	expiring := func(left time.Duration) func() *x509.Certificate {
		return func() *x509.Certificate { return authority(t, left) }
	}
	m := NewMonitor(Deps{
		Node: "n1", Files: func() []File { return nil },
		NodeCertificate: expiring(29 * day), NodeAuthority: expiring(31 * day), ClusterAuthority: expiring(-day),
		Tokens:             func(context.Context) ([]api.AccessToken, error) { return nil, nil },
		ChannelAuthorities: func(context.Context) (map[string]string, error) { return map[string]string{}, nil },
	})
	m.local.Store(new(m.readLocal()))
	shared, _ := m.ClusterProblems(t.Context())
	var got []string
	for _, p := range slices.Concat(m.NodeProblems(), shared) {
		got = append(got, p.Kind+" "+p.Key)
	}
	want := []string{"certificate-expiring node/n1/certificate/node", "authority-expired authority/cluster"}
	if !slices.Equal(got, want) {
		t.Error(got)
	}
}

func FuzzExpiries(f *testing.F) {
	f.Add(pki.CertPEM(authority(f, day)))
	f.Add([]byte("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"))
	f.Fuzz(func(t *testing.T, text []byte) {
		first, err := chainExpiry(text)
		if last, _ := bundleExpiry(text); err == nil && last.Before(first) {
			t.Errorf("%v is before %v", last, first)
		}
	})
}
