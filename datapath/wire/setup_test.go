package wire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/wire/wiretest"
	"lunar/internal/eventually"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var ctx = context.Background()

func discardLog() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// fakeCoordinator keeps the layouts of images in memory. Like a real Coordinator it orders grants,
// by creating and publishing each under one mutex.
type fakeCoordinator struct {
	fakeLocks
	epoch uint64

	mu      sync.Mutex // guards what follows
	images  map[string]*fakeImage
	hellos  []uint64
	running int
	called  func(ctx context.Context, operation string) error // if not nil

	returned func(r protocol.Recall) // called before a change is applied; set at setup
}

type fakeImage struct {
	id      protocol.ImageID
	layout  *layout.Layout
	gen     uint64
	recalls uint64
	holders map[protocol.HolderID]protocol.Holder
	last    protocol.HolderID

	changes  chan struct{} // a slot per running change; Attach takes all
	attaches chan struct{} // capacity 1
}

func newFakeCoordinator(epoch uint64) *fakeCoordinator {
	return &fakeCoordinator{epoch: epoch, images: map[string]*fakeImage{}}
}

// image adds an image with n extents of 4096 bytes that cannot be merged.
func (c *fakeCoordinator) image(t testing.TB, path string, n int) *fakeImage {
	t.Helper()
	extents := make([]layout.Extent, n)
	for i := range extents {
		extents[i] = layout.Extent{FileOff: int64(i) * 4096, DevOff: int64(i)*8192 + 1<<20, Len: 4096, State: layout.Written}
	}
	l, err := layout.New(int64(n)*4096, extents)
	if err != nil {
		t.Fatal(err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	r := &fakeImage{id: protocol.ImageID(len(c.images) + 1), layout: l, holders: map[protocol.HolderID]protocol.Holder{},
		changes: make(chan struct{}, 2), attaches: make(chan struct{}, 1)}
	c.images[path] = r
	return r
}

func (c *fakeCoordinator) grant(r *fakeImage, at layout.Range, ends uint64) protocol.Grant {
	r.gen++
	g := protocol.Grant{Call: protocol.Call{Image: r.id, Epoch: c.epoch}, Generation: r.gen,
		Size: r.layout.Size(), Range: at, Ends: ends, Free: 7}
	for e := range r.layout.In(at) {
		g.Extents = append(g.Extents, e)
	}
	return g
}

// change recalls a range from every holder, changes it and grants it again.
func (c *fakeCoordinator) change(ctx context.Context, r *fakeImage, at layout.Range, to []layout.Extent) error {
	if err := acquire(ctx, r.changes); err != nil {
		return err
	}
	defer func() { <-r.changes }()
	c.mu.Lock()
	r.recalls++
	m := protocol.Recall{Call: protocol.Call{Image: r.id, Epoch: c.epoch}, Number: r.recalls, Range: at}
	var asked []protocol.Holder
	for _, h := range r.holders {
		asked = append(asked, h)
	}
	c.mu.Unlock()
	errs := make([]error, len(asked))
	var all sync.WaitGroup
	for i, h := range asked {
		all.Go(func() { errs[i] = h.Recall(ctx, m) })
	}
	all.Wait()
	err := errors.Join(errs...)
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && c.returned != nil {
		c.returned(m)
	}
	if err == nil {
		if l, replaceErr := r.layout.Replace(at, to); replaceErr == nil {
			r.layout = l
		} else {
			err = replaceErr
		}
	}
	c.publish(r, at, m.Number)
	return err
}

func (c *fakeCoordinator) publish(r *fakeImage, at layout.Range, ends uint64) {
	g := c.grant(r, at, ends)
	for _, h := range r.holders {
		h.Publish(g)
	}
}

func (c *fakeCoordinator) enter(ctx context.Context, operation string) error {
	c.mu.Lock()
	called := c.called
	c.running++
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.running--
	}()
	if called != nil {
		return called(ctx, operation)
	}
	return nil
}

func (c *fakeCoordinator) opens(r *fakeImage) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return len(r.holders)
}

func (c *fakeCoordinator) Hello(_ context.Context, _ protocol.NodeID, incarnation uint64) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.hellos = append(c.hellos, incarnation)
	return nil
}

func (c *fakeCoordinator) Acknowledge(ctx context.Context, _ protocol.NodeID, epoch uint64) error {
	if epoch != c.epoch {
		return fmt.Errorf("acknowledge %d: %w", epoch, protocol.ErrStale)
	}
	return c.enter(ctx, "acknowledge")
}

