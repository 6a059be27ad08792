// Package datapath tests engine, coordinator and volume together, on a real file system on a loop
// device. The tests are here because the packages volume and coordinator do not import each other.
package datapath

import (
	"context"
	"io"
	"log/slog"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/device/faultdisk"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/datapath/volume"
)

const mib = 1 << 20

var ctx = context.Background()

var fileSystems = []filesystem.Type{filesystem.XFS, filesystem.Ext4}

func TestMain(m *testing.M) {
	faultdisk.Main()
	if os.Getenv(tortureEnv) != "" {
		tortureChild()
		return
	}
	goleak.VerifyTestMain(m)
}

func discardLogger() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// node has one volume open. As its coordinator it does I/O through the images' files. After
// connectOverWire it acts as a remote node and does I/O on the device.
type node struct {
	t               testing.TB
	dev             *device.Device
	engine          *uring.Engine
	coord           *coordinator.Coordinator
	vol             *volume.Volume
	closed          bool
	term            coordinator.Options
	options         volume.Options
	remote          bool                             // acts as a remote node
	wrapCoordinator func(*node) protocol.Coordinator // may be nil
	closeWire       func()                           // set by connectOverWire
}

// nodeOption changes a node before it starts.
type nodeOption func(*node)

// wrapLanes wraps each of the engine's lanes, for all I/O of the node.
func wrapLanes(wrap func(i int, r *uring.Ring) volume.Lane) nodeOption {
	return func(n *node) {
		n.options.Lanes, n.term.Lanes = nil, nil
		for i := range n.engine.Rings() {
			l := wrap(i, n.engine.Ring(i))
			n.options.Lanes, n.term.Lanes = append(n.options.Lanes, l), append(n.term.Lanes, l)
		}
	}
}

// wrapRemoteLanes makes the node remote and wraps its lanes, but not the coordinator's.
func wrapRemoteLanes(wrap func(i int, r *uring.Ring) volume.Lane) nodeOption {
	return func(n *node) {
		wrapLanes(wrap)(n)
		n.remote, n.term.Lanes = true, nil
	}
}

// scratchDevice returns a formatted loop device.
func scratchDevice(t testing.TB, fs filesystem.Type, size int64) *loopdev.Loop {
	t.Helper()
	l := loopdev.Scratch(t, size, loopdev.Options{})
	formatDevice(t, l.Path, fs)
	return l
}

func formatDevice(t testing.TB, path string, fs filesystem.Type) {
	t.Helper()
	d, err := device.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer d.Close()
	if err := filesystem.Format(ctx, d, filesystem.FormatOptions{FS: fs, Force: true}); err != nil {
		t.Fatal(err)
	}
}

// start opens the volume on the device at path.
func start(t testing.TB, path string, epoch uint64, settings ...nodeOption) *node {
	t.Helper()
	return startWithGrace(t, path, epoch, 0, settings...)
}

// startWithGrace is start with the engine's Options.Grace.
func startWithGrace(t testing.TB, path string, epoch uint64, grace time.Duration, settings ...nodeOption) *node {
	t.Helper()
	n := &node{t: t}
	var err error
	if n.dev, err = device.Open(path); err != nil {
		t.Fatal(err)
	}
	engine := uring.Options{Rings: 2, PoolBytes: 32 * mib, Deadline: 5 * time.Second, Grace: grace, Log: discardLogger()}
	if n.engine, err = uring.Open(engine); err != nil {
		t.Fatal(err)
	}
	n.term = coordinator.Options{Epoch: epoch, RecallTimeout: 10 * time.Second, Log: discardLogger(), Engine: n.engine}
	n.options = volume.Options{Name: "Volume1", Device: n.dev, Engine: n.engine,
		Redirected: 20 * time.Second, Probe: 50 * time.Millisecond, Log: discardLogger()}
	n.remote, n.term.SharedKernel = overWire, redirected
	for _, s := range settings {
		s(n)
	}
	if n.coord, err = coordinator.Open(ctx, n.dev, n.term); err != nil {
		t.Fatal(err)
	}
	n.options.Coordinator = n.coord
	if n.remote {
		n.connectOverWire()
	}
	if n.wrapCoordinator != nil {
		n.options.Coordinator = n.wrapCoordinator(n)
	}
	if n.vol, err = volume.Open(ctx, n.options); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.stop)
	return n
}

// stop shuts the node down cleanly. A second call does nothing.
func (n *node) stop() {
	if n.closed {
		return
	}
	n.closed = true
	if err := n.vol.Close(); err != nil {
		n.t.Error(err)
	}
	if n.closeWire != nil {
		n.closeWire()
	}
	if err := n.coord.Close(ctx); err != nil {
		n.t.Error(err)
	}
	limit, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	if used := n.engine.Pool().InUse(); used != 0 {
		n.t.Errorf("%d buffers leak", used)
	}
	if err := n.engine.Close(limit); err != nil {
		n.t.Error(err)
	}
	if err := n.dev.Close(); err != nil {
		n.t.Error(err)
	}
}

func (n *node) create(path string, size int64) *volume.Image {
	n.t.Helper()
	if err := n.vol.Create(ctx, path, protocol.CreateOptions{Size: size}); err != nil {
		n.t.Fatal(err)
	}
	return n.open(path)
}

func (n *node) open(path string) *volume.Image {
	n.t.Helper()
	im, err := n.vol.OpenImage(ctx, path)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { im.Close(ctx) })
	return im
}

// deviceCounters returns how much a block device has read and written, from sysfs.
func deviceCounters(t testing.TB, path string) (read, written int64) {
	t.Helper()
	b, err := os.ReadFile("/sys/block/" + strings.TrimPrefix(path, "/dev/") + "/stat")
	if err != nil {
		t.Fatal(err)
	}
	f := strings.Fields(string(b))
	read, _ = strconv.ParseInt(f[2], 10, 64)
	written, _ = strconv.ParseInt(f[6], 10, 64)
	return read, written
}

func forEachFileSystem(t *testing.T, fn func(t *testing.T, fs filesystem.Type)) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) { fn(t, fs) })
	}
}

func pattern(n int, seed byte) []byte {
	p := make([]byte, n)
	for i := range p {
		p[i] = byte(i*7) ^ byte(i>>8) ^ seed
	}
	return p
}

func write(t testing.TB, im *volume.Image, p []byte, off int64) {
	t.Helper()
	if n, err := im.WriteAt(p, off); err != nil || n != len(p) {
		t.Fatalf("write %d at %d: %d, %v", len(p), off, n, err)
	}
}

func read(t testing.TB, im *volume.Image, off int64, n int) []byte {
	t.Helper()
	p := make([]byte, n)
	if m, err := im.ReadAt(p, off); err != nil || m != n {
		t.Fatalf("read %d at %d: %d, %v", n, off, m, err)
	}
	return p
}
