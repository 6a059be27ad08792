package remote

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/server"
	"lunar/appliance/control/web"
	"lunar/internal/clock"
)

// Authenticator checks tokens. Package tokens implements it.
type Authenticator interface {
	// Authenticate returns a context with the secret's token. It calls mayAsk before it spends a
	// read of the database on an unknown secret.
	Authenticate(ctx context.Context, secret, from string, mayAsk func() bool) (context.Context, error)
}

// recheckInterval is how often the token of a running call is checked again.
const recheckInterval = time.Second

// errCutOff is the cause with which a running call is cancelled.
var errCutOff = errors.New("the token is no longer valid, or the node is stopping")

// tokenHandler passes the requests that have a valid token to the control API.
type tokenHandler struct {
	serving  context.Context // ends when the node begins to stop
	tokens   Authenticator
	audit    func(api.AuditEntry)
	calls    http.Handler
	console  func() http.Handler // for all other paths; gives nil unless the port is shared
	byToken  *callLimiter
	failures *callLimiter // by address
	stall    time.Duration
}

func newTokenHandler(serving context.Context, d *Deps, calls http.Handler) *tokenHandler {
	return &tokenHandler{
		serving: serving, tokens: d.Tokens, audit: d.Audit, calls: calls, stall: stallLimit,
		byToken: newCallLimiter(d.Config.RateLimit), failures: newCallLimiter(failuresPerSecond),
		console: func() http.Handler { return nil },
	}
}

// ServeHTTP implements http.Handler.
func (h *tokenHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	cutOff := func() { cancel(errCutOff) }
	if r.Method == http.MethodGet {
		stop := context.AfterFunc(h.serving, cutOff) //nolint:contextcheck // the node's end, beside the request's
		defer stop()
	}
	if console := h.console(); console != nil && !strings.HasPrefix(r.URL.Path, "/v1/") {
		console.ServeHTTP(w, r.WithContext(ctx))
		return
	}
	x := newTimedExchange(w, r, h.stall)
	defer x.finish()
	h.serveCall(ctx, x, r, cutOff)
	if r.Method == http.MethodGet && errors.Is(context.Cause(ctx), errCutOff) {
		panic(http.ErrAbortHandler) // or the client would take a stream for complete
	}
}

func (h *tokenHandler) serveCall(ctx context.Context, x *timedExchange, r *http.Request, cutOff func()) {
	x.Header().Set("Cache-Control", "no-store")
	x.Header().Set("X-Content-Type-Options", "nosniff")
	mayAsk := func() bool { return !h.failures.exhausted(web.ClientKey(r.RemoteAddr)) }
	secret := bearerToken(r)
	from, _, _ := net.SplitHostPort(r.RemoteAddr)
	call, err := h.tokens.Authenticate(ctx, secret, from, mayAsk)
	if err != nil {
		switch {
		case api.CodeOf(err) != api.Unauthorized:
		case !h.failures.allow(web.ClientKey(r.RemoteAddr)):
			err = api.Errorf(api.TooMany, "too many requests from this address had no valid token")
		case secret == "":
			err = api.Errorf(api.Unauthorized, "the request has no token").WithHint("send the header Authorization: Bearer TOKEN")
		}
		x.Header().Set("Connection", "close")
		h.refuse(x, r, "", err)
		return
	}
	token := api.TokenOf(call)
	if !h.byToken.begin(token.ID) {
		h.refuse(x, r, api.AuthorOf(call), api.Errorf(api.TooMany,
			"token %s is limited to %d requests per second, and %d at once",
			token.Name, h.byToken.perSecond, maxTokenCalls).WithHint("try again in a second; api.rate_limit sets the rate"))
		return
	}
	defer h.byToken.end(token.ID)
	watch := time.AfterFunc(recheckInterval, func() { h.watchToken(ctx, secret, from, cutOff) })
	defer watch.Stop()
	r = r.WithContext(call)
	r.Body = x
	h.calls.ServeHTTP(x, r)
}

func bearerToken(r *http.Request) string {
	scheme, secret, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if !strings.EqualFold(scheme, "Bearer") {
		return ""
	}
	return strings.TrimSpace(secret)
}

// watchToken calls cutOff when the token is revoked or expires. It ends with ctx. An outage of the
// database does not end a call that has begun.
func (h *tokenHandler) watchToken(ctx context.Context, secret, from string, cutOff func()) {
	for ctx.Err() == nil {
		if _, err := h.tokens.Authenticate(ctx, secret, from, func() bool { return false }); api.CodeOf(err) == api.Unauthorized {
			cutOff()
		}
		_ = clock.Sleep(ctx, recheckInterval)
	}
}

// refuse answers a request that does not reach the control API.
func (h *tokenHandler) refuse(w http.ResponseWriter, r *http.Request, by string, err error) {
	e := api.Errorf(api.Unavailable, "%v", err)
	errors.As(err, &e)
	entry := api.AuditEntry{
		By: by, Via: api.ViaAPI, From: r.RemoteAddr, Call: r.Method + " " + r.URL.Path, Detail: e.Message, Result: string(e.Code),
	}
	switch e.Code {
	case api.Unauthorized:
		w.Header().Set("WWW-Authenticate", `Bearer realm="lunar"`)
		h.audit(entry)
	case api.TooMany:
		w.Header().Set("Retry-After", "1")
		h.audit(entry)
	default:
		w.Header().Set(api.TryAnotherHeader, "true")
	}
	server.Recorded(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(e.Code.Status())
		_ = json.NewEncoder(w).Encode(e) // fails only if the client is gone
	})).ServeHTTP(w, r)
}
