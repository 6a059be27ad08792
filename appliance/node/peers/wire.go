package peers

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/members"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/oldwording"
	"lunar/appliance/node/operation"
)

// maxResponse is the default limit of a response's size.
const maxResponse = 16 * api.MaxBody

// declinedHeader marks the error of a call that has not run. See Decline.
const declinedHeader = "Lunar-Declined"

// None is the request of a call that has no arguments. Its value is nil.
type None *struct{}

// ByID is the request of a call whose path contains "{id}".
type ByID[Body any] struct {
	ID   string
	Body Body
}

// Query is the request of a call whose arguments are in the URL's query.
type Query url.Values

// urlEncoder and urlDecoder are implemented by the requests that are partly in the URL. Their methods also return the
// value that belongs in the body.
type (
	urlEncoder interface {
		encodeURL(path string) (target string, body any)
	}
	urlDecoder interface {
		decodeURL(r *http.Request) (body any)
	}
)

func (in ByID[Body]) encodeURL(path string) (target string, body any) {
	return strings.Replace(path, "{id}", url.PathEscape(in.ID), 1), in.Body
}

func (in *ByID[Body]) decodeURL(r *http.Request) any {
	in.ID = r.PathValue("id")
	return &in.Body
}

func (q Query) encodeURL(path string) (target string, body any) {
	return path + "?" + url.Values(q).Encode(), nil
}

func (q *Query) decodeURL(r *http.Request) any {
	*q = Query(r.URL.Query())
	return new(None)
}

// NoAnswerError is the failure of a call to another node that has returned neither a result nor an error of its own.
// The call may have run.
type NoAnswerError struct {
	Node string
	err  error
}

func (e *NoAnswerError) Error() string { return e.err.Error() }
func (e *NoAnswerError) Unwrap() error { return e.err }

func noAnswer(node string, err error) error {
	return &NoAnswerError{node, fmt.Errorf("node %s: %w", node, err)}
}

// ErrResponseTooLarge is the cause of a NoAnswerError for a response beyond the route's limit.
var ErrResponseTooLarge = errors.New("the response is too large")

type routePattern struct{ method, path string }

// String returns the pattern for an http.ServeMux.
func (e routePattern) String() string { return e.method + " " + e.path }

// send makes a request, and returns the body of a successful response. The caller closes the body.
func (c *Client) send(
	ctx context.Context, via transportFunc, peer records.Member, e routePattern, in any,
) (io.ReadCloser, error) {
	target := e.path
	if encoder, ok := in.(urlEncoder); ok {
		target, in = encoder.encodeURL(e.path)
	}
	body, err := json.Marshal(in)
	if err != nil {
		return nil, err
	}
	r, err := http.NewRequestWithContext(ctx, e.method, "https://"+c.address(peer)+target, bytes.NewReader(body))
	if err != nil {
		return nil, noAnswer(peer.Name, err)
	}
	transport, err := via(peer.Name, e.method)
	if err != nil {
		return nil, noAnswer(peer.Name, err)
	}
	resp, err := (&http.Client{Transport: transport}).Do(r)
	if err != nil {
		transport.CloseIdleConnections() // also ends a dial that is still under way
		return nil, noAnswer(peer.Name, err)
	}
	if resp.StatusCode != http.StatusOK {
		defer func() { _ = resp.Body.Close() }()
		return nil, readRefusal(peer.Name, resp)
	}
	return resp.Body, nil
}

func readJSON(node string, body io.Reader, limit int64, out any) error {
	data, err := io.ReadAll(io.LimitReader(body, limit+1))
	if err != nil {
		return noAnswer(node, err)
	}
	if int64(len(data)) > limit {
		return noAnswer(node, ErrResponseTooLarge)
	}
	if err := json.Unmarshal(data, out); err != nil {
		return noAnswer(node, err)
	}
	return nil
}

func readRefusal(node string, resp *http.Response) error {
	refused := &api.Error{}
	if readJSON(node, resp.Body, maxResponse, refused) != nil || refused.Message == "" {
		err := fmt.Errorf("node %s answers %s", node, resp.Status)
		if resp.StatusCode == http.StatusNotFound { // it runs an older release
			err = fmt.Errorf("%w: it does not support the request", err)
		}
		return &NoAnswerError{node, err}
	}
	oldwording.CompleteError(refused) // Until 0.10: 0.8 sends no reason.
	if resp.Header.Get(declinedHeader) != "" {
		return Decline(refused)
	}
	return refused
}

// serve registers a function that writes the response to a decoded request, or returns an error without writing.
func serve[In any](
	c *Client, mux *http.ServeMux, e routePattern, respond func(context.Context, http.ResponseWriter, In) error,
) {
	mux.HandleFunc(e.String(), func(w http.ResponseWriter, r *http.Request) {
		var in In
		body := any(&in)
		if decoder, ok := body.(urlDecoder); ok {
			body = decoder.decodeURL(r)
		}
		if _, none := body.(*None); !none {
			if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, api.MaxBody)).Decode(body); err != nil {
				c.refuse(w, api.Errorf(api.Invalid, "node %s cannot read the request: %v", c.deps.Node, err))
				return
			}
		}
		// The server notices a disconnected caller only after the whole request has been read.
		_, _ = io.Copy(io.Discard, io.LimitReader(r.Body, api.MaxBody))
		if err := respond(withCaller(r.Context(), members.Caller(r)), w, in); err != nil {
			c.refuse(w, err)
		}
	})
}

func (c *Client) refuse(w http.ResponseWriter, err error) {
	if isDeclined(err) {
		w.Header().Set(declinedHeader, "1")
	}
	refused, _ := errors.AsType[*api.Error](operation.APIError(err))
	c.reply(w, refused.Code.Status(), refused)
}

func (c *Client) reply(w http.ResponseWriter, status int, value any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if err := json.NewEncoder(w).Encode(value); err != nil {
		c.deps.Log.Debug("answer to another node", "error", err)
	}
}

type callerKey struct{}

func withCaller(ctx context.Context, node string) context.Context {
	return context.WithValue(ctx, callerKey{}, node)
}

// Caller returns the node whose call a handler is serving, which may be this node.
func Caller(ctx context.Context) string {
	node, _ := ctx.Value(callerKey{}).(string)
	return node
}