func (c *fakeCoordinator) Attach(
	ctx context.Context, _ protocol.NodeID, path string, h protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	if err := c.enter(ctx, "attach"); err != nil {
		return protocol.Grant{}, 0, err
	}
	c.mu.Lock()
	r := c.images[path]
	c.mu.Unlock()
	if r == nil {
		return protocol.Grant{}, 0, fmt.Errorf("image %s: %w", path, unix.ENOENT)
	}
	for _, slots := range []chan struct{}{r.attaches, r.changes, r.changes} {
		if err := acquire(ctx, slots); err != nil {
			return protocol.Grant{}, 0, err
		}
		defer func() { <-slots }()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	r.last++
	r.holders[r.last] = h
	return c.grant(r, layout.Range{Len: r.layout.Size()}, 0), r.last, nil
}

func (c *fakeCoordinator) Detach(ctx context.Context, call protocol.Call, h protocol.HolderID) error {
	if err := c.enter(ctx, "detach"); err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range c.images {
		if r.id == call.Image {
			delete(r.holders, h)
		}
	}
	return nil
}

func (c *fakeCoordinator) WriteBytes(ctx context.Context, call protocol.Call, p []byte, off int64) error {
	return c.enter(ctx, fmt.Sprintf("bytes %d %v %q %d", call.Image, call.Retry, p, off))
}

func (c *fakeCoordinator) CompareAndWrite(ctx context.Context, call protocol.Call, expect, data []byte, off int64, fua bool) (int, error) {
	if call.Epoch != c.epoch {
		return -1, fmt.Errorf("call of %d: %w", call.Epoch, protocol.ErrStale)
	}
	return len(expect), c.enter(ctx, fmt.Sprintf("caw %d %v %v %d %v", call.Image, call.Retry, call.Once, off, fua))
}

func (c *fakeCoordinator) Copy(ctx context.Context, to protocol.Call, off int64, from protocol.Call, r layout.Range) error {
	return c.enter(ctx, fmt.Sprintf("copy %d %d %d %v", to.Image, off, from.Image, r))
}

func (c *fakeCoordinator) Regrant(ctx context.Context, _ protocol.Call, h protocol.HolderID, r layout.Range) error {
	return c.enter(ctx, fmt.Sprintf("regrant %d %v", h, r))
}

func (c *fakeCoordinator) Mapped(ctx context.Context, call protocol.Call, off int64) (bool, int64, error) {
	return false, 2 * off, c.enter(ctx, fmt.Sprintf("mapped %d %d", call.Image, off))
}

func (c *fakeCoordinator) Create(ctx context.Context, m protocol.Meta, path string, o protocol.CreateOptions) error {
	if o.Progress != nil {
		o.Progress(1)
		o.Progress(o.Size)
	}
	return c.enter(ctx, fmt.Sprintf("create %v %v %q %d %v %v", m.Key, m.Retry, path, o.Size, o.Thick, o.Eager))
}

func (c *fakeCoordinator) Delete(ctx context.Context, m protocol.Meta, path string) error {
	return c.enter(ctx, fmt.Sprintf("delete %d %q", m.Image, path))
}

func (c *fakeCoordinator) Rename(ctx context.Context, m protocol.Meta, from, to string) error {
	return c.enter(ctx, fmt.Sprintf("rename %d %q %q", m.Image, from, to))
}

func (c *fakeCoordinator) Resize(ctx context.Context, _ protocol.Meta, path string, size int64, force bool) error {
	return c.enter(ctx, fmt.Sprintf("resize %q %d %v", path, size, force))
}

func (c *fakeCoordinator) Clone(ctx context.Context, m protocol.Meta, from, to string) error {
	return c.enter(ctx, fmt.Sprintf("clone %v %q %q", m.Key, from, to))
}

func (c *fakeCoordinator) List(ctx context.Context) (all []protocol.Stat, err error) {
	for i := range 3*statPageSize + 1 {
		all = append(all, protocol.Stat{Path: fmt.Sprintf("d/%d\xff", i), ID: protocol.ImageID(i), Size: 1 << 40, Opens: 2})
	}
	return all, c.enter(ctx, "list")
}

func (c *fakeCoordinator) Stat(ctx context.Context, path string) (protocol.Stat, error) {
	return protocol.Stat{Path: path, ID: 3, Size: 4, Used: 5, ModTime: 6, Opens: 7, Extents: 8}, c.enter(ctx, "stat")
}

func (c *fakeCoordinator) Space(ctx context.Context) (protocol.Space, error) {
	return protocol.Space{Size: 10, Free: 3}, c.enter(ctx, "space")
}

func (c *fakeCoordinator) Steps(ctx context.Context, files ...protocol.ImageID) (steps uint64, err error) {
	for _, id := range files {
		steps += uint64(id)
	}
	return steps, c.enter(ctx, "steps")
}

func (c *fakeCoordinator) Snapshot(ctx context.Context, m protocol.Meta, name string, paths []string) (time.Duration, error) {
	protocol.ReportInstant(ctx)
	return 7 * time.Millisecond, c.enter(ctx, fmt.Sprintf("snapshot %v %q %q", m.Key, name, paths))
}

func (c *fakeCoordinator) Snapshots(ctx context.Context) (all []protocol.Snapshot, err error) {
	for i := range 2*statPageSize + 1 {
		all = append(all, protocol.Snapshot{Name: "s", Path: fmt.Sprintf("d/%d\xff", i),
			ID: protocol.ImageID(i), Set: 2, Size: 3, Exclusive: 4, Taken: 5, Hold: 6,
			Unfinished: true, Stalled: "\xff", Unmeasured: i == 2, LastExclusive: 7, LastMeasured: 8, Unexamined: i == 1})
	}
	return all, c.enter(ctx, "snapshots")
}

func (c *fakeCoordinator) ExactSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return []protocol.Snapshot{{Name: "exact"}}, c.enter(ctx, "exact snapshots")
}

