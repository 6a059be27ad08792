package agent

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	"lunar/appliance/api"
)

const (
	// SocketVariable is the environment variable that gives lunard the agent's socket.
	SocketVariable = "LUNAR_MACHINE_SOCKET"
	// Timeout bounds one call. Longer work runs in the agent's background, and the caller polls for its state.
	Timeout = 5 * time.Minute
	// MaxResult bounds the bytes of an encoded result.
	MaxResult = 8 * api.MaxBody
)

// Client is the Transport to this machine's agent.
type Client struct {
	Socket  string        // empty if the machine has no agent
	Timeout time.Duration // of a call; 0 means the constant Timeout
}

// Send implements Transport.
func (c Client) Send(ctx context.Context, operation string, arguments json.RawMessage) (json.RawMessage, error) {
	if c.Socket == "" {
		return nil, api.Errorf(api.Unavailable, "the node has no machine agent").
			WithHint("run lunard from the package or the bootable image")
	}
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.Timeout, Timeout))
	defer cancel()
	status, body, err := c.post(ctx, operation, arguments)
	switch {
	case err != nil:
		return nil, api.Errorf(api.Unavailable, "the machine agent does not answer: %v", err).
			WithHint("see `journalctl -u lunar-machine`")
	case len(body) > MaxResult:
		return nil, api.Errorf(api.Failed, "the result of %s exceeds %d bytes", operation, MaxResult)
	case status == http.StatusOK:
		return body, nil
	}
	refusal := &api.Error{}
	if json.Unmarshal(body, refusal) != nil || refusal.Message == "" {
		return nil, api.Errorf(api.Unavailable, "the machine agent does not support %s", operation).
			WithHint("upgrade the node")
	}
	return nil, refusal
}

func (c Client) post(ctx context.Context, operation string, arguments []byte) (status int, body []byte, err error) {
	address := "http://agent/" + url.PathEscape(operation)
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, address, bytes.NewReader(arguments))
	if err != nil {
		return 0, nil, err
	}
	dial := func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", c.Socket)
	}
	response, err := (&http.Transport{DialContext: dial, DisableKeepAlives: true}).RoundTrip(request)
	if err != nil {
		return 0, nil, err
	}
	defer func() { _ = response.Body.Close() }()
	body, err = io.ReadAll(io.LimitReader(response.Body, MaxResult+1))
	return response.StatusCode, body, err
}
