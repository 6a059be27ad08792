package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/wirepb"
	"lunar/internal/connlimit"
)

// turnKey is the gRPC metadata key that carries a call's turn.
const turnKey = "lunar-turn"

// Flow control windows: a grant of an image with many extents fits.
const (
	streamWindow     = 1 << 20
	connectionWindow = 4 << 20
)

// Server passes the calls of other nodes to this node's coordinators. It is safe for concurrent
// use.
type Server struct {
	wirepb.UnimplementedLayoutsServer
	opts  ServerOptions
	errs  errorCodec
	grpc  *grpc.Server
	group sync.WaitGroup // of the streams' goroutines

	refused atomic.Uint64

	mu       sync.Mutex // guards what follows
	sessions map[sessionKey]*nodeSession
	turns    map[uint64]*sessionTurn
	links    map[uint64]*serverLink
	stopped  bool
}

// NewServer makes a Server; Serve starts it.
func NewServer(o ServerOptions) (*Server, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	o.Limits, o.Timing = o.Limits.withDefaults(), o.Timing.withDefaults()
	if o.Log == nil {
		o.Log = slog.Default()
	}
	sv := &Server{opts: o, errs: newErrorCodec(o.Sentinels), sessions: map[sessionKey]*nodeSession{}, turns: map[uint64]*sessionTurn{}}
	sv.links = map[uint64]*serverLink{}
	config := o.TLS.Clone()
	config.MinVersion = max(config.MinVersion, tls.VersionTLS13)
	sv.grpc = grpc.NewServer(
		grpc.Creds(credentials.NewTLS(config)),
		grpc.ConnectionTimeout(o.Timing.Connect),
		grpc.MaxRecvMsgSize(o.Limits.Message), grpc.MaxSendMsgSize(o.Limits.Message),
		grpc.MaxConcurrentStreams(uint32(MaxSessions*o.Limits.sessionStreams())),
		grpc.MaxHeaderListSize(16<<10),
		grpc.InitialWindowSize(streamWindow), grpc.InitialConnWindowSize(connectionWindow),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: time.Minute, Timeout: o.Timing.Silence}),
		grpc.WaitForHandlers(true),
		grpc.ChainUnaryInterceptor(sv.interceptUnary), grpc.ChainStreamInterceptor(sv.interceptStream),
	)
	wirepb.RegisterLayoutsServer(sv.grpc, sv)
	return sv, nil
}

// Refused counts the connections that were closed because of Limits.Connections.
func (sv *Server) Refused() uint64 { return sv.refused.Load() }

// Serve answers on l until Stop, and closes it. It may be called for several listeners.
func (sv *Server) Serve(l net.Listener) error {
	l = &timeoutListener{Listener: l, silence: sv.opts.Timing.Silence}
	l = connlimit.NewListener(l, sv.opts.Limits.Connections, &sv.refused)
	if err := sv.grpc.Serve(l); err != nil {
		return fmt.Errorf("wire: serve %s: %w", l.Addr(), err)
	}
	return nil
}

// Stop ends every session and call, and waits until no call runs or ctx ends.
func (sv *Server) Stop(ctx context.Context) error {
	sv.mu.Lock()
	sv.stopped = true
	for _, t := range sv.turns {
		t.end(errStopped)
	}
	for key, s := range sv.sessions {
		s.close(errStopped)
		delete(sv.sessions, key)
	}
	sv.mu.Unlock()
	done := make(chan struct{})
	go func() {
		defer close(done)
		sv.grpc.Stop()
		sv.group.Wait()
	}()
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("wire: stop: calls are still executed: %w: %w", unix.ETIMEDOUT, ctx.Err())
	}
}

// End ends the sessions of a term. Its calls and recalls in flight fail, as do later ones. Lookup
// must already refuse the term.
func (sv *Server) End(volume string, epoch uint64) {
	sv.mu.Lock()
	defer sv.mu.Unlock()
	for key, s := range sv.sessions {
		if key.volume == volume && key.epoch == epoch {
			s.close(errEnded)
			delete(sv.sessions, key)
		}
	}
}

// openSession returns the session for key. A new one replaces the node's earlier sessions on the
// volume.
func (sv *Server) openSession(key sessionKey) (*nodeSession, error) {
	c, err := sv.opts.Lookup(key.volume, key.epoch)
	if err != nil {
		return nil, err
	}
	sv.mu.Lock()
	defer sv.mu.Unlock()
	if sv.stopped {
		return nil, errStopped
	}
	if s := sv.sessions[key]; s != nil && s.coord == c {
		return s, nil
	}
	for old, s := range sv.sessions {
		if old.volume == key.volume && old.node == key.node && old.epoch <= key.epoch {
			s.close(errEnded)
			delete(sv.sessions, old)
		}
	}
	s := newNodeSession(key, c, sv.opts.Limits)
	sv.sessions[key] = s
	return s, nil
}

