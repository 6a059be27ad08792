package volume

import (
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/protocol"
)

// Follow switches to a new coordinator's term, or resumes one after Orphan. It claims the locks of
// this node's programs, attaches every open image, and acknowledges the term. Direct I/O continues
// under the previous layouts. Waiting calls resume as soon as their image is attached.
//
// An image that cannot be attached is paused and retried in the background; its I/O fails with
// ErrGone if its file no longer exists. protocol.ErrStale means that a later term is known. After
// any other error, call Follow again: the coordinator changes nothing until it has the
// acknowledgement.
func (v *Volume) Follow(ctx context.Context, c protocol.Coordinator) error {
	return v.FollowAndNotify(ctx, c, func() {})
}

// FollowAndNotify is Follow, and calls answered when c has answered for the first time, before it attaches the images.
func (v *Volume) FollowAndNotify(ctx context.Context, c protocol.Coordinator, answered func()) error {
	began := time.Now()
	t, images, err := v.beginTerm(ctx, c)
	if err != nil {
		return err
	}
	v.writer.allow(!isLocal(c))
	if err := v.callUntilAnswered(ctx, t, func(ctx context.Context) error { return v.claimLocks(ctx, t) }); err != nil {
		return fmt.Errorf("volume %s: claim locks in epoch %d: %w", v.opts.Name, t.epoch, err)
	}
	answered()
	errs := make([]error, len(images))
	queue := attachQueue{images: images}
	inParallel(len(images), func(i int) { errs[i] = queue.next().follow(ctx, t) })
	for _, err := range errs {
		if err != nil {
			return fmt.Errorf("volume %s: follow epoch %d: %w", v.opts.Name, t.epoch, err)
		}
	}
	if err := v.acknowledge(ctx, t); err != nil {
		return fmt.Errorf("volume %s: acknowledge epoch %d: %w", v.opts.Name, t.epoch, err)
	}
	v.hasFollowed.Store(true)
	v.SendDetaches(ctx, c)
	_, _ = v.Space(ctx) // learns whether I/O can be direct; later calls repeat it
	v.opts.Log.Info("coordinator followed", "volume", v.opts.Name, "epoch", t.epoch, "images", len(images), "took", time.Since(began))
	return nil
}

// HasFollowed reports whether a Follow has ever succeeded. The epoch does not tell, since Follow sets it first.
func (v *Volume) HasFollowed() bool { return v.hasFollowed.Load() }

// Orphan records that there is no coordinator. Direct I/O continues, but writes only for
// protocol.UnknownGrace. Other operations wait for the next Follow, for Options.Redirected at most.
func (v *Volume) Orphan() {
	v.mu.Lock()
	defer v.mu.Unlock()
	was := v.term.Load()
	was.abandonPrevious()
	if was.c != nil {
		v.vacate(false)
		v.opts.Log.Info("no coordinator", "volume", v.opts.Name, "epoch", was.epoch)
	}
}

// answerGrace is how long OrphanAfterAnswers lets I/O wait.
const answerGrace = 250 * time.Millisecond

// OrphanAfterAnswers is Orphan for a coordinator that may be handing over, and so completes the I/O that it has
// begun. A resent write would run twice, so I/O in flight waits for its answers: until the next Follow or Orphan, and for
// answerGrace at most. The call does not block.
func (v *Volume) OrphanAfterAnswers() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if was := v.term.Load(); was.c != nil {
		vacancy := newTerm(nil, was.epoch)
		vacancy.previous = was
		v.term.Store(vacancy)
		was.endAfterAnswers()
		time.AfterFunc(answerGrace, was.abandon)
		v.opts.Log.Info("no coordinator", "volume", v.opts.Name, "epoch", was.epoch)
	}
}

