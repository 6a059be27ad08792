package wire

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"lunar/datapath/protocol"
	"lunar/datapath/wire/nbd"
	"lunar/datapath/wire/wirepb"
)

// flushLimit is how long the server may take to confirm that an abandoned change is no longer in transit. After that
// the link is reset. For other calls it has Timing.Ping.
const flushLimit = 50 * time.Millisecond

// manyLinks is the number of links above which pings dominate the CPU time of an idle node. A link on which no call
// has begun since its last ping then sends sparse pings, at half the rate, and detects a failure up to one
// Timing.Ping later.
const manyLinks = 8

// link is one TCP connection to a Server. It carries the turns of any number of Clients, and pings for all of them.
// It never reconnects: the Clients of a broken link get a new link from their Pool.
type link struct {
	opts      *ClientOptions  // of the Client that opened the link
	ctx       context.Context // ends with the link
	cancel    context.CancelCauseFunc
	resetOnce sync.Once
	socket    atomic.Pointer[net.Conn]
	lastHeard atomic.Pointer[linkContact]
	watchdog  *time.Timer   // resets the link when the server is silent
	sparse    atomic.Bool   // see manyLinks
	wakeup    chan struct{} // requests a ping at once; capacity 1
	done      chan struct{} // closed when the link's goroutines have ended

	ready chan struct{} // closed when api and id are set
	api   wirepb.LayoutsClient
	id    uint64 // assigned by the server

	mu       sync.Mutex // guards what follows
	users    map[*clientConn]struct{}
	asked    uint64        // the number of the next ping
	answered uint64        // the number of the last answered ping
	progress chan struct{} // closed and replaced when answered grows
	timer    *time.Timer   // of the next ping
	due      time.Time     // when timer fires; zero before the first ping
}

// openLink returns a link that connects in the background, with first as its only user.
func openLink(first *clientConn) *link {
	l := &link{
		opts: &first.c.opts, users: map[*clientConn]struct{}{first: {}}, wakeup: make(chan struct{}, 1),
		done: make(chan struct{}), ready: make(chan struct{}), progress: make(chan struct{}),
	}
	l.ctx, l.cancel = context.WithCancelCause(context.Background())
	l.watchdog = time.AfterFunc(l.opts.Timing.Connect, func() { l.reset(errSilent) })
	go l.run()
	return l
}

// join adds a user. It fails if the link has ended or is about to end.
func (l *link) join(cc *clientConn) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.users) == 0 || l.ctx.Err() != nil {
		return false
	}
	l.users[cc] = struct{}{}
	return true
}

// isShared reports whether a reset would interrupt another turn than cc. The caller holds mu.
func (l *link) isShared(cc *clientConn) bool {
	for other := range l.users {
		if other != cc && !other.refused.Load() {
			return true
		}
	}
	return false
}

// leave removes a user. The last user closes the link. So does the last user that may have made calls, which discards
// the calls that are still in transit.
func (l *link) leave(cc *clientConn) {
	l.mu.Lock()
	delete(l.users, cc)
	unused := len(l.users) == 0 || !cc.refused.Load() && !l.isShared(cc)
	if unused {
		clear(l.users) // so that no turn joins before the reset
	}
	l.mu.Unlock()
	if unused {
		l.reset(errBroken)
		<-l.done
	}
}

// reset ends the link and discards the data that is still in transit. All its streams and calls fail.
func (l *link) reset(cause error) {
	l.resetOnce.Do(func() {
		socket := l.socket.Load()
		if socket != nil {
			nbd.Discard(*socket)
		}
		l.cancel(cause)
		if socket != nil {
			_ = (*socket).Close()
		}
	})
}

// flush returns when no call that cc has cancelled can reach the server any more.
//
// TCP would otherwise deliver such a call after a partition. A reset prevents that, but it interrupts the calls of
// all volumes, and hosts cancel calls all the time while one volume's disk is slow. So a shared link first sends a
// ping, which follows the cancellation in the byte stream. Its answer proves that the server has seen both.
func (l *link) flush(cc *clientConn, limit time.Duration) {
	l.mu.Lock()
	shared := l.isShared(cc)
	l.mu.Unlock()
	if !shared || !l.awaitPong(l.mark(), limit) {
		l.reset(protocol.ErrAbandoned)
	}
}

// mark returns a number that only pings sent from now on have.
func (l *link) mark() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	// Until the next pong, an abandoned change resets the link. So a sparse ping comes earlier, but never later.
	if interval := l.opts.Timing.Ping; time.Until(l.due) > interval {
		l.schedulePing(interval)
	}
	l.asked++
	return l.asked
}

// answeredSince reports whether the server has answered a ping that was sent after mark.
func (l *link) answeredSince(mark uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.answered >= mark
}

// awaitPong sends a ping, and reports whether a ping with at least that number is answered in time.
func (l *link) awaitPong(number uint64, within time.Duration) bool {
	signal(l.wakeup)
	limit := time.NewTimer(within)
	defer limit.Stop()
	for {
		l.mu.Lock()
		answered := l.answered
		progress := l.progress
		l.mu.Unlock()
		if answered >= number {
			return true
		}
		select {
		case <-progress:
		case <-limit.C:
			return false
		case <-l.ctx.Done():
			return false
		}
	}
}

// linkContact says when messages of the server have arrived. A burst is the messages that follow a gap: those within
// half a Timing.Ping, or within Timing.Silence after an outage, when TCP may still be catching up.
type linkContact struct {
	last        time.Time
	burstEnd    time.Time
	beforeBurst time.Time // the last message before it, or else its first
}