func (c *fakeCoordinator) HasExclusive(ctx context.Context, name, path string) (bool, error) {
	return name == "own", c.enter(ctx, fmt.Sprintf("has exclusive %q %q", name, path))
}

func (c *fakeCoordinator) SnapshotEntries(ctx context.Context) ([]protocol.Snapshot, error) {
	return []protocol.Snapshot{{Name: "entry"}}, c.enter(ctx, "snapshot entries")
}

func (c *fakeCoordinator) UnfinishedSnapshots(ctx context.Context) ([]protocol.Snapshot, error) {
	return []protocol.Snapshot{{Name: "not", Unfinished: true}}, c.enter(ctx, "unfinished snapshots")
}

var fakeRecovered = protocol.RecoveredImage{Stat: protocol.Stat{Path: "lost+found/7", ID: 7}, Origin: "a\xff", Disk: "d"}

func (c *fakeCoordinator) Recovered(ctx context.Context) ([]protocol.RecoveredImage, error) {
	return []protocol.RecoveredImage{fakeRecovered}, c.enter(ctx, "recovered")
}

func (c *fakeCoordinator) AwaitSnapshots(ctx context.Context) error {
	return c.enter(ctx, "await snapshots")
}

func (c *fakeCoordinator) DeleteSnapshot(ctx context.Context, m protocol.Meta, name, path string) error {
	return c.enter(ctx, fmt.Sprintf("delete snapshot %d %q %q", m.Image, name, path))
}

func (c *fakeCoordinator) CloneSnapshot(ctx context.Context, m protocol.Meta, name, path, to string) error {
	return c.enter(ctx, fmt.Sprintf("clone snapshot %v %q %q %q", m.Key, name, path, to))
}

func (c *fakeCoordinator) Revert(ctx context.Context, m protocol.Meta, name, path string) error {
	return c.enter(ctx, fmt.Sprintf("revert %v %q %q", m.Key, name, path))
}

func (c *fakeCoordinator) ReplaceImage(ctx context.Context, m protocol.Meta, from, path, snapshot string) error {
	return c.enter(ctx, fmt.Sprintf("replace %v %q %q %q", m.Key, from, path, snapshot))
}

func (c *fakeCoordinator) AdoptSnapshot(ctx context.Context, m protocol.Meta, from, name, path string, at int64) error {
	return c.enter(ctx, fmt.Sprintf("adopt %v %q %q %q %d", m.Key, from, name, path, at))
}

func (c *fakeCoordinator) Diff(ctx context.Context, path, from, to string) (changed []layout.Range, err error) {
	for i := range int64(diffPageSize + 1) {
		changed = append(changed, layout.Range{Off: 8192 * i, Len: 4096})
	}
	return changed, c.enter(ctx, fmt.Sprintf("diff %q %q %q", path, from, to))
}

// noData is the DataPath of tests that redirect nothing.
type noData struct{}

func (noData) Read(context.Context, protocol.Call, []byte, int64) error { return unix.EOPNOTSUPP }
func (noData) Write(context.Context, protocol.Call, []byte, int64, bool) error {
	return unix.EOPNOTSUPP
}
func (noData) Flush(context.Context, protocol.Call) error                 { return unix.EOPNOTSUPP }
func (noData) Unmap(context.Context, protocol.Call, []layout.Range) error { return unix.EOPNOTSUPP }