// beginTerm makes c the coordinator and returns the images open at that moment. Images opened later
// attach to c themselves.
func (v *Volume) beginTerm(ctx context.Context, c protocol.Coordinator) (*term, []*Image, error) {
	t := newTerm(c, c.Epoch())
	v.mu.Lock()
	defer v.mu.Unlock()
	was := v.term.Load()
	switch {
	case v.closed:
		return nil, nil, fmt.Errorf("volume %s: %w", v.opts.Name, ErrClosed)
	case t.epoch < was.epoch:
		return nil, nil, fmt.Errorf("volume %s: epoch %d after %d: %w", v.opts.Name, t.epoch, was.epoch, protocol.ErrStale)
	case t.epoch == 0:
		return nil, nil, fmt.Errorf("volume %s: a coordinator of epoch 0: %w", v.opts.Name, unix.EINVAL)
	}
	v.term.Store(t)
	was.end()
	v.stalls.follow(ctx, t)
	images := make([]*Image, 0, len(v.images))
	for _, im := range v.images {
		im.loseAllDelegations() // the new coordinator overwrites blocks once all nodes have called it
		images = append(images, im)
	}
	return t, images, nil
}

// SendDetaches detaches the images that were attached at c and closed without a coordinator, and forgets those of other
// coordinators. Call it before leaving c for good, or the other nodes' writes to these images wait for this node.
func (v *Volume) SendDetaches(ctx context.Context, c protocol.Coordinator) {
	v.mu.Lock()
	all := v.unsentDetaches
	v.unsentDetaches = nil
	v.mu.Unlock()
	inParallel(len(all), func(i int) {
		a := all[i]
		if a.epoch != c.Epoch() || a.coordinator != c {
			return
		}
		if err := c.Detach(ctx, a.call, a.holder); err != nil {
			v.opts.Log.Warn("image not closed at the coordinator", "image", a.im.path, "err", err)
		}
	})
}

// follow attaches an image under t. If it returns nil, no I/O uses an older view any more.
func (im *Image) follow(ctx context.Context, t *term) error {
	for {
		err := im.attach(ctx, t)
		switch {
		case err == nil:
			// The coordinator recalls only what it has granted itself, so no later recall waits
			// for I/O that was begun by an older layout.
			return im.drain(ctx, protocol.Everywhere, directIO)
		case t.hasEnded():
			return fmt.Errorf("image %s: the coordinator changed: %w", im.path, protocol.ErrStale)
		case ctx.Err() != nil:
			return err
		case isGone(err):
			return im.markGone(ctx, err)
		case !t.shouldRetry(err):
			im.v.opts.Log.Warn("cannot attach the image yet", "image", im.path, "epoch", t.epoch, "err", err)
			return im.invalidate(ctx)
		}
		wait := waitBudget{left: time.Hour}
		if err := wait.forTerm(ctx, t, retryInterval); err != nil {
			return err
		}
	}
}

// acknowledge reports to the coordinator that no I/O uses an older view.
func (v *Volume) acknowledge(ctx context.Context, t *term) error {
	return v.callUntilAnswered(ctx, t, func(ctx context.Context) error { return t.c.Acknowledge(ctx, v.opts.Node, t.epoch) })
}

// callUntilAnswered calls the coordinator of t until it answers.
func (v *Volume) callUntilAnswered(ctx context.Context, t *term, call func(context.Context) error) error {
	for {
		limited, done := t.begin(ctx)
		err := call(limited)
		done()
		if t.hasEnded() && err != nil {
			return fmt.Errorf("the coordinator changed: %w", protocol.ErrStale)
		}
		if !t.shouldRetry(err) || ctx.Err() != nil {
			return err
		}
		wait := waitBudget{left: time.Hour}
		if err := wait.forTerm(ctx, t, retryInterval); err != nil {
			return err
		}
	}
}

// maxParallelAttach bounds the images that are attached at the same time.
const maxParallelAttach = 16

