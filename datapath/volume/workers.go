package volume

import (
	"lunar/datapath/uring"
	"lunar/internal/fairpool"
)

// workerPool runs blocking functions, a bounded number at a time. A slow image leaves workers for the others.
type workerPool struct{ pool *fairpool.Pool[*Image] }

func newWorkers(n int) *workerPool { return &workerPool{fairpool.New[*Image](n)} }

// run queues a function of the volume itself.
func (w *workerPool) run(fn func()) { w.runFor(nil, fn) }

// runFor queues a function of an image. Options.Queue bounds these functions.
func (w *workerPool) runFor(im *Image, fn func()) {
	w.pool.Run(im, fn)
	uring.Delegate()
}

// stop waits until all queued functions have run. run must not be called afterwards.
func (w *workerPool) stop() { w.pool.Wait() }
