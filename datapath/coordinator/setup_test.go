package coordinator_test

import (
	"context"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"lunar/datapath/coordinator"
	"lunar/datapath/device"
	"lunar/datapath/device/loopdev"
	"lunar/datapath/filesystem"
	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/datapath/uring"
	"lunar/internal/eventually"
)

var ctx = context.Background()

var fileSystems = []filesystem.Type{filesystem.XFS, filesystem.Ext4}

// volume is a mounted scratch volume.
type volume struct {
	*coordinator.Coordinator
	dev    *device.Device
	path   string
	engine *uring.Engine
	unit   *atomic.Int64 // of allocation; 0 for the default

	newFormat *atomic.Bool // the next snapshot is a copy-before-write snapshot
}

func openDevice(t testing.TB, path string) *device.Device {
	t.Helper()
	d, err := device.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { d.Close() })
	return d
}

// deviceMu keeps the mkfs of one parallel test from starting while another formats or mounts. Until
// its exec, a child holds copies of all descriptors, so the other test's device could look busy.
//
// Tests that start other programs, or that depend on short timeouts, do not run in parallel. Neither do tests that
// need the space of a deleted file at once: such a child can keep the file open.
var deviceMu sync.Mutex

func format(t testing.TB, fs filesystem.Type, size int64, o loopdev.Options) *device.Device {
	t.Helper()
	d := openDevice(t, loopdev.Scratch(t, size, o).Path)
	deviceMu.Lock()
	defer deviceMu.Unlock()
	if err := filesystem.Format(ctx, d, filesystem.FormatOptions{FS: fs}); err != nil {
		t.Fatal(err)
	}
	return d
}

// shortWait is a time of the coordinator that a test waits for. A busy machine does the steps before
// it in time.
const shortWait = 3 * time.Second

func mountAt(t testing.TB, d *device.Device, epoch uint64) *volume {
	t.Helper()
	return mountWith(t, d, coordinator.Options{Epoch: epoch, Quiet: time.Millisecond})
}

// newEngine opens a small engine. It is closed after what is opened later.
func newEngine(t testing.TB, o uring.Options) *uring.Engine {
	t.Helper()
	o.PoolBytes, o.Sockets, o.Files = mib, 16, 256
	engine, err := uring.Open(o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := engine.Close(ctx); err != nil {
			t.Error(err)
		}
	})
	return engine
}

// mountWith mounts a volume as a node does: with an engine.
func mountWith(t testing.TB, d *device.Device, o coordinator.Options) *volume {
	t.Helper()
	if o.Log == nil {
		o.Log = slog.New(slog.DiscardHandler)
	}
	if o.Engine == nil {
		o.Engine = newEngine(t, uring.Options{})
	}
	unit := new(atomic.Int64)
	o.AllocationUnit = unit.Load
	newFormat := new(atomic.Bool)
	if o.CopyBeforeWrite == nil {
		o.CopyBeforeWrite = newFormat.Load
	}
	deviceMu.Lock()
	c, err := coordinator.Open(ctx, d, o)
	deviceMu.Unlock()
	if err != nil {
		t.Fatal(err)
	}
	v := &volume{Coordinator: c, dev: d, path: d.Path, engine: o.Engine, unit: unit, newFormat: newFormat}
	t.Cleanup(func() { c.Close(ctx) })
	return v
}

func scratch(t testing.TB, fs filesystem.Type) *volume {
	return mountAt(t, format(t, fs, 400<<20, loopdev.Options{}), 1)
}

// holder records recalls and grants, like a remote node without I/O.
type holder struct {
	mu      sync.Mutex
	view    *protocol.View
	recalls []protocol.Recall
	refuse  error

	onRecall func(protocol.Recall) // may be nil
}

func (h *holder) Recall(_ context.Context, r protocol.Recall) (err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.recalls = append(h.recalls, r)
	if h.onRecall != nil {
		h.onRecall(r)
	}
	if h.refuse != nil {
		return h.refuse
	}
	h.view, err = h.view.Recalled(r)
	return err
}

func (h *holder) Publish(g protocol.Grant) {
	h.mu.Lock()
	defer h.mu.Unlock()
	next, err := h.view.Granted(g)
	if err != nil {
		panic(err)
	}
	h.view = next
}