// inParallel calls fn for 0 to n-1, several at a time, and waits.
func inParallel(n int, fn func(i int)) {
	next := make(chan int)
	var all sync.WaitGroup
	for range min(n, maxParallelAttach) {
		all.Go(func() {
			for i := range next {
				fn(i)
			}
		})
	}
	for i := range n {
		next <- i
	}
	close(next)
	all.Wait()
}

// knowsLaterThan reports whether a later term than epoch has begun here.
func (v *Volume) knowsLaterThan(epoch uint64) bool { return v.term.Load().epoch > epoch }

// Suspend pauses all I/O and waits for direct I/O in flight. If it returns nil, this node does not
// access the disk until Resume. If ctx ends first, no new I/O starts, but submitted I/O may still
// complete. Operations at the coordinator continue, since it decides whether to accept them.
func (v *Volume) Suspend(ctx context.Context, reason Reason) error {
	v.pause(reason)
	if err := v.AwaitDirectIO(ctx); err != nil {
		return fmt.Errorf("volume %s: suspend: %w", v.opts.Name, err)
	}
	return nil
}

// pause makes all I/O wait. It does not block.
func (v *Volume) pause(reason Reason) {
	v.mu.Lock()
	defer v.mu.Unlock()
	before := Reason(v.pauseReasons.Load())
	v.pauseReasons.Store(uint32(before | reason))
	v.pauses.Add(1)
	for _, im := range v.images {
		im.pause()
	}
	if before|reason != before {
		v.opts.Log.Warn("volume paused", "volume", v.opts.Name, "reasons", (before | reason).String(), "were", before.String())
	}
}

// pause makes the image's I/O wait for a new attachment, since the coordinator may expel this node
// during the pause.
func (im *Image) pause() {
	im.mu.Lock()
	defer im.mu.Unlock()
	im.setStale(true)
	im.loseDelegationsLocked(protocol.Everywhere)
	if view := im.view.Load(); view != nil && view.Paused { // a node suspends twice more on its way back
		return
	}
	_ = im.updateLocked(func(v *protocol.View) (*protocol.View, error) { return v.Pause(true), nil })
}

// Resume ends a Suspend for the same reason. When no reason is left, each image is attached again
// before its I/O resumes, because its layout may have been revoked.
func (v *Volume) Resume(reason Reason) {
	v.mu.Lock()
	before := Reason(v.pauseReasons.Load())
	v.pauses.Add(1)
	v.pauseReasons.Store(uint32(before &^ reason))
	v.mu.Unlock()
	if before&reason != 0 {
		v.opts.Log.Info("volume resumed", "volume", v.opts.Name, "reasons", (before &^ reason).String(), "were", before.String())
	}
	v.monitor.scheduleRetry()
}

// reattach tries to attach the stale images. It runs on a worker.
func (v *Volume) reattach(ctx context.Context) {
	t := v.term.Load()
	if t.c == nil || v.pauseReasons.Load() != 0 {
		return
	}
	stale := attachQueue{images: v.staleImages()}
	inParallel(len(stale.images), func(int) {
		if t.hasEnded() || v.pauseReasons.Load() != 0 { // the next Follow or Resume attaches the remaining images
			return
		}
		ctx, cancel := context.WithTimeout(ctx, attachLimit)
		defer cancel()
		im := stale.next()
		if err := im.attach(ctx, t); isGone(err) && !t.hasEnded() {
			_ = im.markGone(ctx, err)
		}
	})
}

func (im *Image) setStale(stale bool) {
	im.stale.Store(stale)
	if stale {
		im.v.anyStale.Store(true) // afterwards, so that a search which has missed the image is repeated
	}
}

// staleImages lists the images that have to be attached again.
func (v *Volume) staleImages() (all []*Image) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.anyStale.Swap(false) {
		return nil
	}
	for _, im := range v.images {
		if im.stale.Load() && im.attached.Load() != nil {
			all = append(all, im)
			v.anyStale.Store(true)
		}
	}
	return all
}
