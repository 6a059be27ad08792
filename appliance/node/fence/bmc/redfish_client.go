package bmc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"lunar/appliance/api"
	"lunar/appliance/internal/secret"
)

const (
	maxRedfishBody = 1 << 20
	maxRedirects   = 3
)

// rsaSuites have no forward secrecy, but some firmware offers nothing else. crypto/tls prefers all other suites.
var rsaSuites = []uint16{
	tls.TLS_RSA_WITH_AES_128_GCM_SHA256, tls.TLS_RSA_WITH_AES_256_GCM_SHA384,
	tls.TLS_RSA_WITH_AES_128_CBC_SHA, tls.TLS_RSA_WITH_AES_256_CBC_SHA, tls.TLS_RSA_WITH_AES_128_CBC_SHA256,
}

// TLSInfo describes the connection to a Redfish BMC.
type TLSInfo struct {
	Fingerprint    string `json:"fingerprint,omitempty"`
	Trusted        bool   `json:"trusted,omitempty"` // the system's authorities vouch for the certificate
	RSAKeyExchange bool   `json:"rsaKeyExchange,omitempty"`
}

// redfishClient sends a few requests to one BMC. It uses no proxy, and follows redirections only within the BMC.
type redfishClient struct {
	device    Device
	http      http.Client
	connected atomic.Bool
	tls       atomic.Pointer[TLSInfo] // of the latest accepted handshake
}

// newRedfishClient returns a client that the caller must close.
func newRedfishClient(d Device) *redfishClient {
	c := &redfishClient{device: d}
	suites := slices.Clone(rsaSuites)
	for _, suite := range tls.CipherSuites() {
		suites = append(suites, suite.ID)
	}
	c.http.Transport = &http.Transport{
		DialContext:     c.dial,
		TLSClientConfig: &tls.Config{CipherSuites: suites, InsecureSkipVerify: true, VerifyConnection: c.verify},
	}
	c.http.CheckRedirect = func(next *http.Request, via []*http.Request) error {
		if len(via) > maxRedirects || next.URL.Scheme != "https" || next.URL.Hostname() != via[0].URL.Hostname() {
			return http.ErrUseLastResponse
		}
		return nil
	}
	return c
}

func (c *redfishClient) close() { c.http.CloseIdleConnections() }

func (c *redfishClient) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err == nil {
		c.connected.Store(true)
	}
	return conn, err
}

// certificateError is the refusal of a BMC's certificate.
type certificateError struct{ error }

// verify replaces the checks of crypto/tls. It runs before the password is sent.
func (c *redfishClient) verify(s tls.ConnectionState) error {
	d, leaf := &c.device, s.PeerCertificates[0]
	options := x509.VerifyOptions{DNSName: d.Address.Addr().String(), Intermediates: x509.NewCertPool()}
	for _, cert := range s.PeerCertificates[1:] {
		options.Intermediates.AddCert(cert)
	}
	_, untrusted := leaf.Verify(options)
	info := TLSInfo{api.Fingerprint(leaf), untrusted == nil, slices.Contains(rsaSuites, s.CipherSuite)}
	switch {
	case d.Fingerprint != "" && d.Fingerprint != info.Fingerprint:
		return certificateError{fmt.Errorf("its TLS certificate has changed, and now has the SHA-256 fingerprint %s; "+
			"if the BMC's own console shows that fingerprint, run `lunarctl node fence-device set` again",
			info.Fingerprint)}
	case d.Fingerprint == "" && !d.Insecure && !info.Trusted:
		return certificateError{errors.New("its TLS certificate is not trusted; `lunarctl node fence-device set` " +
			"pins it once all nodes are upgraded, and --insecure accepts any certificate")}
	}
	c.tls.Store(&info)
	return nil
}

// statusError is a response that reports a failure.
type statusError struct {
	status  int
	message string // the BMC's own
}

// Error implements error.
func (e statusError) Error() string {
	return strings.TrimSpace(fmt.Sprintf("HTTP status %d %.200s", e.status, e.message))
}

// statusOf returns the HTTP status that has caused an error, or 0.
func statusOf(err error) int {
	e, _ := errors.AsType[statusError](err)
	return e.status
}

// send returns the body of a successful response.
func (c *redfishClient) send(ctx context.Context, method, path, body string) ([]byte, error) {
	at := "https://" + c.device.Address.String() + "/" + strings.TrimPrefix(path, "/")
	request, err := http.NewRequestWithContext(ctx, method, at, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.SetBasicAuth(c.device.User, c.device.Password)
	request.Header.Set("Accept", "application/json")
	request.Header.Set("OData-Version", "4.0")
	if body != "" {
		request.Header.Set("Content-Type", "application/json")
	}
	response, err := c.http.Do(request)
	if err != nil {
		return nil, c.explain(err)
	}
	defer func() { _ = response.Body.Close() }()
	answer, err := io.ReadAll(io.LimitReader(response.Body, maxRedfishBody))
	if response.StatusCode/100 != 2 {
		return nil, statusError{response.StatusCode, secret.Hide(errorMessage(answer), c.device.Password)}
	}
	if err != nil {
		return nil, c.explain(err)
	}
	return answer, nil
}

// explain says how far a failed request has come.
func (c *redfishClient) explain(err error) error {
	if refusal, ok := errors.AsType[certificateError](err); ok {
		return refusal
	}
	switch {
	case !c.connected.Load():
		return fmt.Errorf("it does not answer: %w", err)
	case c.tls.Load() == nil:
		return fmt.Errorf("it accepts connections, but the TLS handshake fails: %w; "+
			"check the port, and enable TLS 1.2 with AES on the BMC", err)
	}
	return fmt.Errorf("it has accepted the connection, but a request has failed: %w", err)
}

// errorMessage returns the most specific text in the body of a Redfish error.
func errorMessage(body []byte) string {
	var response struct {
		Error struct {
			Code, Message string
			Details       []struct{ MessageID, Message string } `json:"@Message.ExtendedInfo"`
		}
	}
	_ = json.Unmarshal(body, &response) // the body is optional
	id, text := response.Error.Code, response.Error.Message
	if details := response.Error.Details; len(details) > 0 {
		id, text = details[0].MessageID, details[0].Message
	}
	return strings.Join(strings.Fields(id+" "+text), " ")
}

// get reads a resource.
func (c *redfishClient) get(ctx context.Context, path string, value any) error {
	body, err := c.send(ctx, http.MethodGet, path, "")
	if err != nil {
		return err
	}
	if json.Unmarshal(body, value) != nil {
		return errors.New("it does not answer as a Redfish service")
	}
	return nil
}