func (h *holder) layout() *layout.Layout {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.view.Layout
}

// attachedImage is an image that a holder has open.
type attachedImage struct {
	*holder
	v    *volume
	call protocol.Call
	id   protocol.HolderID
}

// meta returns the Meta of a new namespace change.
func (v *volume) meta() protocol.Meta {
	return protocol.Meta{Key: protocol.NewKey(), Epoch: v.Epoch()}
}

func (v *volume) attach(t testing.TB, path string) *attachedImage {
	t.Helper()
	o, err := v.tryAttach(path)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { v.Detach(ctx, o.call, o.id) })
	return o
}

// tryAttach is attach for a caller that expects errors, and that closes the image or hands over.
func (v *volume) tryAttach(path string) (*attachedImage, error) { return v.tryAttachAs("n1", path) }

func (v *volume) tryAttachAs(node protocol.NodeID, path string) (*attachedImage, error) {
	h := &holder{}
	h.mu.Lock() // a recall that comes before the view is there waits for it
	defer h.mu.Unlock()
	g, id, err := v.Attach(ctx, node, path, h)
	if err != nil {
		return nil, err
	}
	h.view, err = protocol.NewView(g)
	return &attachedImage{holder: h, v: v, call: g.Call, id: id}, err
}

func (v *volume) image(t testing.TB, path string, size int64) *attachedImage {
	t.Helper()
	if err := v.Create(ctx, v.meta(), path, protocol.CreateOptions{Size: size}); err != nil {
		t.Fatal(err)
	}
	return v.attach(t, path)
}

// granted redirects reads at off until the holder is granted that range.
func (o *attachedImage) granted(t testing.TB, off int64) *layout.Layout {
	t.Helper()
	back := make(chan struct{}, 1)
	k := o.v.Carrier(o.call, protocol.AnyLane, func([]*protocol.Transfer) { back <- struct{}{} })
	eventually.True(t, "a grant", func() bool {
		if e, _ := o.layout().At(off); e.State != layout.Withheld {
			return true
		}
		o.v.Settle()
		need := &protocol.Transfer{Buf: aligned(make([]byte, 512)), Off: off &^ 511}
		if len(k.Start([]*protocol.Transfer{need})) == 0 {
			<-back
		}
		return false
	})
	return o.layout()
}

// grantedAll is granted for all of the image.
func (o *attachedImage) grantedAll(t testing.TB) *layout.Layout {
	t.Helper()
	for off := int64(0); off < o.layout().Size(); off += protocol.Region {
		o.granted(t, off)
	}
	return o.layout()
}

// recalled returns how many recalls there were so far.
func (h *holder) recalled() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.recalls)
}

// waits returns how many recalls have not ended.
func (h *holder) waits() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.view.Recalls()
}

// refuses makes the holder answer recalls with err.
func (h *holder) refuses(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.refuse = err
}

func (o *attachedImage) write(t testing.TB, p []byte, off int64) {
	t.Helper()
	if err := o.v.Write(ctx, o.call, p, off, false); err != nil {
		t.Fatal(err)
	}
}

func (o *attachedImage) read(t testing.TB, off int64, n int) []byte {
	t.Helper()
	p := make([]byte, n)
	if err := o.v.Read(ctx, o.call, p, off); err != nil {
		t.Fatal(err)
	}
	return p
}

// eachFileSystem runs a test on both file systems.
func eachFileSystem(t *testing.T, fn func(t *testing.T, v *volume)) {
	for _, fs := range fileSystems {
		t.Run(string(fs), func(t *testing.T) { fn(t, scratch(t, fs)) })
	}
}

// pattern returns n bytes that repeat every 64 KiB. The slice is private until it is returned, so
// the race detector need not check each byte.
//
//go:norace
func pattern(n int, seed byte) []byte {
	const period = 64 << 10
	p := make([]byte, n)
	for i := range min(n, period) {
		p[i] = byte(i*7) ^ byte(i>>8) ^ seed
	}
	for at := period; at < n; at *= 2 {
		copy(p[at:], p[:at])
	}
	return p
}
