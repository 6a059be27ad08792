package webconsole

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster"
	"lunar/appliance/cluster/records"
	"lunar/appliance/cluster/store"
	"lunar/appliance/config"
	"lunar/appliance/control/server"
	"lunar/appliance/control/web"
	"lunar/appliance/control/web/history"
	"lunar/appliance/control/web/openid"
	"lunar/appliance/internal/listen"
	"lunar/appliance/internal/metrics"
	"lunar/appliance/node/events"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/stats"
	"lunar/appliance/service/transfer"
	"lunar/internal/connlimit"
)

// Deps holds the arguments of NewService.
type Deps struct {
	Node      string // this node's name
	Log       *slog.Logger
	DB        *cluster.DB
	StateDir  string
	Storage   config.Storage
	Config    config.Web // its Address may be empty although the console is on: see current
	API       config.API // the console shares its port if both have one address
	OIDC      config.OIDC
	Settings  []api.Setting
	Changes   *operation.ChangeLock
	Events    *events.Recorder
	Volumes   *volumes.Table
	Transfers *transfer.Service
	// ConvertSocket is that of the service which runs qemu-img on uploads, or empty.
	ConvertSocket string
	Profiler      *stats.Profiler
	OneTime       web.OneTimePasswords
}

// Service runs the console. A fault of it never stops lunard: it is logged, reported by Web, and
// retried.
type Service struct {
	deps    Deps
	refused atomic.Uint64

	history history.Store
	probes  diskProbes

	routes   []server.Route
	address  atomic.Pointer[string] // never nil; empty: off
	switches chan addressSwitch     // Serve receives

	apiAddress atomic.Pointer[string] // never nil; the remote API's current address
	apiMoves   chan apiMove           // Serve receives

	mu      sync.Mutex  // guards what follows
	shared  *sharedPort // nil until the remote API listens
	console *web.Console
	certs   *web.Certificates // nil without TLS
	addr    net.Addr          // nil while not listening
	err     error             // why the console is not listening
}

// NewService returns a Service. It starts no goroutine.
func NewService(d Deps) *Service {
	w := &Service{
		deps:     d,
		apiMoves: make(chan apiMove),
		switches: make(chan addressSwitch),
	}
	w.SetAPIAddress(d.API.Address)
	w.address.Store(new(w.addressAtStart()))
	return w
}

// Settings of the console's HTTP server.
const (
	maxConnections  = 256
	listenRetry     = 2 * time.Second // delay after a failure to listen or serve
	certificateFile = "web.pem"       // in the state directory: key and certificate
)

// SetRoutes tells the console the routes of the control API. It must be called before Serve, and
// before a shared port opens.
func (w *Service) SetRoutes(routes []server.Route) { w.routes = routes }

// setError records why the console does not serve. It logs a repeated error only once.
func (w *Service) setError(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.addr = nil
	if errors.Is(err, http.ErrServerClosed) {
		return
	}
	if w.err == nil || w.err.Error() != err.Error() {
		w.deps.Log.Error("the web console does not serve; it is tried again",
			"address", w.current().Address, "error", err)
	}
	w.err = err
}

func (w *Service) newSite(calls http.Handler, secure bool) (*web.Console, error) {
	return web.New(web.Options{
		API: calls, Routes: w.routes, Users: w, Secure: secure, Node: w.deps.Node, Log: w.deps.Log,
		OIDC: openid.NewClient(w.deps.OIDC), Audit: w.deps.Events.Audit, OneTime: w.deps.OneTime, SecondFactors: w,
	})
}

// open listens, and returns a function that serves until ctx ends. The end cuts open streams, so
// that pages show the disconnection.
func (w *Service) open(ctx context.Context, calls http.Handler) (serve func() error, _ error) {
	current := w.current()
	site, err := w.newSite(calls, current.TLS())
	if err != nil {
		return nil, err
	}
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", current.Address)
	if err != nil {
		return nil, err
	}
	at := listener.Addr()
	listener = connlimit.NewListener(listener, maxConnections, &w.refused)
	var certs *web.Certificates
	if current.TLS() {
		if certs, err = w.certificates(ctx, at); err != nil {
			return nil, errors.Join(err, listener.Close())
		}
		listener = tls.NewListener(listener, certs.TLS()) //nolint:contextcheck // each handshake has its own
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.console, w.certs, w.addr, w.err = site, certs, at, nil
	w.deps.Log.Info("the web console serves", "address", at.String(), "tls", certs != nil)
	s := &http.Server{
		Handler: site.Handler(), ReadHeaderTimeout: 10 * time.Second, IdleTimeout: time.Minute,
		MaxHeaderBytes: 16 << 10, ErrorLog: slog.NewLogLogger(w.deps.Log.Handler(), slog.LevelDebug),
	}
	return func() error {
		defer context.AfterFunc(ctx, func() { _ = s.Close() })()
		return s.Serve(listener)
	}, nil
}

// Refused counts the connections that were closed at the limit.
func (w *Service) Refused() uint64 { return w.refused.Load() }

// serving returns where the console listens, or nil, and what serves it there.
func (w *Service) serving() (net.Addr, *web.Console, *web.Certificates) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if p := w.shared; p != nil && w.sharesPort() {
		return p.at, p.console, p.certs
	}
	return w.addr, w.console, w.certs
}

func (w *Service) certificates(ctx context.Context, at net.Addr) (*web.Certificates, error) {
	return web.NewCertificates(ctx, web.CertificateOptions{
		CertFile: w.deps.Config.CertFile, KeyFile: w.deps.Config.KeyFile, Path: filepath.Join(w.deps.StateDir, certificateFile), Node: w.deps.Node,
		IPs: func() []net.IP { return listen.URLAddresses(at) }, Authority: w.deps.DB, Log: w.deps.Log,
	})
}

