package snapshot

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/coordinator/internal/catalog"
	"lunar/datapath/coordinator/internal/chain"
	"lunar/datapath/coordinator/internal/effect"
	"lunar/datapath/coordinator/internal/reflink"
	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// MaxQuiesce bounds how long a snapshot pauses the I/O of its images before it gives up.
const MaxQuiesce = 10 * time.Second

// maxResumeWait bounds how long a snapshot that has its instant keeps the namespace locked for the
// layouts of its images, which take longer the more extents they have.
const maxResumeWait = 10 * time.Millisecond

// heldImage is an open image with its clones or points, one for each name that it has in the snapshot.
type heldImage struct {
	im     Image
	clones []*reflink.Clone
	points []*chain.Pending
}

// awaitChanges returns nil if none of the images at paths is being changed, as by an UNMAP of all of it.
// Else it waits for that as RepeatAfter does, but only once, since changes may never cease.
func (s *snapshotBuilder) awaitChanges(ctx context.Context, paths []string) error {
	busy := s.mgr.host.Changing(paths)
	if s.waited || len(busy) == 0 {
		return nil
	}
	s.waited = true
	return s.mgr.vol.RepeatAfter(func() error {
		ctx, cancel := context.WithTimeout(ctx, MaxQuiesce)
		defer cancel()
		for _, im := range busy {
			err := im.AwaitChanges(ctx)
			if err != nil && !errors.Is(err, filesystem.ErrNotFound) { // closed meanwhile
				return catalog.Explain(im.Name(), "hold", err)
			}
		}
		return nil
	})
}

// startClones starts all clones at one instant. Closed images stay closed, since the caller holds
// NamesMu.
func (s *snapshotBuilder) startClones(ctx context.Context) error {
	var open []*heldImage
	held := func(id protocol.ImageID) *heldImage {
		im := s.mgr.host.Writable(id)
		if im == nil {
			return nil
		}
		i := slices.IndexFunc(open, func(h *heldImage) bool { return h.im == im })
		if i < 0 {
			i = len(open)
			open = append(open, &heldImage{im: im})
		}
		return open[i]
	}
	for _, k := range s.made.clones {
		if h := held(k.From); h != nil {
			h.clones = append(h.clones, k)
		} else if err := k.Start(); err != nil {
			return catalog.Explain(k.Source.Name(), "share", err)
		}
	}
	for _, p := range s.points {
		if h := held(p.source.ID); h != nil {
			h.points = append(h.points, p.Pending)
		} else {
			p.Start(p.source.Size)
		}
	}
	if len(open) > 0 {
		return s.quiesce(ctx, open)
	}
	if s.taken.IsZero() {
		s.taken = time.Now()
	}
	return nil
}

// quiesce gives each open image its own goroutine, and these synchronize twice. No image is recalled
// before all have acquired their range, so direct I/O continues until then. No image resumes before
// all have been returned: that is the snapshot's instant. Nothing needs to be durable yet: nodes get
// back only a subset of their rights, and a crash discards the snapshot, which has no name yet.
func (s *snapshotBuilder) quiesce(ctx context.Context, open []*heldImage) error {
	if len(open) > 1 { // a copy holds one image while it waits for another
		defer s.mgr.host.ExcludeCopies()()
	}
	ctx, cancel := context.WithTimeout(ctx, MaxQuiesce)
	defer cancel()
	h := newQuiesceGroup(len(open))
	began := time.Now()
	var all sync.WaitGroup
	for _, m := range open {
		all.Go(func() { h.abort(m.startClones(ctx, h)) })
	}
	s.mgr.term.Go(func() {
		all.Wait()
		h.paused = time.Since(began)
		close(h.resumed)
	})
	select {
	case <-h.started.ended: // nothing can fail any more
	case <-h.aborted:
		<-h.resumed
		return h.err
	}
	limit := time.NewTimer(maxResumeWait)
	defer limit.Stop()
	select {
	case <-h.resumed:
		s.taken, s.paused = h.instant, h.paused
	case <-limit.C:
		s.taken, s.paused, s.resuming = h.instant, time.Since(began), h
	}
	return nil
}

// awaitResume waits without NamesMu for the images that quiesce has left paused, and corrects the
// snapshot's record of the pause.
func (s *snapshotBuilder) awaitResume() {
	mgr, h := s.mgr, s.resuming
	if h == nil {
		return
	}
	_ = mgr.vol.WithoutNames(func() error { <-h.resumed; return nil })
	if mgr.vol.Snapshots.CorrectHold(s.name, s.set, s.taken, h.paused) == nil {
		s.paused = h.paused
	}
}

// startClones pauses the image's I/O until the snapshot's instant.
func (m *heldImage) startClones(ctx context.Context, h *quiesceGroup) error {
	arrive := func() error { return h.acquired.arrive(ctx, h) }
	err := m.im.ChangeAll(ctx, arrive, func() (_ effect.Kind, err error) {
		if err := h.recalled.arrive(ctx, h); err != nil {
			return effect.None, err
		}
		did := effect.Shared
		if len(m.points) > 0 {
			did = effect.Revoked
			err = m.im.StartPoints(m.points)
		}
		for _, k := range m.clones {
			if k.IsPledged() {
				err = errors.Join(err, m.im.KeepTimes())
			}
			err = errors.Join(err, k.Start())
		}
		if err == nil {
			h.started.pass()
		}
		return did, err
	})
	return catalog.Explain(m.im.Name(), "hold", err)
}

// quiesceGroup synchronizes the images of one snapshot.
type quiesceGroup struct {
	acquired, recalled, started syncPoint
	instant                     time.Time // when all images had been returned

	resumed chan struct{} // closed when no image is held any more
	paused  time.Duration // set before that

	once    sync.Once
	aborted chan struct{} // closed when an image has failed
	err     error         // set before aborted is closed
}

func newQuiesceGroup(n int) *quiesceGroup {
	h := &quiesceGroup{aborted: make(chan struct{}), resumed: make(chan struct{})}
	h.acquired.init(n, func() {})
	h.recalled.init(n, func() { h.instant = time.Now() })
	h.started.init(n, func() {})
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

// pass arrives, and does not wait.
func (m *syncPoint) pass() {
	if m.missing.Add(-1) == 0 {
		m.then()
		close(m.ended)
	}
}

// arrive waits for the others.
func (m *syncPoint) arrive(ctx context.Context, h *quiesceGroup) error {
	m.pass()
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
		return fmt.Errorf("I/O could not be paused on all images at once: %w: %w", unix.ETIMEDOUT, ctx.Err())
	}
}
