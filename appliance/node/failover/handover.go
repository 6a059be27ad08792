package failover

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/appliance/cluster/elections"
	"lunar/appliance/cluster/store"
	"lunar/appliance/node/fence/guard"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/datapath/coordinator"
)

// handOver unmounts the volume cleanly and releases the term. If the mount may remain, it abandons the
// term.
func (pt *Participant) handOver(ctx context.Context, own *mountedTerm, req *handOverRequest) error {
	own.coord.EndDelegations(ctx) // while I/O still runs
	began := time.Now()
	pt.markIOPaused(began)
	own.coord.AnnounceHandover()
	recorded := make(chan error, 1) // the unmount is safe without waiting for this record
	go func() { recorded <- recordStep(ctx, operation.RecordTimeout, own.term.Closing) }()
	if att, release := pt.v.Borrow(); att != nil {
		att.IO.Orphan()
		release()
	}
	pt.stopTasks(own)
	var disowned error
	if req.reason == volumes.ReasonEjected {
		disowned = own.coord.Disown()
	}
	limited, cancel := pt.unmountContext(ctx)
	defer cancel()
	err := pt.unmount(limited, own.coord.Handover)
	pt.mu.Lock()
	pt.own = nil
	pt.mu.Unlock()
	pt.mgr.deps.Membership.EndServing(pt.v.ID, own.term.Epoch)
	closing := <-recorded
	if err != nil {
		closed := pt.closeMount(context.WithoutCancel(ctx), own)
		end := chooseEnd(own.term, pt.v.MountedBy.Load(), err)
		return errors.Join(closing, err, closed, pt.endMountedTerm(context.WithoutCancel(ctx), end))
	}
	err = errors.Join(closing, disowned, pt.endMountedTerm(ctx, &unrecordedEnd{term: own.term, next: req.next}))
	pt.recordEvent(ctx, "coordinator.moved", own.term.Epoch, fmt.Sprintf("node %s handed volume %s over (epoch %d), %s, within %v",
		pt.mgr.deps.Node, pt.v.Name(), own.term.Epoch, req.reason, time.Since(began).Round(time.Millisecond)))
	return err
}

// closeStoppedTerm unmounts a file system that was shut down and releases its term, so that the
// next coordinator has nobody to fence. If the unmount fails, it abandons the term.
func (pt *Participant) closeStoppedTerm(ctx context.Context, own *mountedTerm) error {
	pt.stopFileSystem(own)
	if att, release := pt.v.Borrow(); att != nil {
		att.IO.Orphan()
		release()
	}
	pt.mu.Lock()
	pt.own = nil
	pt.mu.Unlock()
	pt.recordEvent(ctx, "coordinator.lost", own.term.Epoch, fmt.Sprintf("node %s ends its term as coordinator of volume %s (epoch %d): %s",
		pt.mgr.deps.Node, pt.v.Name(), own.term.Epoch, own.stopReason))
	pt.mgr.reportPathLost(pt.v)
	pt.mgr.deps.Membership.EndServing(pt.v.ID, own.term.Epoch)
	if err := pt.closeMount(context.WithoutCancel(ctx), own); err != nil {
		return errors.Join(err, pt.abandon(ctx, own.term, err))
	}
	return pt.endMountedTerm(ctx, &unrecordedEnd{term: own.term})
}

// stopTasks cancels the term's goroutines, waits for them, and prevents new ones.
func (pt *Participant) stopTasks(t *mountedTerm) {
	pt.mu.Lock()
	t.tasksStopped = true
	pt.mu.Unlock()
	t.cancel()
	t.tasks.Wait()
}

func (pt *Participant) closeMount(ctx context.Context, own *mountedTerm) error {
	pt.stopTasks(own)
	ctx, cancel := pt.unmountContext(ctx)
	defer cancel()
	err := pt.unmount(ctx, own.coord.Close)
	if errors.Is(err, coordinator.ErrInUse) {
		err = pt.unmount(ctx, own.coord.Handover)
	}
	return err
}

// unmount takes the mount back from the guard, whose reference would keep it alive, and calls end.
// It may be retried.
func (pt *Participant) unmount(ctx context.Context, end func(context.Context) error) error {
	var released error
	if !pt.unmounting.Swap(true) {
		released = pt.unguardMount()
	}
	err := end(ctx)
	pt.unmounting.Store(err != nil)
	if err == nil || errors.Is(err, coordinator.ErrUnclean) {
		pt.v.MountedBy.Store(0)
		pt.mounted.Store(nil)
	}
	return errors.Join(released, err)
}

func (pt *Participant) unguardMount() error {
	g := pt.mgr.deps.Membership.Guard()
	if g == nil {
		return nil
	}
	err := g.Remove(pt.v.ID)
	if pt.guardReplaced.Swap(false) && errors.Is(err, guard.ErrRefused) {
		return nil // a new guard did not have the mount yet
	}
	return err
}

// release ends a term whose mount is gone. If next is set, it names the preferred successor.
func (pt *Participant) release(ctx context.Context, t *elections.Term, next string) error {
	pt.unrecorded = &unrecordedEnd{term: t, next: next}
	return pt.recordEnd(ctx)
}

// abandon ends a term whose mount may remain. The next coordinator has to fence this node.
func (pt *Participant) abandon(ctx context.Context, t *elections.Term, cause error) error {
	pt.unrecorded = &unrecordedEnd{term: t, cause: cause}
	return pt.recordEnd(context.WithoutCancel(ctx))
}

// recordEnd records the pending end of a term, if there is one. If the database is unavailable, the
// next step retries. A term that another node has ended already is not an error.
func (pt *Participant) recordEnd(ctx context.Context) error {
	if pt.unrecorded == nil {
		return nil
	}
	err := pt.unrecorded.record(ctx)
	if !errors.Is(err, store.ErrUnavailable) {
		pt.unrecorded = nil
	}
	return err
}

// record makes one attempt. It returns nil if the term has ended already.
func (end *unrecordedEnd) record(ctx context.Context) error {
	err := recordStep(ctx, operation.RecordTimeout, func(ctx context.Context) error {
		if end.cause != nil {
			return end.term.Abandon(ctx, end.cause.Error())
		}
		return end.recordRelease(ctx)
	})
	if errors.Is(err, elections.ErrTermOver) {
		return nil
	}
	return err
}

// recordRelease records Closing first, if the database has missed that step too.
func (end *unrecordedEnd) recordRelease(ctx context.Context) error {
	err := end.term.Release(ctx, end.next)
	if errors.Is(err, elections.ErrTermState) {
		if err = end.term.Closing(ctx); err == nil {
			err = end.term.Release(ctx, end.next)
		}
	}
	return err
}
