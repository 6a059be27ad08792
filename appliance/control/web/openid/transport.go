package openid

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"lunar/appliance/config"
	"lunar/appliance/internal/textfile"
	"lunar/appliance/internal/webproxy"
)

// Bounds of one request to the provider.
const (
	requestLimit = 15 * time.Second
	maxResponse  = 1 << 20
)

// providerTransport bounds responses, and keeps a provider with HTTPS from naming plain endpoints.
type providerTransport struct {
	next      http.RoundTripper
	plainHTTP bool
}

func (t providerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.URL.Scheme != "https" && !t.plainHTTP {
		return nil, errors.New("the endpoint does not use HTTPS")
	}
	resp, err := t.next.RoundTrip(r)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponse)
	}
	return resp, err
}

func httpClient(c config.OIDC) (*http.Client, error) {
	trust := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.IssuerCAFile != "" {
		text, err := textfile.Read(c.IssuerCAFile)
		if err != nil {
			return nil, fmt.Errorf("oidc.issuer_ca_file: %w", err)
		}
		if trust.RootCAs = x509.NewCertPool(); !trust.RootCAs.AppendCertsFromPEM(text) {
			return nil, errors.New("oidc.issuer_ca_file has no certificate in PEM")
		}
	}
	next := &http.Transport{
		Proxy: webproxy.ForRequest, TLSClientConfig: trust, TLSHandshakeTimeout: requestLimit,
		DisableKeepAlives: true, MaxResponseHeaderBytes: maxResponse,
	}
	return &http.Client{Timeout: requestLimit, Transport: providerTransport{next, strings.HasPrefix(c.Issuer, "http:")}}, nil
}
