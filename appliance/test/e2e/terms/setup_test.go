package terms

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
	"lunar/internal/eventually"
)

const mib = 1 << 20

var ctx = context.Background()

func TestMain(m *testing.M) {
	faultdisk.Main()
	// Each node's ring keeps a P while it waits, as if it were alone in the process.
	runtime.GOMAXPROCS(8)
	goleak.VerifyTestMain(m)
}

// testSAN is a LUN, the nodes that share it and their coordinator.
type testSAN struct {
	t     testing.TB
	file  string
	kind  loopdev.Options
	nodes []*node
	epoch uint64

	configure func(*coordinator.Options) // may be nil

	mu      sync.Mutex // guards elected
	elected *electedCoordinator
}

// electedCoordinator is a coordinator and the node that it runs on.
type electedCoordinator struct {
	*coordinator.Coordinator
	on     int
	failed chan error
}

// node is a node with the volume open.
type node struct {
	s       *testSAN
	name    protocol.NodeID
	loop    *loopdev.Loop
	dev     *device.Device
	engine  *uring.Engine
	vol     *volume.Volume
	options volume.Options
}

// nodeOption changes a node before it starts.
type nodeOption func(*node)

// newSAN formats a LUN and starts nodes on it, which have no coordinator yet.
func newSAN(t testing.TB, nodes int, fs filesystem.Type, settings ...nodeOption) *testSAN {
	t.Helper()
	return newSANOf(t, nodes, fs, loopdev.Options{}, settings...)
}

// newSANOf is newSAN with another kind of device.
func newSANOf(t testing.TB, nodes int, fs filesystem.Type, kind loopdev.Options, settings ...nodeOption) *testSAN {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("needs root: attaches loop devices")
	}
	s := &testSAN{t: t, kind: kind, file: filepath.Join(memoryDir(t), "lun")}
	f, err := os.Create(s.file)
	s.must(errors.Join(err, f.Truncate(640*mib), f.Close()))
	s.startNodes(nodes, fs, settings...)
	return s
}

// startNodes formats the LUN and starts the nodes.
func (s *testSAN) startNodes(nodes int, fs filesystem.Type, settings ...nodeOption) {
	s.t.Helper()
	for i := range nodes {
		s.nodes = append(s.nodes, s.newNode(i))
	}
	s.must(filesystem.Format(ctx, s.nodes[0].dev, filesystem.FormatOptions{FS: fs}))
	for _, n := range s.nodes {
		for _, set := range settings {
			set(n)
		}
		var err error
		n.vol, err = volume.Open(ctx, n.options)
		s.must(err)
	}
	s.t.Cleanup(s.stop)
}

// memoryDir returns a folder in memory, so that a busy disk does not distort measurements.
func memoryDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "lunar-terms-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

func (s *testSAN) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *testSAN) newNode(i int) *node {
	s.t.Helper()
	n := &node{s: s, name: protocol.NodeID(fmt.Sprintf("node%d", i))}
	var err error
	n.loop, err = loopdev.Attach(s.file, s.kind)
	s.must(err)
	n.dev, err = device.Open(n.loop.Path)
	s.must(err)
	// A loop device cannot cancel, and its I/O would count as held on a busy machine.
	n.engine, err = uring.Open(uring.Options{PoolBytes: 16 * mib, Deadline: 5 * time.Second, Grace: eventually.Limit,
		Log: testLogger()})
	s.must(err)
	n.options = volume.Options{Name: "Volume1", Node: n.name, Device: n.dev, Engine: n.engine,
		Redirected: 30 * time.Second, Probe: 100 * time.Millisecond, Log: testLogger()}
	return n
}

func testLogger() *slog.Logger {
	if os.Getenv("LUNAR_TEST_LOG") != "" {
		return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelInfo}))
	}
	return slog.New(slog.DiscardHandler)
}

