package volume

import (
	"context"
	"sync"
	"sync/atomic"

	"lunar/datapath/device"
	"lunar/datapath/uring"
)

// deviceWriter holds the device open for direct writes to sectors that a remote coordinator has
// granted. It opens it on first use, and never while this node has the volume mounted or is about
// to: some kernels refuse to mount a device that is open for writing.
type deviceWriter struct {
	v    *Volume
	file atomic.Pointer[uring.File]

	mu      sync.Mutex // guards the fields below; held while the device is opened or closed
	dev     *device.Device
	allowed bool
	wanted  atomic.Bool // a write needed it
	opening atomic.Bool // a worker has been asked to open it
}

// use returns the file to write to. If it returns nil, the caller redirects the write, and a worker
// opens the device for later ones. Called on lanes.
func (w *deviceWriter) use() *uring.File {
	if f := w.file.Load(); f != nil {
		return f
	}
	if w.wanted.CompareAndSwap(false, true) {
		w.v.monitor.scheduleRetry()
	}
	return nil
}

// allow permits or forbids opening the device.
func (w *deviceWriter) allow(on bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.allowed = on
}

// open opens the device if that is allowed. Called by a worker.
func (w *deviceWriter) open() {
	defer w.opening.Store(false)
	w.mu.Lock()
	defer w.mu.Unlock()
	defer w.wanted.Store(false)
	if !w.allowed || w.file.Load() != nil {
		return
	}
	v := w.v
	f, err := w.dev.Writer()
	if err == nil {
		var file *uring.File
		if file, err = v.opts.Engine.Register(int(f.Fd())); err == nil {
			w.file.Store(file)
			return
		}
	}
	w.allowed = false // until another coordinator comes
	v.opts.Log.Warn("cannot write to the device directly; redirecting writes to the coordinator",
		"volume", v.opts.Name, "err", err)
}

// close closes the device for writing until the next allow.
func (w *deviceWriter) close() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.allowed = false
	return w.closeFile()
}

// replace directs later writes to dev. The volume must not be mounted on this node.
func (w *deviceWriter) replace(dev *device.Device) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	err := w.closeFile()
	w.dev, w.allowed = dev, true
	return err
}

// closeFile closes the descriptor. The caller holds mu.
func (w *deviceWriter) closeFile() error {
	f := w.file.Swap(nil)
	if f == nil {
		return nil
	}
	if err := f.Close(); err != nil {
		return err
	}
	return w.dev.StopWriting()
}

// ReleaseDevice prepares this node to mount the volume. It waits for direct I/O on the device, and
// none starts until another node is coordinator. I/O waits for the next Follow. An error leaves
// everything as it was.
func (v *Volume) ReleaseDevice(ctx context.Context) error {
	defer v.Resume(InitialisingLayout)
	if err := v.Suspend(ctx, InitialisingLayout); err != nil {
		return err
	}
	return v.writer.close()
}
