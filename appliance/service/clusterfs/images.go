package clusterfs

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"lunar/appliance/node/throttle"
)

// volumePath is the location of a file. The coordinator refuses to move an open image.
type volumePath struct{ volume, path string }

// imageTable holds the images that are open on this node. All handles of an image share one entry.
type imageTable struct {
	tree      Tree
	limits    *throttle.Limiter
	waitLimit time.Duration // for a busy image

	mu     sync.Mutex // guards what follows; held briefly
	open   map[volumePath]*openImage
	closed bool
}

// openImage is an image with its reference count and locks.
type openImage struct {
	volumePath
	refs  int // guarded by imageTable.mu
	locks fileLocks
	limit *throttle.FileLimit // set with the first image

	modified  atomic.Bool  // it was written since its modification time was set
	directEnd atomic.Int64 // its size after this node's last append with O_DIRECT
	appends   appendOrder  // of those without O_DIRECT

	ioMu    sync.RWMutex // read-locked during I/O, write-locked to open or close
	image   Image        // nil if not open
	openErr error        // why it is not open
}

// closeLimit bounds the wait for an image to close.
const closeLimit = 90 * time.Second

// acquire opens or shares the image at p. The caller must release it.
func (fs *imageTable) acquire(ctx context.Context, p volumePath) (*openImage, error) {
	f, first, err := fs.addRef(p)
	if err != nil {
		return nil, err
	}
	if first {
		f.limit = fs.limits.OpenFile(p.volume, p.path)
		f.image, f.openErr = fs.tree.Open(ctx, p.volume, p.path)
		f.ioMu.Unlock()
	}
	f.ioMu.RLock()
	err = f.openErr
	f.ioMu.RUnlock()
	if err != nil {
		return nil, errors.Join(err, fs.release(ctx, f))
	}
	return f, nil
}

// addRef takes a reference to the image at p. The first caller gets it locked and must open it.
func (fs *imageTable) addRef(p volumePath) (f *openImage, first bool, err error) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if fs.closed {
		return nil, false, fmt.Errorf("the namespace is being unmounted: %w", syscall.ENXIO)
	}
	if f = fs.open[p]; f != nil {
		f.refs++
		return f, false, nil
	}
	f = &openImage{volumePath: p, refs: 1}
	f.ioMu.Lock()
	fs.open[p] = f
	return f, true, nil
}

// find takes a reference to the image at p, or returns nil if it is not open.
func (fs *imageTable) find(p volumePath) *openImage {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	f := fs.open[p]
	if f != nil {
		f.refs++
	}
	return f
}

func (fs *imageTable) release(ctx context.Context, f *openImage) error {
	fs.mu.Lock()
	f.refs--
	last := f.refs == 0
	if last && fs.open[f.volumePath] == f {
		delete(fs.open, f.volumePath)
	}
	fs.mu.Unlock()
	if !last {
		return nil
	}
	f.limit.Close()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeLimit)
	defer cancel()
	return f.close(ctx)
}

// close closes the image. Later I/O fails.
func (f *openImage) close(ctx context.Context) error {
	f.ioMu.Lock()
	defer f.ioMu.Unlock()
	if f.image == nil {
		return nil
	}
	err := f.image.Close(ctx)
	f.image, f.openErr = nil, fmt.Errorf("image %s: the namespace has closed it: %w", f.path, syscall.EIO)
	return err
}

// closeAll closes the images that programs still have open.
func (fs *imageTable) closeAll(ctx context.Context) error {
	fs.mu.Lock()
	fs.closed = true
	var all []*openImage
	for _, f := range fs.open {
		all = append(all, f)
	}
	fs.mu.Unlock()
	var errs []error
	for _, f := range all {
		errs = append(errs, f.locks.releaseAll(ctx), f.close(ctx))
	}
	return errors.Join(errs...)
}

// withImage calls fn and keeps the image open until it returns.
func (f *openImage) withImage(fn func(Image) error) error {
	f.ioMu.RLock()
	defer f.ioMu.RUnlock()
	if f.image == nil {
		return f.openErr
	}
	return fn(f.image)
}

func (f *openImage) size() (n int64, err error) {
	err = f.withImage(func(im Image) error { n = im.Size(); return nil })
	return n, err
}

// keepModTime keeps the writes so far from replacing a time that a program is about to set, as `cp -p` does.
func (fs *imageTable) keepModTime(p volumePath) {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	if f := fs.open[p]; f != nil {
		f.modified.Store(false)
	}
}

// resize sets the size of the image at p, whether it is open here or not.
func (fs *imageTable) resize(ctx context.Context, p volumePath, size int64) (err error) {
	f := fs.find(p)
	if f == nil {
		return fs.retryBusy(func() error { return fs.tree.Resize(ctx, p.volume, p.path, size) })
	}
	defer func() { err = errors.Join(err, fs.release(ctx, f)) }()
	f.appends.reset()
	return fs.retryBusy(func() error {
		err := fs.tree.Resize(ctx, p.volume, p.path, size)
		if now, _ := f.size(); errno(err) == syscall.EBUSY && size < now {
			return fs.shrink(ctx, f, size)
		}
		return err
	})
}

// shrink closes, resizes and reopens the image, because the coordinator does not shrink an open
// one. It returns EBUSY if the image is also open elsewhere.
func (fs *imageTable) shrink(ctx context.Context, f *openImage, size int64) error {
	f.ioMu.Lock()
	defer f.ioMu.Unlock()
	if f.image == nil {
		return f.openErr
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeLimit)
	defer cancel()
	if err := f.image.Close(ctx); err != nil {
		return err
	}
	err := fs.tree.Resize(ctx, f.volume, f.path, size)
	if f.image, f.openErr = fs.tree.Open(ctx, f.volume, f.path); f.openErr != nil {
		f.image = nil
	}
	return errors.Join(err, f.openErr)
}

// How long an operation waits for a busy image, and how often it retries. The kernel reports a
// close(2) after the call has returned, so closing and then deleting would otherwise fail.
const (
	busyWaitLimit = time.Second
	busyPeriod    = 10 * time.Millisecond
)

// retryBusy repeats try while it returns EBUSY, up to the wait limit.
func (fs *imageTable) retryBusy(try func() error) error {
	until := time.Now().Add(fs.waitLimit)
	for {
		err := try()
		if err == nil || errno(err) != syscall.EBUSY || time.Now().After(until) {
			return err
		}
		time.Sleep(busyPeriod)
	}
}
