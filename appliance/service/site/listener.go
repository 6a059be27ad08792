package site

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"reflect"
	"slices"
	"sync"
	"time"

	"lunar/appliance/cluster/records"
	"lunar/internal/clock"
)

// Limits of the HTTP server. It keeps an idle connection longer than a Link does, so that it closes none that a
// request is just entering.
const (
	headerLimit    = 20 * time.Second
	maxHeaderBytes = 16 << 10
	serverIdle     = clientIdle + time.Minute
)

// How long and how often a command looks whether the nodes have opened their ports.
const (
	listenerWait = 10 * time.Second
	listenerPoll = 20 * time.Millisecond
)

// sitePort is this node's port for other sites. Only Service.Run uses it.
type sitePort struct {
	service *Service
	tasks   *sync.WaitGroup // the server and its connections

	server  *http.Server // nil while closed
	at      *net.TCPAddr
	problem string // the last one that was logged
}

// follow opens or closes the port as the records demand, and publishes the result.
func (p *sitePort) follow(ctx context.Context, view *pairingView) error {
	s := p.service
	var state *records.SiteListener
	if view.Identity != nil && s.inUse(view.Pairings) {
		state = p.describe(ctx, view)
	} else {
		p.close()
	}
	if reflect.DeepEqual(state, view.Listeners[s.deps.Node]) {
		return nil
	}
	return s.store.SetListener(ctx, s.deps.Node, state)
}

// describe opens the port if it can. A failure does not stop the node: the other nodes may still be reached.
func (p *sitePort) describe(ctx context.Context, view *pairingView) *records.SiteListener {
	state := &records.SiteListener{Fingerprint: view.Identity.Fingerprint}
	if p.service.deps.Address == "" {
		return state
	}
	err := view.keyErr
	if err == nil && p.server == nil {
		err = p.open(ctx)
	}
	if err == nil {
		state.Addresses = listenerAddresses(p.at)
	} else if state.Problem = err.Error(); state.Problem != p.problem {
		p.service.deps.Log.Warn("cannot listen for connections from other sites", "error", err)
	}
	p.problem = state.Problem
	return state
}

// connKey is the context key of a request's *siteConn.
type connKey struct{}

func (p *sitePort) open(ctx context.Context) error {
	s := p.service
	config := net.ListenConfig{Control: tuneSocket, KeepAliveConfig: keepAlive}
	config.SetMultipathTCP(false) // such a socket would refuse the options
	l, err := config.Listen(ctx, "tcp", s.deps.Address)
	if err != nil {
		return fmt.Errorf("replication.address: %w", err)
	}
	server := &http.Server{
		Handler: http.HandlerFunc(s.serveHTTP), ConnContext: connContext, ConnState: p.countConn,
		ReadHeaderTimeout: headerLimit, IdleTimeout: serverIdle, MaxHeaderBytes: maxHeaderBytes,
		ErrorLog: slog.NewLogLogger(s.deps.Log.Handler(), slog.LevelDebug), DisableGeneralOptionsHandler: true,
	}
	p.server = server
	p.at, _ = l.Addr().(*net.TCPAddr)
	p.tasks.Go(func() { _ = server.Serve(tls.NewListener(strangerListener{l, &s.connections}, s.serverTLS())) })
	s.deps.Log.Info("this node listens for other sites", "address", l.Addr())
	return nil
}

func connContext(ctx context.Context, conn net.Conn) context.Context {
	secured, _ := conn.(*tls.Conn)
	c, _ := secured.NetConn().(*siteConn)
	return context.WithValue(c.context(ctx), connKey{}, c)
}

// countConn lets Service.Run wait for the handlers.
func (p *sitePort) countConn(_ net.Conn, state http.ConnState) {
	switch state {
	case http.StateNew:
		p.tasks.Add(1)
	case http.StateClosed, http.StateHijacked:
		p.tasks.Done()
	}
}

func (p *sitePort) close() {
	if p.server != nil {
		_ = p.server.Close()
		p.server = nil
	}
}

// strangerListener enters each connection into a table.
type strangerListener struct {
	net.Listener
	table *connectionTable
}

// Accept implements net.Listener.
func (l strangerListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.table.addStranger(conn), nil
}

// awaitListeners returns the records once each present node has said whether it listens, or after listenerWait.
func (s *Service) awaitListeners(ctx context.Context) (*pairingView, error) {
	for end := time.Now().Add(listenerWait); ; {
		view, err := s.refresh(ctx)
		if err != nil || view.Identity == nil {
			return view, err
		}
		silent := slices.ContainsFunc(s.nodeNames(s.deps.Nodes.Present()), func(node string) bool {
			l := view.Listeners[node]
			return l == nil || l.Fingerprint != view.Identity.Fingerprint
		})
		if !silent || time.Now().After(end) {
			return view, nil
		}
		if err := clock.Sleep(ctx, listenerPoll); err != nil {
			return nil, err
		}
	}
}

// listenerProblems says which nodes cannot open their port, and whether any has.
func (s *Service) listenerProblems(view *pairingView) (problems []string, anyListens bool) {
	for _, node := range s.nodeNames(s.deps.Nodes.All()) {
		l := view.Listeners[node]
		if l != nil && l.Problem != "" {
			problems = append(problems, fmt.Sprintf("other sites cannot connect to node %s: %s", node, l.Problem))
		}
		anyListens = anyListens || l != nil && len(l.Addresses) > 0
	}
	return problems, anyListens
}
