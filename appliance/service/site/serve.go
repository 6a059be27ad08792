package site

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
)

// Each request names the protocol's version, and the node that it is meant for if that matters. A change that an
// older site would misread needs a new version; new routes and fields do not.
const (
	protocolHeader  = "Lunar-Site-Protocol"
	protocolVersion = "1"
	nodeHeader      = "Lunar-Site-Node"
)

// siteCaller is an authenticated site. It is the context value of callerKey.
type siteCaller struct {
	fingerprint string
	remote      string // IP:PORT
	peer        Peer
	share       *siteShare
}

type callerKey struct{}

func callerOf(ctx context.Context) *siteCaller {
	caller, _ := ctx.Value(callerKey{}).(*siteCaller)
	return caller
}

// Handle mounts a route for paired sites, by a pattern of http.ServeMux. Call it before Run. The handler must bound
// the size of the body and the time that it takes. The request's context ends when the site is removed.
func (s *Service) Handle(pattern string, handler func(w http.ResponseWriter, r *http.Request, from Peer)) {
	s.routes.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		handler(w, r, callerOf(r.Context()).peer)
	})
}

// HandleCall mounts the route that Call calls. The site's rules are read afresh for each call.
func HandleCall[In, Out any](s *Service, path string, call func(ctx context.Context, from Peer, in In) (Out, error)) {
	serve := func(w http.ResponseWriter, r *http.Request) (out Out, err error) {
		ctx, caller := r.Context(), callerOf(r.Context())
		if err := checkLength(r, s.large.limit(path)); err != nil {
			return out, err
		}
		if err := checkCallerRelease(r); err != nil {
			return out, err
		}
		held := memoryFor(r.ContentLength, r.ContentLength) // the worst case, until the values are counted
		if err := caller.share.memory.Acquire(ctx, held); err != nil {
			return out, err
		}
		defer func() { caller.share.memory.Release(held) }()
		var in In
		values, err := readMessage(w, r, &in)
		if err != nil {
			return out, err
		}
		needed := memoryFor(r.ContentLength, values)
		caller.share.memory.Release(held - needed)
		held = needed
		view, err := s.refresh(ctx)
		if err != nil {
			return out, err
		}
		site := siteWithKey(view.Pairings, caller.fingerprint)
		if site == nil {
			return out, errUnknownSite
		}
		ctx, end := tellProgress(w, r)
		defer end()
		return call(ctx, view.peer(site), in) //nolint:contextcheck // tellProgress derives it from the request
	}
	s.routes.HandleFunc("POST "+path, func(w http.ResponseWriter, r *http.Request) {
		out, err := serve(w, r)
		reply(w, out, err)
	})
}

// Refuse answers a request with an error, which Link.Refusal returns at the other site.
func Refuse(w http.ResponseWriter, err error) { reply(w, nil, err) }

func reply(w http.ResponseWriter, value any, err error) {
	w.Header().Set("Content-Type", "application/json")
	if refused, ok := errors.AsType[*api.Error](operation.APIError(err)); ok {
		w.WriteHeader(refused.Code.Status())
		value = refused
	}
	_ = json.NewEncoder(w).Encode(value) // the caller notices what is missing
}

// serveHTTP lets sites through to the routes. A stranger may make one request, and only to pair.
func (s *Service) serveHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Connection", "close")
	if version := r.Header.Get(protocolHeader); version != protocolVersion {
		Refuse(w, api.Errorf(api.Refused, "it uses version %s of the protocol between sites, not %.8q",
			protocolVersion, version).WithHint("upgrade the site that has the older release"))
		return
	}
	fingerprint := fingerprintOf(r.TLS.PeerCertificates[0])
	if r.Method == http.MethodPost && r.URL.Path == pathPair {
		reply(w, struct{}{}, s.answerPair(w, r, fingerprint))
		return
	}
	caller, err := s.authenticate(r, fingerprint)
	if err != nil {
		Refuse(w, err)
		return
	}
	w.Header().Del("Connection")
	s.routes.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), callerKey{}, caller)))
}

func (s *Service) authenticate(r *http.Request, fingerprint string) (_ *siteCaller, err error) {
	view := s.view.Load()
	if siteWithKey(view.Pairings, fingerprint) == nil && s.mayReadForStranger() { // another node may have paired it
		if view, err = s.refresh(r.Context()); err != nil {
			return nil, errNoDatabase
		}
	}
	site := siteWithKey(view.Pairings, fingerprint)
	if site == nil {
		return nil, errUnknownSite
	}
	if node := r.Header.Get(nodeHeader); node != "" && node != s.deps.Node {
		return nil, api.Errorf(api.Unavailable, "node %s responded instead of %.63q", s.deps.Node, node).
			WithHint("each address of a site must lead to one node")
	}
	conn, _ := r.Context().Value(connKey{}).(*siteConn)
	share, err := s.connections.admit(conn, fingerprint)
	return &siteCaller{fingerprint, r.RemoteAddr, view.peer(site), share}, err
}

// mayReadForStranger reports whether an unknown key may cause a read of the records, for which sites would wait.
func (s *Service) mayReadForStranger() bool { return s.strangers.AllowN(s.now(), 1) }

// errNoDatabase is all that a stranger learns of a failure here.
var errNoDatabase = api.Errorf(api.Unavailable, "its cluster database does not answer")
