package nbd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
)

// DataPathOptions configures a DataPath. Zero values take the defaults, where one is named.
type DataPathOptions struct {
	Address     string // of the coordinator's Server, HOST:PORT
	TLS         *tls.Config
	Volume      string
	Node        protocol.NodeID // this node
	Incarnation uint64          // of this process
	Connections int             // per image; default 2
	Window      int             // per connection; default 64
	Idle        time.Duration   // until an unused image's connections close; default 1 min
	DialTimeout time.Duration   // default 5 s
	CallTimeout time.Duration   // default 60 s
	Log         *slog.Logger
	Wrap        func(net.Conn) net.Conn // as in ClientOptions
}

// Validate returns an error if o is incomplete or invalid.
func (o DataPathOptions) Validate() error {
	if o.Volume == "" || o.Node == "" || o.Idle < 0 {
		return fmt.Errorf("nbd: DataPathOptions need a Volume, a Node and an Idle that is not negative: %w", unix.EINVAL)
	}
	return ClientOptions{Address: o.Address, Export: Plain(""), Connections: o.Connections, Window: o.Window,
		DialTimeout: o.DialTimeout, CallTimeout: o.CallTimeout}.Validate()
}

// DataPath carries a volume's redirected I/O to one coordinator. It opens a Client per image and
// epoch on first use. Its methods block, are safe for concurrent use and return the errors of
// Client. A process uses one DataPath per volume at a time: the connections of a second supersede
// those of the first.
type DataPath struct {
	opts DataPathOptions
	set  atomic.Uint64 // number of the last set of connections

	mu      sync.Mutex // guards what follows
	clients map[imageKey]*imageClient
	closed  bool
	wg      sync.WaitGroup // clients that are being closed
}

// imageKey identifies a Client. Unlike a protocol.Call, it ignores Retry.
type imageKey struct {
	image protocol.ImageID
	epoch uint64
}

// imageClient is a reference-counted Client with an idle timer.
type imageClient struct {
	client *Client
	users  int
	timer  *time.Timer // closes it; stopped while there are users
}

// NewDataPath makes a data path; nothing is connected yet.
func NewDataPath(o DataPathOptions) (*DataPath, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	setDefault(&o.Idle, time.Minute)
	defaults := ClientOptions{}.withDefaults()
	setDefault(&o.DialTimeout, defaults.DialTimeout)
	setDefault(&o.CallTimeout, defaults.CallTimeout)
	return &DataPath{opts: o, clients: map[imageKey]*imageClient{}}, nil
}

// Options returns the options, with the default timeouts filled in.
func (d *DataPath) Options() DataPathOptions { return d.opts }

// Read fills p from off.
func (d *DataPath) Read(ctx context.Context, call protocol.Call, p []byte, off int64) error {
	return d.withClient(call, func(c *Client) error { return c.Read(ctx, p, off) })
}

// Write stores p at off; with fua it is durable on return.
func (d *DataPath) Write(ctx context.Context, call protocol.Call, p []byte, off int64, fua bool) error {
	return d.withClient(call, func(c *Client) error { return c.Write(ctx, p, off, fua) })
}

// Flush makes earlier writes and changes durable.
func (d *DataPath) Flush(ctx context.Context, call protocol.Call) error {
	return d.withClient(call, func(c *Client) error { return c.Flush(ctx) })
}

// Unmap deallocates ranges, which then read as zeroes.
func (d *DataPath) Unmap(ctx context.Context, call protocol.Call, ranges []layout.Range) error {
	return d.withClient(call, func(c *Client) error {
		for _, r := range ranges {
			if err := c.Unmap(ctx, r.Off, r.Len); err != nil {
				return err
			}
		}
		return nil
	})
}

// Drain implements protocol.Drainer. An unanswered change has broken its set, and the server admits
// the next one only after all operations of that one have ended.
func (d *DataPath) Drain(ctx context.Context, call protocol.Call) error {
	return d.withClient(call, func(c *Client) error {
		_, _, err := c.Connect(ctx)
		return err
	})
}

func (d *DataPath) withClient(call protocol.Call, do func(*Client) error) error {
	ic, err := d.acquire(imageKey{call.Image, call.Epoch})
	if err != nil {
		return err
	}
	defer d.release(imageKey{call.Image, call.Epoch}, ic)
	return do(ic.client)
}

func (d *DataPath) acquire(at imageKey) (*imageClient, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return nil, ErrClosed
	}
	ic := d.clients[at]
	if ic == nil {
		client, err := NewClient(d.clientOptions(at))
		if err != nil {
			return nil, err
		}
		ic = &imageClient{client: client}
		d.clients[at] = ic
	}
	if ic.timer != nil {
		ic.timer.Stop()
	}
	ic.users++
	return ic, nil
}

func (d *DataPath) clientOptions(at imageKey) ClientOptions {
	o := d.opts
	return ClientOptions{
		Address: o.Address, TLS: o.TLS, Connections: o.Connections, Window: o.Window,
		DialTimeout: o.DialTimeout, CallTimeout: o.CallTimeout, Log: o.Log,
		Wrap:   o.Wrap,
		Export: func() string { return d.NextName(at.image, at.epoch) },
	}
}

// NextName returns the export name for a new set of connections to an image.
func (d *DataPath) NextName(image protocol.ImageID, epoch uint64) string {
	o := &d.opts
	return Name{Volume: o.Volume, Image: image, Node: o.Node, Epoch: epoch, Incarnation: o.Incarnation, Set: d.nextSet()}.String()
}

// nextSet returns the number for a new set of connections. It follows the monotonic clock, so it
// also exceeds the numbers of an earlier DataPath in this process.
func (d *DataPath) nextSet() uint64 {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // never fails
	for {
		last := d.set.Load()
		if next := max(last+1, uint64(now.Nano())); d.set.CompareAndSwap(last, next) {
			return next
		}
	}
}

func (d *DataPath) release(at imageKey, ic *imageClient) {
	d.mu.Lock()
	defer d.mu.Unlock()
	ic.users--
	switch {
	case ic.users > 0 || d.closed:
	case ic.timer == nil:
		ic.timer = time.AfterFunc(d.opts.Idle, func() { d.expire(at, ic) })
	default:
		ic.timer.Reset(d.opts.Idle)
	}
}

// expire closes an unused client in the background.
func (d *DataPath) expire(at imageKey, ic *imageClient) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if ic.users == 0 && !d.closed && d.clients[at] == ic {
		delete(d.clients, at)
		ic.timer.Stop()
		d.wg.Go(func() { _ = ic.client.Close() })
	}
}

// Close fails every call, closes all connections and waits for their goroutines.
func (d *DataPath) Close() error {
	d.mu.Lock()
	d.closed = true
	var all []*Client
	for _, ic := range d.clients {
		all = append(all, ic.client)
		if ic.timer != nil {
			ic.timer.Stop()
		}
	}
	d.mu.Unlock()
	var errs []error
	for _, c := range all {
		errs = append(errs, c.Close())
	}
	d.wg.Wait()
	return errors.Join(errs...)
}
