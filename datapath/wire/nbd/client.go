package nbd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// ClientOptions configures a Client. Zero values take the defaults.
type ClientOptions struct {
	Address string      // HOST:PORT, or unix:PATH
	TLS     *tls.Config // nil: in the clear
	// Export returns the export name. It is called once per set of connections. Use Plain for a
	// constant name.
	Export      func() string
	Connections int           // of a set, where the server allows several; default 2
	Window      int           // requests under way on a connection; default 64, at most 65535
	DialTimeout time.Duration // for a set to be opened; default 5 s
	CallTimeout time.Duration // an unanswered request this old breaks the set; default 60 s
	Log         *slog.Logger  // default slog.Default()
	// Wrap is applied to each new connection; may be nil.
	Wrap func(net.Conn) net.Conn
}

// Plain returns a ClientOptions.Export for a constant name.
func Plain(name string) func() string { return func() string { return name } }

// Validate returns an error if o is incomplete or invalid.
func (o ClientOptions) Validate() error {
	switch {
	case o.Address == "":
		return fmt.Errorf("nbd: ClientOptions.Address is empty: give HOST:PORT: %w", unix.EINVAL)
	case o.Export == nil:
		return fmt.Errorf("nbd: ClientOptions.Export is missing: %w", unix.EINVAL)
	case o.Connections < 0 || o.Window < 0 || o.Window > 65535 || o.DialTimeout < 0 || o.CallTimeout < 0:
		return fmt.Errorf("nbd: a value out of range in ClientOptions: %w", unix.EINVAL)
	}
	return nil
}

func (o ClientOptions) withDefaults() ClientOptions {
	setDefault(&o.Connections, 2)
	setDefault(&o.Window, 64)
	setDefault(&o.DialTimeout, 5*time.Second)
	setDefault(&o.CallTimeout, time.Minute)
	if o.Log == nil {
		o.Log = slog.Default()
	}
	if o.TLS != nil {
		o.TLS = forThroughput(o.TLS)
	}
	return o
}

func (o ClientOptions) network() (network, address string) {
	if strings.HasPrefix(o.Address, "unix:") {
		return "unix", strings.TrimPrefix(o.Address, "unix:")
	}
	return "tcp", o.Address
}

// ErrClosed is returned by calls after Close.
var ErrClosed = errors.New("nbd: the client is closed")

// Client accesses one export. It connects on demand, also after a lost connection. Its methods
// block and are safe for concurrent use. An error wraps protocol.ErrUnreachable if the connection
// was lost before the reply (the call may have taken effect, unless it is protocol.ErrUnsent),
// protocol.ErrStale if the server no longer serves the export or returns a late change, and
// otherwise the server's errno.
type Client struct {
	opts ClientOptions
	wg   sync.WaitGroup // dialling, and sets

	mu      sync.Mutex // guards what follows
	set     *connSet   // may be broken; nil before the first
	dialing chan struct{}
	failed  error // of the last dial
	backoff Backoff
	closed  bool
	cancel  context.CancelFunc // of the dial under way
}

// maxDials bounds the attempts of one call to get a set that is not broken before its first use.
const maxDials = 3

// Back-off after dials that failed.
const (
	minBackoff = 10 * time.Millisecond
	maxBackoff = 250 * time.Millisecond
)

// Backoff paces the dials to one server. The zero value allows a dial at once.
type Backoff struct {
	step time.Duration
	next time.Time
}

// Delay returns how long the next dial has to wait.
func (b *Backoff) Delay() time.Duration { return max(time.Until(b.next), 0) }

// Record notes the result of a dial.
func (b *Backoff) Record(err error) {
	b.step = min(max(2*b.step, minBackoff), maxBackoff)
	if err == nil {
		b.step = 0
	}
	b.next = time.Now().Add(max(b.step, minBackoff))
}

// NewClient makes a client; nothing is connected yet.
func NewClient(o ClientOptions) (*Client, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	return &Client{opts: o.withDefaults()}, nil
}

// Connect connects if necessary and returns the export's size and flags.
func (c *Client) Connect(ctx context.Context) (size int64, flags Flags, err error) {
	s, err := c.acquire(ctx)
	if err != nil {
		return 0, 0, err
	}
	return s.size, s.flags, nil
}

