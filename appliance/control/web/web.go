package web

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/control/server"
	"lunar/appliance/control/web/manual"
	"lunar/appliance/control/web/openid"
)

// User is an account of the console.
type User struct {
	Name    string
	Role    string // api.WebAdmin or api.WebReadOnly
	Hash    string // made by Hash
	Version string // changes whenever the account changes
	TOTP    bool   // a sign-in needs a code

	subject string // of a user of the OpenID provider
}

// ErrNoUser means that no user has the name.
var ErrNoUser = errors.New("web: no such user")

// Users looks up accounts.
type Users interface {
	// WebUser returns a user or ErrNoUser. Any other error means that the lookup failed.
	WebUser(ctx context.Context, name string) (User, error)
}

// Options for New; every field but Now and OIDC is needed.
type Options struct {
	API    http.Handler   // the control API
	Routes []server.Route // of API; their rows say which browsers may call
	Users  Users
	Secure bool // served by TLS; else on a loopback address only
	Node   string
	Log    *slog.Logger
	Now    func() time.Time     // default time.Now
	Audit  func(api.AuditEntry) // optional
	OIDC   *openid.Client       // nil: passwords only

	OneTime       OneTimePasswords // optional
	SecondFactors SecondFactors    // nil: users with TOTP cannot sign in
}

var errMissing = errors.New("web: API, Users, Node and Log are needed")

// Console is the web console of one node.
type Console struct {
	o         Options
	sessions  *sessionStore
	attempts  *signInLimiter
	users     *userCache
	hashers   chan struct{} // semaphore for concurrent password checks
	dummyHash func() string // hash that is checked for unknown users
	origin    *http.CrossOriginProtection
	handler   http.Handler
	failed    atomic.Uint64 // refused sign-ins

	oidcStarts *signInLimiter            // each may call the provider
	attemptKey []byte                    // see attemptOf
	nameLogged atomic.Pointer[time.Time] // when a refused host name was last logged
}

// New makes a Console.
func New(o Options) (*Console, error) {
	if o.API == nil || o.Users == nil || o.Node == "" || o.Log == nil {
		return nil, errMissing
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	files, err := loadFiles()
	if err != nil {
		return nil, err
	}
	c := &Console{
		o: o, sessions: newSessionStore(o.Now), attempts: newSignInLimiter(o.Now), users: newUserCache(o.Users, o.Now),
		hashers: make(chan struct{}, hashersAtOnce), dummyHash: sync.OnceValue(func() string { return Hash(randomToken()) }),
		origin: http.NewCrossOriginProtection(), attemptKey: []byte(randomToken()), oidcStarts: newSignInLimiter(o.Now),
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /session", c.signIn)
	mux.HandleFunc("GET /session", c.showSession)
	mux.HandleFunc("DELETE /session", c.signOut)
	mux.HandleFunc("PUT /session/password", c.changePassword)
	mux.HandleFunc("POST /session/reauthenticate", c.reauthenticate)
	c.registerOIDC(mux)
	c.registerOneTime(mux)
	c.registerSecondFactor(mux)
	for _, route := range allowedRoutes(o.Routes) {
		method, path := splitPattern(route.pattern)
		mux.HandleFunc(method+" "+apiPrefix+path, c.forward(route))
	}
	mux.HandleFunc(apiPrefix+"/", func(w http.ResponseWriter, r *http.Request) { c.unknownRoute(w, r, mux) })
	mux.HandleFunc(manual.URLPrefix, c.serveManual)
	mux.Handle("/", files)
	c.handler = c.protect(mux)
	return c, nil
}

// Handler returns the console's handler. The HTTP server must bound connections and headers.
func (c *Console) Handler() http.Handler { return c.handler }

// SignInsFailed returns the number of refused sign-ins.
func (c *Console) SignInsFailed() uint64 { return c.failed.Load() }

// Sessions returns the number of signed-in browsers.
func (c *Console) Sessions() int { return c.sessions.count() }

// EndSessions signs everybody out.
func (c *Console) EndSessions() { c.sessions.endAll() }

// The error codes that the console adds to those of the control API.
const (
	codeSignIn    api.Code = "sign-in"   // nobody is signed in
	codeForbidden api.Code = "forbidden" // wrong role, origin or token
	codeTooMany   api.Code = "too-many"
)

// refuse sends an error in the control API's format.
func (c *Console) refuse(w http.ResponseWriter, status int, e *api.Error) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	if err := json.NewEncoder(w).Encode(e); err != nil {
		c.o.Log.Debug("web answer", "error", err)
	}
}

func (c *Console) unknownRoute(w http.ResponseWriter, r *http.Request, routes *http.ServeMux) {
	c.refuse(w, http.StatusNotFound, api.Errorf(api.Invalid, "the console does not support the call %s %s",
		r.Method, r.URL.Path).
		WithHint("%s", cmp.Or(server.DecodedSlashHint(routes, r), "use lunarctl, which supports all calls")))
}