// stop shuts everything down cleanly. The images' own cleanups have already closed them.
func (s *testSAN) stop() {
	for _, n := range s.nodes {
		if err := n.vol.Close(); err != nil {
			s.t.Error(err)
		}
	}
	if s.elected != nil {
		if err := s.elected.Handover(ctx); err != nil && !errors.Is(err, coordinator.ErrClosed) {
			s.t.Error(err)
		}
	}
	for _, n := range s.nodes {
		limit, cancel := context.WithTimeout(ctx, 10*time.Second)
		if used := n.engine.Pool().InUse(); used != 0 {
			s.t.Errorf("%s: %d buffers leak", n.name, used)
		}
		if err := errors.Join(n.engine.Close(limit), n.dev.Close(), n.loop.Detach()); err != nil {
			s.t.Error(err)
		}
		cancel()
	}
}

// members returns the IDs of all nodes.
func (s *testSAN) members() (all []protocol.NodeID) {
	for _, n := range s.nodes {
		all = append(all, n.name)
	}
	return all
}

// elect starts the next term with the given node as coordinator. No node follows it yet.
func (s *testSAN) elect(on int) *electedCoordinator {
	s.t.Helper()
	for _, n := range s.nodes { // the disk is never mounted twice, even if the last term failed to unmount it
		eventually.NoError(s.t, "the end of the old mount", n.dev.InUse)
	}
	s.epoch++
	n, l := s.nodes[on], &electedCoordinator{on: on, failed: make(chan error, 1)}
	s.must(n.vol.ReleaseDevice(ctx))
	o := coordinator.Options{Epoch: s.epoch, Members: s.members(), Twin: true, SharedKernel: !loopdev.OwnKernel(), Engine: n.engine,
		RecallTimeout: 10 * time.Second, Quiet: 100 * time.Millisecond, Log: testLogger(), Failed: func(err error) { l.failed <- err }}
	for _, lane := range n.options.Lanes {
		o.Lanes = append(o.Lanes, lane)
	}
	if s.configure != nil {
		s.configure(&o)
	}
	c, err := coordinator.Open(ctx, n.dev, o)
	s.must(err)
	l.Coordinator = c
	s.mu.Lock()
	defer s.mu.Unlock()
	s.elected = l
	return l
}

// linkFor returns node i's link to the coordinator.
func (l *electedCoordinator) linkFor(i int) protocol.Coordinator {
	if i == l.on {
		return l.Coordinator
	}
	return remoteCoordinator{l.Coordinator, l.Coordinator}
}

// remoteCoordinator is a coordinator as seen from another node. That node does direct I/O on the
// device, and its redirected I/O arrives as transfers, which show the extents that it needs.
type remoteCoordinator struct {
	protocol.Coordinator
	lead *coordinator.Coordinator
}

func (d remoteCoordinator) Attach(
	ctx context.Context, node protocol.NodeID, path string, h protocol.Holder,
) (protocol.Grant, protocol.HolderID, error) {
	return d.Coordinator.Attach(ctx, node, path, struct{ protocol.Holder }{h})
}

func (d remoteCoordinator) Read(ctx context.Context, call protocol.Call, p []byte, off int64) error {
	if d.execute(call, protocol.Transfer{Buf: p, Off: off}) {
		return nil
	}
	return d.Coordinator.Read(ctx, call, p, off)
}

func (d remoteCoordinator) Write(ctx context.Context, call protocol.Call, p []byte, off int64, fua bool) error {
	if d.execute(call, protocol.Transfer{Buf: p, Off: off, Write: true, FUA: fua}) {
		return nil
	}
	return d.Coordinator.Write(ctx, call, p, off, fua)
}

func (d remoteCoordinator) ExchangeStalls(
	ctx context.Context, node protocol.NodeID, r protocol.StallReport,
) (protocol.StallNotice, error) {
	return d.lead.ExchangeStalls(ctx, node, r)
}

