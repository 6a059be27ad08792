package server

import (
	"context"
	"io"
	"mime"
	"net"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/transfer"
)

// remoteRoutes returns the routes that exist for the sake of remote callers.
func remoteRoutes(o *Options) []Route {
	return []Route{
		value0("GET /v1/endpoint", o.Endpoint.Endpoint).
			token(viewer).volumeToken(unchecked, unfiltered).console(api.WebAdmin),
		value0("GET /v1/token", ownToken).token(viewer).volumeToken(unchecked, unfiltered),
		value0("GET /v1/tokens", o.Tokens.APITokens).token(admin).console(api.WebAdmin),
		value1("POST /v1/tokens", createToken(o), body[api.CreateAPIToken]()).
			socketOnly().console(api.WebAdmin).reauthenticated(),
		action1("DELETE /v1/tokens/{name}", o.Tokens.RevokeAPIToken, nameArg).token(admin).console(api.WebAdmin),
		stream1("GET /v1/audit", o.Events.AuditLog, queryBool("follow")).token(admin).consoleStream(api.WebAdmin),
		tunnelTransfer("GET /v1/transfers/{id}/nbd", o.Transfers).
			token(operator).volumeToken(transferInScope, unfiltered).audited(),
		downloadImage("GET /v1/downloads/{volume}/{path}", o.Transfers.Download).
			token(operator).volumeToken(pathVolume, unfiltered).console(api.WebAdmin).audited(),
	}
}

func ownToken(ctx context.Context) (api.AccessToken, error) {
	if t := api.TokenOf(ctx); t != nil {
		return *t, nil
	}
	return api.AccessToken{}, api.Errorf(api.NotFound, "this call came without a token")
}

func createToken(o *Options) func(context.Context, api.CreateAPIToken) (api.CreatedAPIToken, error) {
	return func(ctx context.Context, r api.CreateAPIToken) (api.CreatedAPIToken, error) {
		endpoint, err := o.Endpoint.Endpoint(ctx)
		if err != nil {
			return api.CreatedAPIToken{}, err
		}
		created, err := o.Tokens.CreateAPIToken(ctx, r)
		created.Endpoint = endpoint
		return created, err
	}
}

// downloadImage sends an image in raw format. Content-Length lets a client notice a break.
func downloadImage(pattern string,
	download func(ctx context.Context, image string, unverified bool, begin func(int64, time.Time) io.Writer) error,
) Route {
	dryRun := input[string](InQuery, "dry-run")
	unverified := queryBool("unverified")
	inputs := slices.Concat(volumeArg.inputs, pathArg.inputs, []Input{dryRun}, unverified.inputs)
	return newRoute(pattern, Response{MediaType: mediaBinary}, inputs, func(x *routeCall) error {
		if x.r.Method == http.MethodHead {
			return api.Errorf(api.Invalid, "HEAD would read the whole image").WithHint("GET /v1/images has its size")
		}
		image := volumeArg.read(x) + "/" + pathArg.read(x)
		return download(x.r.Context(), image, unverified.read(x), func(size int64, taken time.Time) io.Writer {
			h := x.w.Header()
			h.Set("Content-Type", mediaBinary)
			if taken.IsZero() {
				h.Set(api.WarningHeader, "this volume cannot clone the image: the download is consistent only if "+
					"nothing writes to the image meanwhile")
			} else {
				h.Set(api.TakenHeader, taken.Format(time.RFC3339))
			}
			if x.r.URL.Query().Has(dryRun.Name) {
				x.w.WriteHeader(http.StatusOK)
				return nil
			}
			h.Set("Content-Length", strconv.FormatInt(size, 10))
			h.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": fileName(image)}))
			forbidBuffering(h)
			x.w.WriteHeader(http.StatusOK)
			return x.w
		})
	})
}

// fileName returns a name for the raw content of an image or snapshot, with an ending that says so.
func fileName(image string) string {
	name := path.Base(image)
	if slices.Contains([]string{".img", ".raw", ".iso"}, strings.ToLower(path.Ext(name))) {
		return name
	}
	return name + ".raw"
}

// tunnelTransfer answers with status 101, after which the connection speaks NBD.
func tunnelTransfer(pattern string, b *transfer.Service) Route {
	id := pathValue("id")
	return newRoute(pattern, Response{MediaType: mediaBinary}, id.inputs, func(x *routeCall) error {
		if x.r.ProtoMajor != 1 || !strings.EqualFold(x.r.Header.Get("Upgrade"), api.NBDProtocol) {
			return api.Errorf(api.Invalid, "this call needs HTTP/1.1 and the header Upgrade: %s", api.NBDProtocol).
				WithHint("a reverse proxy must forward the Upgrade and Connection headers over HTTP/1.1")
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
