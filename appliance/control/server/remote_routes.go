package server

import (
	"context"
	"io"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
)

// Tokens manages the tokens of the remote API.
type Tokens interface {
	APITokens(ctx context.Context) ([]api.AccessToken, error)
	// CreateAPIToken leaves the result's Endpoint empty.
	CreateAPIToken(ctx context.Context, r api.CreateAPIToken) (api.CreatedAPIToken, error)
	RevokeAPIToken(ctx context.Context, name string) error
	Endpoint(ctx context.Context) (api.Endpoint, error)
	// GuardTarget runs check on a target as the caller's token sees it. Changes to the target under
	// the returned context repeat the check in their transaction.
	GuardTarget(ctx context.Context, name string, check func(TargetView) error) (context.Context, error)
	// TargetsMade returns a new set with the names of those targets that the caller's token made.
	TargetsMade(ctx context.Context, among []api.Target) (map[string]bool, error)
}

// Audit keeps the audit log.
type Audit interface {
	// Audit adds an entry with this node's name and time. It never blocks.
	Audit(e api.AuditEntry)
	AuditLog(ctx context.Context, follow bool, fn func(api.AuditEntry) error) error
}

// Streams carries the content of images for callers that cannot reach a transfer's socket.
type Streams interface {
	// TransferVolume returns the name of a running transfer's volume.
	TransferVolume(id string) (string, error)
	// DialTransfer connects to a running transfer's NBD server.
	DialTransfer(ctx context.Context, id string) (net.Conn, error)
	// Download passes an image's size to begin, and writes it to the writer that begin returns.
	Download(ctx context.Context, image string, begin func(size int64) io.Writer) error
}

// remoteRoutes returns the routes that exist for the sake of remote callers.
func remoteRoutes(o *Options) []Route {
	if o.Tokens == nil {
		return nil
	}
	return []Route{
		value0("GET /v1/endpoint", o.Tokens.Endpoint).token(viewer).volumeToken(unchecked, unfiltered),
		value0("GET /v1/token", ownToken).token(viewer).volumeToken(unchecked, unfiltered),
		value0("GET /v1/tokens", o.Tokens.APITokens).token(admin),
		value1("POST /v1/tokens", createToken(o.Tokens), body[api.CreateAPIToken]()).socketOnly(),
		action1("DELETE /v1/tokens/{name}", o.Tokens.RevokeAPIToken, nameArg).token(admin),
		stream1("GET /v1/audit", o.Audit.AuditLog, queryBool("follow")).token(admin),
		tunnelTransfer("GET /v1/transfers/{id}/nbd", o.Streams).
			token(operator).volumeToken(transferInScope, unfiltered).audited(),
		downloadImage("GET /v1/downloads/{volume}/{path}", o.Streams).
			token(operator).volumeToken(pathVolume, unfiltered).audited(),
	}
}

func ownToken(ctx context.Context) (api.AccessToken, error) {
	if t := api.TokenOf(ctx); t != nil {
		return *t, nil
	}
	return api.AccessToken{}, api.Errorf(api.NotFound, "this call came without a token")
}

func createToken(b Tokens) func(context.Context, api.CreateAPIToken) (api.CreatedAPIToken, error) {
	return func(ctx context.Context, r api.CreateAPIToken) (api.CreatedAPIToken, error) {
		endpoint, err := b.Endpoint(ctx)
		if err != nil {
			return api.CreatedAPIToken{}, err
		}
		created, err := b.CreateAPIToken(ctx, r)
		created.Endpoint = endpoint
		return created, err
	}
}

// downloadImage sends an image in raw format. Content-Length lets a client notice a break.
func downloadImage(pattern string, b Streams) Route {
	return newRoute(pattern, Response{MediaType: mediaBinary}, slices.Concat(volumeArg.inputs, pathArg.inputs), func(x *routeCall) error {
		if x.r.Method == http.MethodHead {
			return api.Errorf(api.Invalid, "HEAD would read the whole image").WithHint("GET /v1/images has its size")
		}
		return b.Download(x.r.Context(), volumeArg.read(x)+"/"+pathArg.read(x), func(size int64) io.Writer {
			x.w.Header().Set("Content-Type", mediaBinary)
			x.w.Header().Set("Content-Length", strconv.FormatInt(size, 10))
			x.w.WriteHeader(http.StatusOK)
			return x.w
		})
	})
}

// tunnelTransfer answers with status 101, after which the connection speaks NBD.
func tunnelTransfer(pattern string, b Streams) Route {
	id := pathValue("id")
	return newRoute(pattern, Response{MediaType: mediaBinary}, id.inputs, func(x *routeCall) error {
		if x.r.ProtoMajor != 1 || !strings.EqualFold(x.r.Header.Get("Upgrade"), api.NBDProtocol) {
			return api.Errorf(api.Invalid, "this call needs HTTP/1.1 and the header Upgrade: %s", api.NBDProtocol)
		}
		export, err := b.DialTransfer(x.r.Context(), id.read(x))
		if err != nil {
			return err
		}
		defer func() { _ = export.Close() }()
		x.w.Header().Set("Connection", "Upgrade")
		x.w.Header().Set("Upgrade", api.NBDProtocol)
		x.w.WriteHeader(http.StatusSwitchingProtocols)
		client, _, err := http.NewResponseController(x.w).Hijack() // nothing is buffered: NBD's server speaks first
		if err != nil {
			return err
		}
		api.Relay(x.r.Context(), tunnelConn{client}, export)
		return nil
	})
}

// tunnelWriteLimit bounds one write to a tunnel whose client does not read.
const tunnelWriteLimit = time.Minute

// tunnelConn gives each write its own deadline.
type tunnelConn struct{ net.Conn }

// Write implements io.Writer.
func (c tunnelConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(tunnelWriteLimit)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}