// execute runs a transfer and reports whether it was executed.
func (d remoteCoordinator) execute(call protocol.Call, t protocol.Transfer) bool {
	ended := make(chan struct{})
	k := d.lead.Carrier(call, protocol.AnyLane, func([]*protocol.Transfer) { close(ended) })
	if len(k.Start([]*protocol.Transfer{&t})) > 0 {
		return false
	}
	<-ended
	return t.Done
}

// localCoordinator marks a wrapped coordinator as being on the same node.
type localCoordinator struct{ protocol.Coordinator }

func (localCoordinator) Local() bool { return true }

// follow lets all nodes follow the coordinator, each through its own link.
func (s *testSAN) follow(wrap func(protocol.Coordinator) protocol.Coordinator) {
	s.t.Helper()
	errs := make([]error, len(s.nodes))
	var all sync.WaitGroup
	for i, n := range s.nodes {
		all.Go(func() {
			c := s.elected.linkFor(i)
			if wrap != nil {
				if c = wrap(c); i == s.elected.on {
					c = localCoordinator{c}
				}
			}
			limit, cancel := context.WithTimeout(ctx, 10*time.Second)
			defer cancel()
			errs[i] = n.vol.Follow(limit, c)
		})
	}
	all.Wait()
	s.must(errors.Join(errs...))
}

// beginTerm elects a node and makes all nodes follow it.
func (s *testSAN) beginTerm(on int) {
	s.t.Helper()
	s.elect(on)
	s.follow(nil)
}

// kill ends the coordinator as a power failure would.
func (s *testSAN) kill() {
	s.t.Helper()
	s.must(s.elected.Shutdown())
	for _, n := range s.nodes {
		n.vol.Orphan()
	}
	s.closeDead()
}

// closeDead closes a coordinator that is dead.
func (s *testSAN) closeDead() {
	if err := s.elected.Handover(ctx); err != nil && os.Getenv("LUNAR_TEST_LOG") != "" {
		s.t.Log("close after the shutdown:", err)
	}
	s.elected = nil
}

func (n *node) create(path string, size int64) {
	n.s.t.Helper()
	n.s.must(n.vol.Create(ctx, path, protocol.CreateOptions{Size: size}))
}

func (n *node) open(path string) *volume.Image {
	n.s.t.Helper()
	im, err := n.vol.OpenImage(ctx, path)
	n.s.must(err)
	n.s.t.Cleanup(func() {
		if err := im.Close(ctx); err != nil {
			n.s.t.Errorf("%s: close %s: %v", n.name, path, err)
		}
	})
	return im
}

// openAll opens an image on every node.
func (s *testSAN) openAll(path string) (all []*volume.Image) {
	s.t.Helper()
	for _, n := range s.nodes {
		all = append(all, n.open(path))
	}
	return all
}

// io runs one operation on an image's lane, with a pool buffer.
func (n *node) io(im *volume.Image, p []byte, fn func(buf []byte, done func(error))) error {
	pool := n.engine.Pool()
	buf := pool.Get(len(p))
	if buf == nil {
		return errors.New("no buffer")
	}
	defer pool.Put(buf)
	copy(buf, p)
	result := make(chan error, 1)
	if err := n.engine.Ring(0).Post(func() { fn(buf, func(err error) { result <- err }) }); err != nil {
		return err
	}
	err := <-result
	copy(p, buf)
	return err
}

// untilDirect repeats a write until it is direct. A node is granted a region on demand, some time
// after its blocks were allocated.
func (n *node) untilDirect(im *volume.Image, p []byte, off int64) {
	n.s.t.Helper()
	eventually.True(n.s.t, "a direct write of "+string(n.name), func() bool {
		before := n.vol.Status().DirectWrite.IOs
		n.s.must(n.write(im, p, off))
		return n.vol.Status().DirectWrite.IOs > before
	})
}

func (n *node) write(im *volume.Image, p []byte, off int64) error {
	return n.io(im, p, func(buf []byte, done func(error)) { im.Write(0, buf, off, false, done) })
}

func (n *node) read(im *volume.Image, off int64, size int) ([]byte, error) {
	p := make([]byte, size)
	err := n.io(im, p, func(buf []byte, done func(error)) { im.Read(0, buf, off, done) })
	return p, err
}

