package replica

import (
	"context"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/roles"
	"lunar/datapath/coordinator"
	"lunar/datapath/volume"
)

// retryPause is the wait after a failure that the engine has not seen.
const retryPause = 2 * time.Second

// replicaLoop runs the steps of one replica during one term of its volume's coordinator.
type replicaLoop struct {
	record   replicaRecord
	volumeID string
	term     *coordinator.Parts
	cancel   context.CancelFunc
	news     chan struct{} // capacity 1

	rate    atomic.Int64
	backlog atomic.Pointer[pointBacklog] // nil: nothing waits
	later   atomic.Pointer[pointBacklog] // what the newest point adds to that
	checked time.Time                    // see checkReadiness
	carried []byte                       // see carryRecord

	mu        sync.Mutex
	seen      *records.Replica   // the latest record
	interrupt context.CancelFunc // ends the present step's calls to the other site
}

// pointBacklog is what a point that is not being sent just now still lacks.
type pointBacklog struct {
	stored string
	bytes  int64
}

// startLoop needs mu.
func (n *nodeRunner) startLoop(ctx context.Context, r *records.Replica, term *coordinator.Parts) {
	ctx, end, err := n.svc.deps.Failover.Work.Begin(ctx, r.VolumeID)
	if err != nil {
		return
	}
	l := &replicaLoop{
		record: replicaRecord{n.svc, r.ID, r.VolumeID}, volumeID: r.VolumeID, term: term, seen: r, interrupt: func() {},
		news: make(chan struct{}, 1),
	}
	l.rate.Store(r.Rate)
	ctx, l.cancel = context.WithCancel(api.WithAuthor(ctx, jobObject(r)))
	n.loops[r.ID] = l
	n.tasks.Go(func() {
		defer end()
		defer n.changed.Signal()
		l.run(ctx)
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.loops, r.ID)
	})
}

// observe wakes the loop if r gives it new work. A failover must not wait for a dead site or a long transfer.
func (l *replicaLoop) observe(r *records.Replica) {
	l.mu.Lock()
	defer l.mu.Unlock()
	was := l.seen
	if r.Revision <= was.Revision {
		return
	}
	l.seen = r
	l.rate.Store(r.Rate)
	rung := r.Bell != was.Bell
	if rung {
		l.interrupt()
	}
	now, before := carriedPart(r), carriedPart(was)
	now.Head, now.Serial = before.Head, before.Serial // each failed attempt at a point changes them
	if rung || !reflect.DeepEqual(now, before) {
		wake(l.news)
	}
}

func (l *replicaLoop) run(ctx context.Context) {
	far := &farSite{record: l.record, loop: l, slot: slotHolder{slots: l.record.svc.runner.slots}}
	defer far.slot.release()
	defer far.close()
	for ctx.Err() == nil {
		wait, err := l.step(ctx, far)
		far.endStep()
		if err != nil && ctx.Err() == nil {
			l.record.svc.deps.Log.Debug("a replica's step has failed", "id", l.record.id, "error", err)
			l.measureBacklog(ctx)
		} else {
			l.backlog.Store(nil)
			l.later.Store(nil)
		}
		l.checkReadiness(ctx)
		select {
		case <-ctx.Done():
		case <-l.news:
		case <-time.After(wait):
		}
	}
}

func (l *replicaLoop) step(ctx context.Context, far *farSite) (wait time.Duration, err error) {
	svc := l.record.svc
	r, err := svc.deps.Store.Get(ctx, l.record.id)
	if err != nil {
		return retryPause, err
	}
	l.observe(&r)
	interrupted, interrupt := context.WithCancel(ctx)
	defer interrupt()
	l.mu.Lock()
	l.interrupt, far.interrupted = interrupt, interrupted
	select {
	case <-l.news: // this step has it
	default:
	}
	r = *l.seen
	l.mu.Unlock()
	if r.VolumeID != l.volumeID {
		return retryPause, nil // supervise ends this loop
	}
	if r.Deleting {
		return retryPause, svc.finishDeletion(ctx, &r)
	}
	l.carryRecord(ctx, &r)
	e := svc.engine(&r, far)
	e.Store = &stepRecord{l.record, svc.placedRecord(&r), l.checkTerm}
	e.Volume = &stepVolume{e.Volume, l, far}
	return e.Step(ctx)
}

// stepVolume confines a promotion and its abort to the loop's term. Both store disk identities, and a former
// coordinator's loop must not overwrite what the present coordinator's loop has stored.
type stepVolume struct {
	roles.Volume
	loop *replicaLoop
	far  *farSite
}

// Checksums gives way to a command, as a transfer does.
func (v *stepVolume) Checksums(ctx context.Context, p roles.Point, key string, offset int64) ([]roles.Extent, error) {
	ctx, cancel := v.far.bound(ctx)
	defer cancel()
	return v.Volume.Checksums(ctx, p, key, offset)
}

func (v *stepVolume) Promote(ctx context.Context, p roles.Point, term string) error {
	return v.Volume.Promote(v.inTerm(ctx), p, term)
}

func (v *stepVolume) UnmapPromoted(ctx context.Context, term string) error {
	return v.Volume.UnmapPromoted(v.inTerm(ctx), term)
}

func (v *stepVolume) inTerm(ctx context.Context) context.Context {
	return volume.InEpoch(ctx, v.loop.volumeID, v.loop.term.Volume.Epoch())
}

// checkTerm ends the loop if its term is over, before its context ends.
func (l *replicaLoop) checkTerm() error {
	if l.record.svc.runner.termOf(l.volumeID) == l.term {
		return nil
	}
	l.cancel()
	return context.Canceled
}

// stepRecord lets a step begin with the very record by whose Bell it is interrupted. So it never takes the
// interruption for a failure. Nor does it store one after its term, when the next loop has taken its transfer over.
type stepRecord struct {
	replicaRecord
	first     *roles.Record
	checkTerm func() error
}

// Load implements roles.Store.
func (s *stepRecord) Load(ctx context.Context) (roles.Record, error) {
	if err := s.checkTerm(); err != nil {
		return roles.Record{}, err
	}
	if first := s.first; first != nil {
		s.first = nil
		return *first, nil
	}
	return s.replicaRecord.Load(ctx)
}

// measureBacklog finds out how much waits for a site that cannot be reached.
func (l *replicaLoop) measureBacklog(ctx context.Context) {
	r, err := l.record.read(ctx)
	if err != nil {
		return
	}
	point, base := engineRecord(r).UnderWay()
	l.measure(ctx, r, &l.backlog, point, base)
	var newest *roles.Point
	if n := len(r.Points); point != nil && n > 0 && r.Points[n-1].Serial > point.Serial {
		newest = &r.Points[n-1]
	}
	l.measure(ctx, r, &l.later, newest, point)
}

// measure stores what p has beyond base, unless that is known. Both may be nil.
func (l *replicaLoop) measure(
	ctx context.Context, r *records.Replica, into *atomic.Pointer[pointBacklog], p, base *roles.Point,
) {
	if p == nil || !p.Local {
		into.Store(nil)
	} else if known := into.Load(); known == nil || known.stored != p.Stored {
		if bytes, err := l.record.svc.points(r).Difference(ctx, *p, base); err == nil {
			into.Store(&pointBacklog{p.Stored, bytes})
		}
	}
}
