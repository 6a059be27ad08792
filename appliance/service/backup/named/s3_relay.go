package named

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/internal/localaddr"
)

const regionHeader = "X-Amz-Bucket-Region"

// s3Relay is the HTTP proxy through which rclone reaches one endpoint, and nothing else.
//
// rclone follows redirects and resolves names by itself, so a check of the endpoint before rclone starts would not
// keep it from local addresses. The relay checks the address of each connection, and refuses redirects. To see the
// redirects, it takes plain HTTP on the loopback interface, and adds TLS itself.
type s3Relay struct {
	spec      api.DestinationSpec
	at        endpoint
	transport *http.Transport
	failure   atomic.Pointer[api.Error] // of the latest request; nil if the server has answered it
}

func newS3Relay(r api.DestinationSpec, at endpoint) *s3Relay {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if r.CA != "" {
		config.RootCAs = x509.NewCertPool()
		config.RootCAs.AppendCertsFromPEM([]byte(r.CA))
	}
	const parallelParts = 4 // that rclone uploads
	return &s3Relay{spec: r, at: at, transport: &http.Transport{
		DialContext: dialerOf(r).DialContext, TLSClientConfig: config, TLSHandshakeTimeout: connectTimeout,
		DisableCompression: true, MaxIdleConnsPerHost: parallelParts, IdleConnTimeout: connectTimeout,
	}}
}

// signedHost returns the Host header, which is part of each request's signature.
func (s *s3Relay) signedHost() string {
	at := s.at
	if localaddr.IsHost(at.host) {
		at.host = "localhost.localdomain" // rclone would bypass its proxy for a loopback address
	}
	return strings.TrimSuffix(at.hostPort(), ":"+defaultPorts[at.scheme])
}

// RoundTrip implements http.RoundTripper.
func (s *s3Relay) RoundTrip(request *http.Request) (*http.Response, error) {
	response, err := s.transport.RoundTrip(request)
	if err != nil || response.StatusCode/100 != 3 || response.StatusCode == http.StatusNotModified {
		return response, err
	}
	_ = response.Body.Close()
	return nil, api.Errorf(api.Refused, "S3 server %s redirects to another address", s.spec.Server).
		WithHint("%s", strings.TrimSpace("use the endpoint of the bucket's region "+regionOf(response)))
}

func regionOf(response *http.Response) string {
	return validRegion.FindString(response.Header.Get(regionHeader))
}

func (s *s3Relay) explain(err error) *api.Error {
	if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
		return api.Errorf(api.Refused, "the certificate of %s is signed by an unknown authority", s.spec.Server).
			WithHint("add the destination with the certificate of its private CA")
	}
	if bad, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return api.Errorf(api.Refused, "the certificate of %s is invalid: %v", s.spec.Server, bad.Err)
	}
	if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
		return api.Errorf(api.Refused, "%s does not use TLS", s.spec.Server).
			WithHint("check the port, or use http://")
	}
	return unreachable(s.spec, err)
}

// askRegion returns the bucket's region if the server reports it. It fails at once for an unreachable or untrusted
// server, which rclone would retry for minutes.
func (s *s3Relay) askRegion(ctx context.Context) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, connectTimeout, fmt.Errorf("no answer within %v", connectTimeout))
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodHead, s.spec.Server+"/"+bucketOf(s.spec), http.NoBody)
	if err != nil {
		return "", err
	}
	request.Close = true
	response, err := s.RoundTrip(request)
	if err != nil {
		return "", s.explain(err)
	}
	return regionOf(response), response.Body.Close()
}

// start serves on a loopback port. The proxy's URL has a random password, which keeps the node's other users out.
func (s *s3Relay) start() (proxyURL string, stop func(), err error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", nil, err
	}
	login := "lunar:" + rand.Text()
	server := &http.Server{Handler: s.handler(login), ReadHeaderTimeout: connectTimeout, IdleTimeout: connectTimeout}
	go func() { _ = server.Serve(listener) }()
	stop = func() {
		_ = server.Close()
		s.transport.CloseIdleConnections()
	}
	return "http://" + login + "@" + listener.Addr().String(), stop, nil
}

func (s *s3Relay) handler(login string) http.HandlerFunc {
	proxy := &httputil.ReverseProxy{
		Transport: s,
		ErrorLog:  log.New(io.Discard, "", 0), // rclone reports an interrupted response
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = s.at.scheme, s.at.hostPort()
		},
		ModifyResponse: func(*http.Response) error { s.failure.Store(nil); return nil },
		ErrorHandler:   s.reportFailure,
	}
	authorization := []byte("Basic " + base64.StdEncoding.EncodeToString([]byte(login)))
	return func(w http.ResponseWriter, r *http.Request) {
		authorized := subtle.ConstantTimeCompare([]byte(r.Header.Get("Proxy-Authorization")), authorization) == 1
		if !authorized || r.Method == http.MethodConnect {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		// Without full duplex, the start of the response closes the request's body while the transport still reads it.
		_ = http.NewResponseController(w).EnableFullDuplex()
		proxy.ServeHTTP(w, r)
	}
}

// reportFailure answers with a status that rclone retries only if the cause may be temporary.
func (s *s3Relay) reportFailure(w http.ResponseWriter, r *http.Request, err error) {
	failure := s.explain(err)
	if r.Context().Err() == nil {
		s.failure.Store(failure)
	}
	status := http.StatusForbidden
	if failure.Code == api.Unavailable {
		status = http.StatusServiceUnavailable
	}
	w.WriteHeader(status)
}