func (n *node) swap(im *volume.Image, expect, data []byte, off int64) (at int, err error) {
	err = n.io(im, data, func(buf []byte, done func(error)) {
		im.CompareAndWrite(0, expect, buf, off, false, func(miscompare int, err error) {
			at = miscompare
			done(err)
		})
	})
	return at, err
}

// lossyLink drops calls to a coordinator and their replies, by seed. A call has always finished at
// the coordinator before the caller learns of the loss.
type lossyLink struct {
	protocol.Coordinator
	mu   sync.Mutex // guards rng
	rng  *rand.Rand
	loss float64
	lost *atomic.Int64
}

var errLost = fmt.Errorf("lost by the test: %w", protocol.ErrUnreachable)

// call loses the call, or its answer, or nothing.
func (f *lossyLink) call(do func() error) error {
	f.mu.Lock()
	dice := f.rng.Float64()
	f.mu.Unlock()
	if dice < f.loss {
		f.lost.Add(1)
		return errLost
	}
	err := do()
	if dice < 2*f.loss {
		f.lost.Add(1)
		return errLost
	}
	return err
}

func (f *lossyLink) Read(ctx context.Context, call protocol.Call, p []byte, off int64) error {
	return f.call(func() error { return f.Coordinator.Read(ctx, call, p, off) })
}

func (f *lossyLink) Write(ctx context.Context, call protocol.Call, p []byte, off int64, fua bool) error {
	return f.call(func() error { return f.Coordinator.Write(ctx, call, p, off, fua) })
}

func (f *lossyLink) Flush(ctx context.Context, call protocol.Call) error {
	return f.call(func() error { return f.Coordinator.Flush(ctx, call) })
}

func (f *lossyLink) Unmap(ctx context.Context, call protocol.Call, ranges []layout.Range) error {
	return f.call(func() error { return f.Coordinator.Unmap(ctx, call, ranges) })
}

func (f *lossyLink) CompareAndWrite(ctx context.Context, call protocol.Call, expect, data []byte, off int64, fua bool) (at int, err error) {
	at = -1
	err = f.call(func() (err error) {
		at, err = f.Coordinator.CompareAndWrite(ctx, call, expect, data, off, fua)
		return err
	})
	return at, err
}

func (f *lossyLink) Create(ctx context.Context, m protocol.Meta, path string, o protocol.CreateOptions) error {
	return f.call(func() error { return f.Coordinator.Create(ctx, m, path, o) })
}

func (f *lossyLink) Delete(ctx context.Context, m protocol.Meta, path string) error {
	return f.call(func() error { return f.Coordinator.Delete(ctx, m, path) })
}

func (f *lossyLink) Rename(ctx context.Context, m protocol.Meta, from, to string) error {
	return f.call(func() error { return f.Coordinator.Rename(ctx, m, from, to) })
}

func (f *lossyLink) Resize(ctx context.Context, m protocol.Meta, path string, size int64, force bool) error {
	return f.call(func() error { return f.Coordinator.Resize(ctx, m, path, size, force) })
}

func (f *lossyLink) Clone(ctx context.Context, m protocol.Meta, from, to string) error {
	return f.call(func() error { return f.Coordinator.Clone(ctx, m, from, to) })
}

// lossyLinks makes links that lose a share of calls, and as many answers.
func (s *testSAN) lossyLinks(loss float64, lost *atomic.Int64) func(protocol.Coordinator) protocol.Coordinator {
	var seed atomic.Uint64
	return func(c protocol.Coordinator) protocol.Coordinator {
		return &lossyLink{Coordinator: c, rng: rand.New(rand.NewPCG(s.epoch, seed.Add(1))), loss: loss, lost: lost}
	}
}

func pattern(n int, seed byte) []byte {
	p := make([]byte, n)
	for i := range p {
		p[i] = byte(i*7) ^ byte(i>>8) ^ seed
	}
	return p
}