// newTurn registers a turn for a new stream. It accepts no calls before nodeSession.switchTurn.
func (sv *Server) newTurn(ctx context.Context, s *nodeSession, l *serverLink) *sessionTurn {
	t := &sessionTurn{id: randomID(), s: s, link: l, wakeup: make(chan struct{}, 1), idle: make(chan struct{})}
	t.ctx, t.abort = context.WithCancelCause(ctx)
	t.unlink = context.AfterFunc(l.ctx, func() { t.end(context.Cause(l.ctx)) }) //nolint:contextcheck // a second cause
	sv.mu.Lock()
	defer sv.mu.Unlock()
	sv.turns[t.id] = t
	return t
}

// removeTurn ends a turn. Its session stays until the term ends, because the node may reconnect.
func (sv *Server) removeTurn(t *sessionTurn) {
	t.unlink()
	t.end(errBroken)
	sv.mu.Lock()
	defer sv.mu.Unlock()
	delete(sv.turns, t.id)
}

// peerNode returns the name in the peer's certificate, which the handshake has verified
// (ServerOptions.TLS).
func peerNode(ctx context.Context) (protocol.NodeID, error) {
	state, err := peerState(ctx)
	if err != nil {
		return "", err
	}
	return protocol.NodeID(state.PeerCertificates[0].Subject.CommonName), nil
}

// peerState returns the TLS state of a call's connection, which has at least one peer certificate.
func peerState(ctx context.Context) (tls.ConnectionState, error) {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return tls.ConnectionState{}, fmt.Errorf("no peer: %w", unix.EPERM)
	}
	info, ok := p.AuthInfo.(credentials.TLSInfo)
	if !ok || len(info.State.PeerCertificates) == 0 {
		return tls.ConnectionState{}, fmt.Errorf("no certificate issued by the cluster's CA: %w", unix.EPERM)
	}
	return info.State, nil
}

// turnOf returns the turn that a call belongs to.
func (sv *Server) turnOf(ctx context.Context) (*sessionTurn, error) {
	node, err := peerNode(ctx)
	if err != nil {
		return nil, err
	}
	values := metadata.ValueFromIncomingContext(ctx, turnKey)
	if len(values) != 1 {
		return nil, fmt.Errorf("a call without its turn: %w", unix.EINVAL)
	}
	id, err := strconv.ParseUint(values[0], 16, 64)
	if err != nil {
		return nil, fmt.Errorf("a call with the turn %q: %w", values[0], unix.EINVAL)
	}
	sv.mu.Lock()
	t := sv.turns[id]
	sv.mu.Unlock()
	if t == nil {
		return nil, errNoTurn
	}
	if t.s.key.node != node {
		return nil, fmt.Errorf("node %s in a turn of another: %w", node, unix.EPERM)
	}
	return t, nil
}

// turnContextKey is the context key of a call's turn.
type turnContextKey struct{}

// execute runs a call in its turn.
func (sv *Server) execute(ctx context.Context, method string, run func(ctx context.Context) error) error {
	t, err := sv.turnOf(ctx)
	if err != nil {
		return sv.errs.status(err)
	}
	slots := t.s.calls
	if method == wirepb.Layouts_AwaitLock_FullMethodName {
		slots = t.s.waits
	}
	ctx, done, err := t.beginCall(withStatedLimit(ctx), slots)
	if err != nil {
		return sv.errs.status(err)
	}
	defer done()
	err = run(context.WithValue(ctx, turnContextKey{}, t))
	// ErrOutcome must reach the caller, to whom the end of a term means that nothing was done.
	if err != nil && t.ctx.Err() != nil && !errors.Is(err, protocol.ErrOutcome) {
		sv.opts.Log.Debug("call was abandoned", "method", method, "node", t.s.key.node, "err", err)
		err = context.Cause(t.ctx) //nolint:contextcheck // why the turn ended
	}
	return sv.errs.status(err)
}

func (sv *Server) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (res any, err error) {
	if info.FullMethod == wirepb.Layouts_ExchangeStalls_FullMethodName {
		res, err = next(ctx, req)
		return res, sv.errs.status(err)
	}
	err = sv.execute(ctx, info.FullMethod, func(ctx context.Context) (err error) {
		res, err = next(ctx, req)
		return err
	})
	return res, err
}

// turnStream is a server stream with the context of its turn.
type turnStream struct {
	grpc.ServerStream
	ctx context.Context //nolint:containedctx // how gRPC hands a stream's context on
}

// Context implements grpc.ServerStream.
func (s turnStream) Context() context.Context { return s.ctx }

func (sv *Server) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if info.FullMethod == wirepb.Layouts_Session_FullMethodName || info.FullMethod == wirepb.Layouts_Link_FullMethodName {
		return sv.errs.status(next(srv, ss))
	}
	return sv.execute(ss.Context(), info.FullMethod, func(ctx context.Context) error { return next(srv, turnStream{ss, ctx}) })
}
