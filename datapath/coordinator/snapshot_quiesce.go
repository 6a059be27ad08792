package coordinator

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// maxQuiesce bounds how long a snapshot pauses the I/O of its images before it gives up.
const maxQuiesce = 10 * time.Second

// take clones all images into the snapshot's files as they are at one instant.
//
// Each open image has its own goroutine, and these synchronize twice. No image is recalled before
// all have acquired their range, so direct I/O continues until then. No image resumes before all
// have been returned: that is the snapshot's instant. Their blocks are cloned afterwards.
// Nothing needs to be durable yet: nodes get back only a subset of their rights, and a crash
// discards the snapshot, which has no name yet.
func (s *snapshotBuilder) take(ctx context.Context) error {
	var open, links []*snapshotImage
	targets := map[*image]*os.File{}
	for _, m := range s.images {
		switch {
		case m.im == nil: // it stays closed, since the caller holds namesMu
			if err := s.c.fs.CloneFile(m.target, m.source); err != nil {
				return explain(m.path, "share", err)
			}
		case targets[m.im] != nil: // a hard link: an image can be held only once
			links = append(links, m)
		default:
			m.clone, targets[m.im] = &liveClone{im: m.im, target: m.target}, m.target
			open = append(open, m)
		}
	}
	s.taken = time.Now()
	if len(open) == 0 {
		return nil
	}
	if err := s.startClones(ctx, open); err != nil {
		return err
	}
	protocol.ReportInstant(ctx)
	for _, m := range open {
		if err := m.clone.finish(); err != nil {
			return explain(m.path, "share", err)
		}
		m.clone.stop()
	}
	for _, m := range links {
		if err := s.c.fs.CloneFile(m.target, targets[m.im]); err != nil {
			return explain(m.path, "share", err)
		}
	}
	return nil
}

func (s *snapshotBuilder) startClones(ctx context.Context, open []*snapshotImage) error {
	if len(open) > 1 { // a copy holds one image while it waits for another
		s.c.multiImageMu.Lock()
		defer s.c.multiImageMu.Unlock()
	}
	ctx, cancel := context.WithTimeout(ctx, maxQuiesce)
	defer cancel()
	h := newQuiesceGroup(len(open))
	began := time.Now()
	var all sync.WaitGroup
	for _, m := range open {
		all.Go(func() { h.abort(m.startClone(ctx, h)) })
	}
	all.Wait()
	s.taken, s.paused = h.instant, time.Since(began)
	return h.err
}

// startClone pauses the image's I/O until the snapshot's instant.
func (m *snapshotImage) startClone(ctx context.Context, h *quiesceGroup) error {
	arrive := func() error { return h.acquired.arrive(ctx, h) }
	err := m.im.changeAfter(ctx, &protocol.Op{Range: protocol.Everywhere}, arrive, func() (mappingEffect, error) {
		if err := h.recalled.arrive(ctx, h); err != nil {
			return effectNone, err
		}
		return m.clone.start()
	})
	return explain(m.path, "hold", err)
}

// quiesceGroup synchronizes the images of one snapshot.
type quiesceGroup struct {
	acquired, recalled syncPoint
	instant            time.Time // when all images had been returned

	once    sync.Once
	aborted chan struct{} // closed when an image has failed
	err     error         // set before aborted is closed
}

func newQuiesceGroup(n int) *quiesceGroup {
	h := &quiesceGroup{aborted: make(chan struct{})}
	h.acquired.init(n, func() {})
	h.recalled.init(n, func() { h.instant = time.Now() })
	return h
}

// abort releases the other images if err is not nil.
func (h *quiesceGroup) abort(err error) {
	if err != nil {
		h.once.Do(func() { h.err = err; close(h.aborted) })
	}
}

// syncPoint blocks goroutines until all have arrived.
type syncPoint struct {
	missing atomic.Int64
	ended   chan struct{}
	then    func() // run by the last to arrive
}

func (m *syncPoint) init(n int, then func()) {
	m.missing.Store(int64(n))
	m.ended, m.then = make(chan struct{}), then
}

// arrive waits for the others.
func (m *syncPoint) arrive(ctx context.Context, h *quiesceGroup) error {
	if m.missing.Add(-1) == 0 {
		m.then()
		close(m.ended)
	}
	select {
	case <-m.ended:
		return nil
	default:
	}
	select {
	case <-m.ended:
		return nil
	case <-h.aborted:
		return h.err
	case <-ctx.Done():
		return fmt.Errorf("not all images could be held at once: %w: %w", unix.ETIMEDOUT, ctx.Err())
	}
}
