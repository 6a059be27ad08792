package api

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
)

// DefaultSocket is the default path of a node's control socket.
const DefaultSocket = "/run/lunar/lunard.sock"

// MaxBody bounds a request's body and one line of a stream.
const MaxBody = 1 << 20

// Client calls one node. It may be used from any goroutine.
type Client struct {
	requestSender

	volumeClient
	imageClient
	snapshotClient
	backupClient
	targetClient
	clusterClient
	networkClient
	monitorClient
	webClient
	tokenClient
	replicaClient
}

// Each of these types contributes the calls of one noun to Client.
type (
	volumeClient   struct{ requestSender }
	imageClient    struct{ requestSender }
	snapshotClient struct{ requestSender }
	backupClient   struct{ requestSender }
	targetClient   struct{ requestSender }
	clusterClient  struct{ requestSender }
	networkClient  struct{ requestSender }
	monitorClient  struct{ requestSender }
	webClient      struct{ requestSender }
	tokenClient    struct{ requestSender }
	replicaClient  struct{ requestSender }
)

// requestSender sends requests to a node. Its copies share one connection pool.
type requestSender struct {
	socket string // or the servers, for messages
	remote bool
	http   http.Client

	unchecked *atomic.Bool // see RequireSupported
}

// NewClient makes a client for the node that listens on the unix socket at path. It connects with
// the first call.
func NewClient(path string) *Client {
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, "unix", path)
	}
	return newClient(requestSender{socket: path, http: http.Client{Transport: &http.Transport{DialContext: dial}}})
}

func newClient(t requestSender) *Client {
	t.unchecked = new(atomic.Bool)
	return &Client{
		t, volumeClient{t}, imageClient{t}, snapshotClient{t}, backupClient{t},
		targetClient{t}, clusterClient{t}, networkClient{t}, monitorClient{t}, webClient{t},
		tokenClient{t}, replicaClient{t},
	}
}

// Close drops idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// do sends in as JSON, unless it is nil, and decodes the answer into out, unless that is nil.
func (c *requestSender) do(ctx context.Context, method, path string, in, out any) error {
	return c.exchange(ctx, method, path, in, func(body io.Reader) error {
		if out == nil {
			return nil
		}
		if err := json.NewDecoder(body).Decode(out); err != nil {
			return Errorf(Failed, "the node's answer cannot be read: %v", err).
				WithHint("check that lunarctl and lunard are the same version")
		}
		return nil
	})
}

// call is do with a typed answer.
func call[Out any](ctx context.Context, c *requestSender, method, path string, in any) (Out, error) {
	var out Out
	err := c.do(ctx, method, path, in, &out)
	return out, err
}

// exchange sends one request and passes the body of a successful response to use.
func (c *requestSender) exchange(ctx context.Context, method, path string, in any, use func(io.Reader) error) error {
	return c.receive(ctx, method, path, in, func(resp *http.Response) error { return use(resp.Body) })
}

// encodeRequest is like json.Marshal, but refuses text that is not UTF-8 instead of replacing its bytes.
func encodeRequest(in any) ([]byte, error) {
	data, err := jsonv2.Marshal(in, json.DefaultOptionsV1(), jsontext.AllowInvalidUTF8(false))
	if err == nil {
		return data, nil
	}
	// Invalid UTF-8 has no error value of its own, but it is the only error that json.Marshal does not share.
	if _, err := json.Marshal(in); err != nil {
		return nil, fmt.Errorf("api: encode request: %w", err)
	}
	return nil, Errorf(Invalid, "a name or a secret is not in UTF-8, and would be altered in transit").
		WithHint("convert it: iconv -f WINDOWS-1252 -t UTF-8")
}

// receive is like exchange, but passes the whole response. If in is an io.Reader, it is sent as it is.
func (c *requestSender) receive(ctx context.Context, method, path string, in any, use func(*http.Response) error) error {
	body, raw := in.(io.Reader)
	mediaType := "application/octet-stream"
	if in != nil && !raw {
		mediaType = "application/json"
		data, err := encodeRequest(in)
		if err != nil {
			return err
		}
		body = bytes.NewReader(data)
	}
	if err := c.checkSupported(ctx, path); err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, method, "http://lunard"+path, body)
	if err != nil {
		return fmt.Errorf("api: %w", err)
	}
	if in != nil {
		req.Header.Set("Content-Type", mediaType)
	}
	setConventionHeaders(req)
	resp, err := c.http.Do(req)
	if err != nil {
		return c.unreachable(ctx, err)
	}
	defer func() { _ = resp.Body.Close() }()
	if resp.StatusCode >= 300 {
		return responseError(resp)
	}
	return use(resp)
}

func (c *requestSender) unreachable(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	if u := new(url.Error); errors.As(err, &u) {
		err = u.Err
	}
	e := Errorf(Unreachable, "the node at %s cannot be reached: %v", c.socket, err)
	if c.remote {
		return e.WithHint("%s", remoteHint(err))
	}
	return e.WithHint("is lunard running (systemctl status lunard)? --socket or LUNAR_SOCKET selects another " +
		"socket; root privileges are required")
}

func responseError(resp *http.Response) error {
	e := &Error{}
	data, err := io.ReadAll(io.LimitReader(resp.Body, MaxBody))
	if err != nil || json.Unmarshal(data, e) != nil || e.Message == "" {
		return Errorf(Failed, "the node answered %s: %s", resp.Status, strings.TrimSpace(string(data)))
	}
	return e
}

// stream calls fn with each JSON line of the answer.
func (c *requestSender) stream(ctx context.Context, path string, fn func([]byte) error) error {
	return c.exchange(ctx, http.MethodGet, path, nil, func(body io.Reader) error {
		lines := bufio.NewScanner(body)
		lines.Buffer(nil, MaxBody)
		for lines.Scan() {
			if err := fn(lines.Bytes()); err != nil {
				return err
			}
		}
		if err := lines.Err(); err != nil {
			return c.unreachable(ctx, err)
		}
		return nil
	})
}

// readLine decodes one line of JSON.
func (c *requestSender) readLine(ctx context.Context, r *bufio.Reader, out any) error {
	data, err := r.ReadBytes('\n')
	if err == nil {
		err = json.Unmarshal(data, out)
	}
	if err != nil {
		return c.unreachable(ctx, err)
	}
	return nil
}