// Address returns where the console should listen, or "" if it is off.
func (w *Service) Address() string { return *w.address.Load() }

// Enabled reports whether the console is turned on.
func (w *Service) Enabled() bool { return w.current().Address != "" }

// Fault returns why the console does not listen although it is turned on, or "". The fault of a shared port is the
// remote API's.
func (w *Service) Fault() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err == nil || w.addr != nil || !w.Enabled() || w.sharesPort() {
		return ""
	}
	return w.err.Error()
}

// Web implements server.Web.
func (w *Service) Web(ctx context.Context) (api.Web, error) {
	w.mu.Lock()
	listenErr := w.err
	w.mu.Unlock()
	at, site, certs := w.serving()
	out := api.Web{Node: w.deps.Node, TLS: w.sharesPort() || w.current().TLS()}
	switch {
	case w.current().Address == "":
		out.TLS, out.Reason = false, "`lunarctl web enable` turns it on, as does web.address in the configuration"
	case at == nil && w.sharesPort():
		out.Reason = "the remote API, whose port it shares, is not listening: see `lunarctl token endpoint`"
	case at == nil:
		out.Reason = "it is starting"
		if listenErr != nil {
			out.Reason = listenErr.Error()
		}
	default:
		out.Address, out.Sessions = at.String(), site.Sessions()
		if certs != nil {
			out.Certificate = certs.Describe(ctx)
		}
	}
	return out, nil
}

// WebUser implements web.Users.
func (w *Service) WebUser(ctx context.Context, name string) (web.User, error) {
	u, err := w.deps.DB.WebUser(ctx, name)
	if errors.Is(err, store.ErrNotFound) {
		return web.User{}, web.ErrNoUser
	}
	// The revision would not do as the version, because each TOTP code changes it.
	version := strconv.FormatInt(u.Changed.UnixNano(), 10) + u.Hash
	return web.User{Name: u.Name, Role: u.Role, Hash: u.Hash, Version: version, TOTP: u.HasTOTP()}, err
}

// WebUsers implements server.Web.
func (w *Service) WebUsers(ctx context.Context) ([]api.WebUser, error) {
	all, err := w.deps.DB.WebUsers(ctx)
	out := make([]api.WebUser, len(all))
	for i := range all {
		out[i] = api.WebUser{Name: all[i].Name, Role: all[i].Role, Changed: all[i].Changed, TOTP: all[i].HasTOTP()}
	}
	return out, operation.APIError(err)
}

var validUserName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._@-]{0,62}$`)

func checkNewUser(r api.AddWebUser) error {
	switch {
	case !validUserName.MatchString(r.Name):
		return api.Errorf(api.Invalid, "%q is not a valid user name", r.Name).
			WithHint("use 1 to 63 letters, digits, '.', '_', '-' and '@', starting with a letter or digit")
	case r.Role != api.WebAdmin && r.Role != api.WebReadOnly:
		return api.Errorf(api.Invalid, "%q is not a valid role", r.Role).
			WithHint("use %s or %s", api.WebAdmin, api.WebReadOnly)
	}
	if err := web.CheckPassword(r.Password); err != nil {
		return api.Errorf(api.Invalid, "%v", err)
	}
	return nil
}

// AddWebUser implements server.Web.
func (w *Service) AddWebUser(ctx context.Context, r api.AddWebUser) (api.WebUser, error) {
	if err := checkNewUser(r); err != nil {
		return api.WebUser{}, err
	}
	if err := w.deps.DB.AddWebUser(ctx, records.WebUser{Name: r.Name, Role: r.Role, Hash: web.Hash(r.Password)}); err != nil {
		return api.WebUser{}, operation.APIError(err)
	}
	w.deps.Events.Record(ctx, records.Event{Kind: "web.user-add", Text: fmt.Sprintf("user %s of the web console added, %s", r.Name, r.Role)})
	return api.WebUser{Name: r.Name, Role: r.Role, Changed: time.Now().UTC()}, nil
}

// SetWebPassword implements server.Web.
func (w *Service) SetWebPassword(ctx context.Context, name, password string) error {
	if err := web.CheckPassword(password); err != nil {
		return api.Errorf(api.Invalid, "%v", err)
	}
	if err := w.deps.DB.SetWebUserHash(ctx, name, web.Hash(password)); err != nil {
		return operation.APIError(err)
	}
	w.deps.Events.Record(ctx, records.Event{Kind: "web.user-password",
		Text: fmt.Sprintf("user %s of the web console has a new password", name)})
	time.Sleep(web.UserChangeWait)
	return nil
}

// RemoveWebUser implements server.Web.
func (w *Service) RemoveWebUser(ctx context.Context, name string) error {
	if err := w.deps.DB.RemoveWebUser(ctx, name); err != nil {
		return operation.APIError(err)
	}
	w.deps.Events.Record(ctx, records.Event{Kind: "web.user-remove", Text: fmt.Sprintf("user %s of the web console removed", name)})
	time.Sleep(web.UserChangeWait)
	return nil
}

// Stats returns the console's metrics, or nil while it is not listening.
func (w *Service) Stats() *metrics.WebStats {
	at, site, _ := w.serving()
	if at == nil {
		return nil
	}
	return &metrics.WebStats{Sessions: site.Sessions(), SignInsFailed: site.SignInsFailed()}
}