// fakeHolder is a holder without I/O.
type fakeHolder struct {
	mu      sync.Mutex
	view    *protocol.View
	before  []func(*protocol.View) (*protocol.View, error)
	told    []protocol.Recall
	drain   func(ctx context.Context, r protocol.Recall) error // if not nil
	refused int                                                // grants out of order
}

func (h *fakeHolder) change(fn func(*protocol.View) (*protocol.View, error)) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.view == nil {
		h.before = append(h.before, fn)
		return nil
	}
	next, err := fn(h.view)
	h.view = next
	return err
}

func (h *fakeHolder) start(t testing.TB, g protocol.Grant) {
	t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	v, err := protocol.NewView(g)
	if err != nil {
		t.Error(err)
		return
	}
	for _, fn := range h.before {
		if v, err = fn(v); err != nil {
			h.refused++
		}
	}
	h.view = v
}

func (h *fakeHolder) Recall(ctx context.Context, r protocol.Recall) error {
	err := h.change(func(v *protocol.View) (*protocol.View, error) { return v.Recalled(r) })
	h.mu.Lock()
	h.told = append(h.told, r)
	drain := h.drain
	h.mu.Unlock()
	if err == nil && drain != nil {
		err = drain(ctx, r)
	}
	return err
}

func (h *fakeHolder) Publish(g protocol.Grant) {
	if err := h.change(func(v *protocol.View) (*protocol.View, error) { return v.Granted(g) }); err != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.refused++
	}
}

func (h *fakeHolder) waits(r layout.Range) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.view.Waits(r)
}

func (h *fakeHolder) layout() *layout.Layout {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.view.Layout
}

// testServer is a Server and what its clients need.
type testServer struct {
	t     testing.TB
	ca    *wiretest.Authority
	coord *fakeCoordinator
	sv    *Server
	addr  string
	mu    sync.Mutex
	conns []net.Conn
	dials int
	cut   bool // dialling fails
}

// testTiming suits tests that break connections on purpose, and tolerates a busy machine.
var testTiming = Timing{
	Ping: 50 * time.Millisecond, Silence: eventually.Limit, Connect: eventually.Limit, Wait: 5 * time.Second,
}

func newTestServer(t testing.TB, change ...func(*ServerOptions)) *testServer {
	t.Helper()
	p := &testServer{t: t, ca: wiretest.NewAuthority(t), coord: newFakeCoordinator(5)}
	o := ServerOptions{TLS: p.ca.Config(t, "n1"), Lookup: p.lookup, Timing: testTiming, Log: discardLog()}
	for _, fn := range change {
		fn(&o)
	}
	sv, err := NewServer(o)
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p.sv, p.addr = sv, l.Addr().String()
	served := make(chan error, 1)
	go func() { served <- sv.Serve(l) }()
	t.Cleanup(func() {
		limit, cancel := context.WithTimeout(ctx, eventually.Limit)
		defer cancel()
		if err := sv.Stop(limit); err != nil {
			t.Error(err)
		}
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	return p
}

func (p *testServer) lookup(volume string, epoch uint64) (Backend, error) {
	if volume != "v" || epoch != p.coord.epoch {
		return nil, fmt.Errorf("volume %s, epoch %d: %w", volume, epoch, protocol.ErrStale)
	}
	return p.coord, nil
}

func (p *testServer) dial(ctx context.Context, address string) (net.Conn, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cut {
		return nil, unix.ECONNREFUSED
	}
	c, err := DialTCP(testTiming.Silence)(ctx, address)
	if err == nil {
		p.conns = append(p.conns, c)
		p.dials++
	}
	return c, err
}

// disconnect breaks every connection and refuses new ones until reconnect.
func (p *testServer) disconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cut = true
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.conns = nil
}

func (p *testServer) reconnect() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cut = false
}

func (p *testServer) client(change ...func(*ClientOptions)) *Client {
	p.t.Helper()
	o := ClientOptions{Address: p.addr, TLS: p.ca.Config(p.t, "n2"), Volume: "v", Epoch: 5, Node: "n2", Incarnation: 1,
		Data: noData{}, Dial: p.dial, Timing: testTiming, Log: discardLog()}
	for _, fn := range change {
		fn(&o)
	}
	c, err := Dial(o)
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { _ = c.Close() })
	return c
}

func attach(t testing.TB, c *Client, path string) (*fakeHolder, protocol.Call, protocol.HolderID) {
	t.Helper()
	h := &fakeHolder{}
	g, id, err := c.Attach(ctx, "n2", path, h)
	if err != nil {
		t.Fatal(err)
	}
	h.start(t, g)
	return h, g.Call, id
}

func hole(at layout.Range) []layout.Extent {
	return []layout.Extent{{FileOff: at.Off, Len: at.Len, State: layout.Hole}}
}
