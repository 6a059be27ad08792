package outages

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/eventually"
)

// hosts runs verifying writers through real initiators.
type hosts struct {
	t   *testing.T
	ctx context.Context //nolint:containedctx // of the test, whose helpers all need it
	lab *lab.Lab

	firstBlock int64
	writers    []*hostWriter
	stopping   chan struct{}
}

func newHosts(ctx context.Context, t *testing.T, l *lab.Lab, firstBlock int64) *hosts {
	return &hosts{t: t, ctx: ctx, lab: l, firstBlock: firstBlock, stopping: make(chan struct{})}
}

func (h *hosts) start(name string, d hostDisk, pace time.Duration) {
	h.startWriter(&hostWriter{name: name, disk: d, blocks: blocksPerWriter, pace: pace})
}

func (h *hosts) startWriter(w *hostWriter) {
	const stride = 4 << 20 / blockSize
	w.first, w.ended = h.firstBlock+int64(len(h.writers))*stride, make(chan struct{})
	h.writers = append(h.writers, w)
	go w.run(h.stopping)
}

func (h *hosts) await(w *hostWriter, done func() bool) {
	h.t.Helper()
	eventually.True(h.t, w.name+" continue", func() bool {
		select {
		case <-w.ended:
			h.t.Fatalf("%s: %v", w.name, w.err)
		default:
		}
		return done()
	})
}

// awaitWrites waits until each writer has completed n more writes, and returns the name of the last.
func (h *hosts) awaitWrites(n int64) (slowest string) {
	h.t.Helper()
	var want []int64
	for _, w := range h.writers {
		want = append(want, w.written.Load()+n)
	}
	for i, w := range h.writers {
		h.await(w, func() bool {
			if w.written.Load() < want[i] {
				slowest = w.name
				return false
			}
			return true
		})
	}
	return slowest
}

// awaitResumed returns a time by which each of the writers had a write acknowledged after back.
func (h *hosts) awaitResumed(back time.Time, writers []*hostWriter) (resumed time.Time, slowest string) {
	h.t.Helper()
	for _, w := range writers {
		h.await(w, func() bool { last := w.last.Load(); return last != nil && last.After(back) })
		if last := *w.last.Load(); last.After(resumed) {
			resumed, slowest = last, w.name
		}
	}
	return resumed, slowest
}

// stop ends the writers, which must have had no error.
func (h *hosts) stop() {
	close(h.stopping)
	for _, w := range h.writers {
		<-w.ended
		labtest.Check(h.t, w.err)
	}
}

// hostWriter writes numbered patterns to a few blocks in turn. It checks each block before it overwrites it, so that a
// lost or late write is noticed.
type hostWriter struct {
	name   string
	disk   hostDisk
	first  int64 // block
	blocks int64
	pace   time.Duration

	written atomic.Int64
	last    atomic.Pointer[time.Time] // when the latest write was acknowledged
	err     error                     // valid after ended is closed
	ended   chan struct{}
}

const blocksPerWriter = 2 // by default

func (w *hostWriter) place(n int64) (block int64, pattern byte) {
	return w.first + n%w.blocks, byte(n%255 + 1)
}

func (w *hostWriter) run(stop <-chan struct{}) {
	defer close(w.ended)
	for n := int64(0); ; n++ {
		if n >= w.blocks {
			if w.err = w.disk.check(w.place(n - w.blocks)); w.err != nil {
				return
			}
		}
		time.Sleep(w.pace / 2) // so that an outage may meet either command first
		if w.err = w.disk.write(w.place(n)); w.err != nil {
			return
		}
		w.last.Store(new(time.Now()))
		w.written.Add(1)
		select {
		case <-stop:
			return
		case <-time.After(w.pace / 2):
		}
	}
}

// verify checks the last acknowledged content of each block through another disk.
func (w *hostWriter) verify(d hostDisk) error {
	for n := w.written.Load() - w.blocks; n < w.written.Load(); n++ {
		if err := d.check(w.place(n)); err != nil {
			return fmt.Errorf("%s: %w", w.name, err)
		}
	}
	return nil
}