// acquire returns a working set, opening one if necessary. Concurrent callers share one dial.
func (c *Client) acquire(ctx context.Context) (*connSet, error) {
	for range maxDials {
		s, dialing, err := c.currentSet() //nolint:contextcheck // all waiters share the dial
		if s != nil || err != nil {
			return s, err
		}
		select {
		case <-dialing:
		case <-ctx.Done():
			return nil, fmt.Errorf("nbd: connect to %s: %w: %w", c.opts.Address, protocol.ErrUnreachable, ctx.Err())
		}
		if err := c.dialError(); err != nil {
			return nil, err
		}
	}
	return nil, fmt.Errorf("nbd: %s accepts connections and drops them: %w", c.opts.Address, protocol.ErrUnreachable)
}

// currentSet returns the working set, or else a channel that is closed when a dial has ended.
func (c *Client) currentSet() (s *connSet, dialing chan struct{}, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return nil, nil, ErrClosed
	case c.set != nil && c.set.broken.Load() == nil:
		return c.set, nil, nil
	case c.dialing == nil:
		c.startDial()
	}
	return nil, c.dialing, nil
}

func (c *Client) dialError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failed
}

// startDial starts a dial after the backoff. The caller holds mu.
func (c *Client) startDial() {
	done := make(chan struct{})
	ctx, cancel := context.WithCancel(context.Background())
	c.dialing, c.cancel = done, cancel
	old, wait := c.set, c.backoff.Delay()
	c.wg.Add(1)
	go func() {
		defer c.wg.Done()
		defer cancel()
		s, err := c.dial(ctx, old, wait)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.recordDial(s, err)
		close(done)
	}()
}

// dial opens a set once the goroutines of the old one have ended.
func (c *Client) dial(ctx context.Context, old *connSet, wait time.Duration) (*connSet, error) {
	if old != nil {
		old.wg.Wait()
	}
	if wait > 0 {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil, ErrClosed
		}
	}
	ctx, cancel := context.WithTimeout(ctx, c.opts.DialTimeout)
	defer cancel()
	return openSet(ctx, c.opts)
}

// recordDial stores the result of a dial. The caller holds mu.
func (c *Client) recordDial(s *connSet, err error) {
	c.dialing, c.failed, c.set = nil, err, s
	if err == nil && c.closed {
		s.fail(ErrClosed)
	}
	c.backoff.Record(err)
}

// Close fails the calls in flight and waits for the client's goroutines.
func (c *Client) Close() error {
	c.mu.Lock()
	c.closed = true
	s, cancel := c.set, c.cancel
	c.mu.Unlock()
	if cancel != nil {
		cancel()
	}
	if s != nil {
		s.disconnect()
	}
	c.wg.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.set != nil {
		c.set.wg.Wait()
	}
	return nil
}

// Read fills p from off.
func (c *Client) Read(ctx context.Context, p []byte, off int64) error {
	return c.transfer(ctx, cmdRead, 0, p, off)
}

// Write stores p at off; with fua it is durable on return.
func (c *Client) Write(ctx context.Context, p []byte, off int64, fua bool) error {
	var flags uint16
	if fua {
		flags = cmdFUA
	}
	return c.transfer(ctx, cmdWrite, flags, p, off)
}

// transfer reads or writes p in requests of at most MaxPayload.
func (c *Client) transfer(ctx context.Context, command, flags uint16, p []byte, off int64) error {
	for len(p) > MaxPayload {
		if err := c.do(ctx, command, flags, p[:MaxPayload], off, MaxPayload); err != nil {
			return err
		}
		p, off = p[MaxPayload:], off+MaxPayload
	}
	return c.do(ctx, command, flags, p, off, len(p))
}

// Flush makes earlier writes durable.
func (c *Client) Flush(ctx context.Context) error { return c.do(ctx, cmdFlush, 0, nil, 0, 0) }

// maxRange bounds the length of a request without payload. It is a multiple of every block size.
const maxRange = 1 << 30

// Unmap deallocates a range, which then reads as zeroes.
func (c *Client) Unmap(ctx context.Context, off, n int64) error {
	for n > 0 {
		k := min(n, maxRange)
		if err := c.do(ctx, cmdWriteZeroes, 0, nil, off, int(k)); err != nil {
			return err
		}
		off, n = off+k, n-k
	}
	return nil
}

// do makes one call.
func (c *Client) do(ctx context.Context, command, flags uint16, p []byte, off int64, n int) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	if off < 0 || n < 0 {
		return fmt.Errorf("nbd: %d bytes at %d: %w", n, off, unix.EINVAL)
	}
	s, err := c.acquire(ctx)
	if err != nil {
		return notSent(err)
	}
	return s.pick().do(ctx, requestHeader{flags: flags, command: command, off: uint64(off), length: uint32(n)}, p)
}