// with returns c, which may be nil, after a message at now.
func (c *linkContact) with(now time.Time, t Timing) *linkContact {
	if c == nil {
		return &linkContact{last: now, burstEnd: now, beforeBurst: now}
	}
	next := *c
	next.last = now
	if now.After(c.burstEnd) {
		next.beforeBurst = c.last
		next.burstEnd = now.Add(t.Ping / 2)
		if now.Sub(c.last) > 5*t.Ping/2 { // more than between sparse pings
			next.burstEnd = now.Add(t.Silence)
		}
	}
	return &next
}

// heard records a sign of life from the server.
func (l *link) heard() {
	l.lastHeard.Store(l.lastHeard.Load().with(time.Now(), l.opts.Timing))
	l.watchdog.Reset(l.opts.Timing.silenceLimit(l.sparse.Load()))
}

// dial connects only once, because reset would miss the calls on a second connection.
func (l *link) dial(ctx context.Context, address string) (net.Conn, error) {
	if l.socket.Load() != nil {
		return nil, errBroken
	}
	conn, err := l.opts.Dial(ctx, address)
	if err == nil {
		l.socket.Store(&conn)
	}
	return conn, err
}

func (l *link) dialOptions() []grpc.DialOption {
	config := l.opts.TLS.Clone()
	config.MinVersion = max(config.MinVersion, tls.VersionTLS13)
	size := l.opts.Limits.Message
	return []grpc.DialOption{
		grpc.WithContextDialer(l.dial), grpc.WithTransportCredentials(credentials.NewTLS(config)),
		grpc.WithDisableRetry(), grpc.WithDisableServiceConfig(), grpc.WithIdleTimeout(0),
		grpc.WithInitialWindowSize(streamWindow), grpc.WithInitialConnWindowSize(connectionWindow),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(size), grpc.MaxCallSendMsgSize(size)),
	}
}

// run connects, and returns when the link has ended.
func (l *link) run() {
	defer close(l.done)
	defer l.watchdog.Stop()
	conn, err := grpc.NewClient("passthrough:///"+l.opts.Address, l.dialOptions()...)
	if err != nil {
		l.reset(err)
		return
	}
	defer func() { _ = conn.Close() }()
	l.api = wirepb.NewLayoutsClient(conn)
	stream, err := l.handshake()
	if err != nil {
		l.reset(err)
		return
	}
	close(l.ready)
	var sender sync.WaitGroup
	sender.Go(func() { l.reset(l.sendPings(stream)) })
	l.reset(l.receivePongs(stream))
	sender.Wait()
}

// handshake opens the stream of pings and reads the link's ID.
func (l *link) handshake() (wirepb.Layouts_LinkClient, error) {
	stream, err := l.api.Link(l.ctx)
	if err != nil {
		return nil, err
	}
	first, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	l.id = first.GetLink()
	if l.id == 0 {
		return nil, fmt.Errorf("%w: a link without an ID", errMalformed)
	}
	l.heard()
	return stream, nil
}

// sendPings pings at multiples of Timing.Ping on the wall clock. A node then wakes once for the pings of all
// its links, in both directions. A step of that clock can only shorten one interval.
func (l *link) sendPings(stream wirepb.Layouts_LinkClient) error {
	l.opts.Pool.pinging.Add(1)
	defer l.opts.Pool.pinging.Add(-1)
	l.timer = time.NewTimer(l.opts.Timing.Ping) // others use it only after due is set
	defer l.timer.Stop()
	for number := uint64(0); ; {
		select {
		case <-l.ctx.Done():
			return context.Cause(l.ctx)
		case <-l.wakeup:
		case <-l.timer.C:
		}
		ping := l.preparePing(number)
		number = ping.GetNumber()
		if err := stream.Send(ping); err != nil {
			return errors.Join(errBroken, err)
		}
	}
}

// preparePing returns the ping to send now, and sets the timer for the next ping.
func (l *link) preparePing(lastNumber uint64) *wirepb.LinkPing {
	l.mu.Lock()
	defer l.mu.Unlock()
	sparse := l.asked == lastNumber && l.opts.Pool.pinging.Load() > manyLinks
	l.sparse.Store(sparse)
	interval := l.opts.Timing.Ping
	if sparse {
		interval *= 2
	}
	l.schedulePing(interval)
	return &wirepb.LinkPing{Number: l.asked, Sparse: sparse}
}

// schedulePing sets the timer to the next multiple of interval. The caller holds mu.
func (l *link) schedulePing(interval time.Duration) {
	now := time.Now()
	wait := interval - time.Duration(now.UnixNano())%interval
	l.due = now.Add(wait)
	l.timer.Reset(wait)
}

func (l *link) receivePongs(stream wirepb.Layouts_LinkClient) error {
	for {
		pong, err := stream.Recv()
		if err != nil {
			return err
		}
		l.heard()
		l.recordPong(pong, time.Now())
	}
}

func (l *link) recordPong(pong *wirepb.LinkPong, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for cc := range l.users {
		if cc.accepted.Load() { // otherwise the clock may be that of a later process than the term's
			cc.c.clock.record(protocol.Stamp(pong.GetClock()), now)
		}
	}
	if pong.GetNumber() > l.answered {
		l.answered = pong.GetNumber()
		close(l.progress)
		l.progress = make(chan struct{})
	}
}

// signal wakes the receiver of a channel with capacity 1, without blocking.
func signal(wakeup chan<- struct{}) {
	select {
	case wakeup <- struct{}{}:
	default:
	}
}
