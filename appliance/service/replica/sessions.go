package replica

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/points"
	"lunar/appliance/service/replica/roles"
	"lunar/appliance/service/replica/stream"
)

// Limits of the points that a node receives.
const (
	maxSessions     = 3 * maxTransfers // one site may have maxTransfers; maxFinals go beyond both
	sessionIdle     = 3 * time.Minute  // without a batch
	firstBatchLimit = time.Hour        // the sender maps all its images meanwhile
	closingLimit    = 30 * time.Second
)

var (
	errNoSession         = api.Errorf(api.Unavailable, "the transfer was interrupted and will resume")
	errVolumeUnavailable = api.Errorf(api.Unavailable, "the volume is not available on that node")
)

// sessionTable has the points that this node receives, at most one for each replica.
type sessionTable struct {
	runner *nodeRunner
	byID   map[string]*receiveSession // under runner.mu
}

// receiveSession is one attempt to receive a point. It stays in the table until its files are closed.
type receiveSession struct {
	replica *records.Replica
	stored  string
	began   time.Time

	ended  context.Context // interrupts the holder of mu
	end    context.CancelFunc
	reaped bool // under runner.mu

	mu      sync.Mutex // held while it is opened, sealed or closed
	files   atomic.Pointer[points.Session]
	job     *transferJob
	endWork func() // nil once the session is closed
}

// open ends the replica's session on this node, and begins another by receive. It returns the sender's plan.
func (t *sessionTable) open(
	ctx context.Context, r *records.Replica, stored string, receive func(context.Context) (*points.Session, error),
) (json.RawMessage, error) {
	work, endWork, err := t.runner.svc.deps.Failover.Work.Begin(context.WithoutCancel(ctx), r.VolumeID)
	if err != nil {
		return nil, err
	}
	s := &receiveSession{replica: r, stored: stored, began: time.Now(), endWork: endWork}
	s.ended, s.end = context.WithCancel(work)
	s.mu.Lock()
	defer s.mu.Unlock()
	old, err := t.enter(s)
	if err != nil {
		endWork()
		return nil, err
	}
	if old != nil {
		t.close(ctx, old)
	}
	ctx, cancel := until(ctx, s.ended)
	defer cancel()
	files, err := receive(ctx)
	if err != nil {
		t.closeLocked(ctx, s)
		return nil, err
	}
	s.files.Store(files)
	s.job = t.runner.beginJob("replica.receive", r, files.Stream.Counts)
	return files.Plan, nil
}

// enter puts s into the table, and returns the session that it replaces, or nil.
func (t *sessionTable) enter(s *receiveSession) (old *receiveSession, err error) {
	t.runner.mu.Lock()
	defer t.runner.mu.Unlock()
	if !t.runner.running {
		return nil, errVolumeUnavailable
	}
	ofSite, spare := 0, 0
	if engineRecord(s.replica).AwaitsFinal() {
		spare = maxFinals
	}
	for _, other := range t.byID {
		if other.replica.Site == s.replica.Site {
			ofSite++
		}
	}
	if old = t.byID[s.replica.ID]; old == nil && (ofSite >= maxTransfers+spare || len(t.byID) >= maxSessions+spare) {
		return nil, api.Errorf(api.Busy, "a node receives at most %d points at once, and %d from one site",
			maxSessions+spare, maxTransfers+spare)
	}
	t.byID[s.replica.ID] = s
	return old, nil
}

func (t *sessionTable) find(id, stored string) *receiveSession {
	t.runner.mu.Lock()
	defer t.runner.mu.Unlock()
	if s := t.byID[id]; s != nil && s.stored == stored {
		return s
	}
	return nil
}

// receiver returns what takes the batches of a site's session.
func (t *sessionTable) receiver(site, id, stored string) (*stream.Receiver, error) {
	if s := t.find(id, stored); s != nil && s.replica.Site == site {
		if files := s.files.Load(); files != nil {
			return files.Stream, nil
		}
	}
	return nil, errNoSession
}

// seal makes the point of a session, and ends that in any case.
func (t *sessionTable) seal(ctx context.Context, id string, p roles.Point) (roles.Point, error) {
	s := t.find(id, p.Stored)
	if s == nil {
		return roles.Point{}, errNoSession
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	defer t.closeLocked(ctx, s)
	files := s.files.Swap(nil) // it is not idle now
	if files == nil {
		return roles.Point{}, errNoSession
	}
	defer s.files.Store(files)
	ctx, cancel := until(ctx, s.ended)
	defer cancel()
	return files.Commit(ctx, p)
}

// close ends a session, and returns when its files are closed.
func (t *sessionTable) close(ctx context.Context, s *receiveSession) {
	s.end()
	s.mu.Lock()
	defer s.mu.Unlock()
	t.closeLocked(ctx, s)
}

func (t *sessionTable) closeLocked(ctx context.Context, s *receiveSession) {
	if s.endWork == nil {
		return
	}
	defer s.endWork()
	s.endWork = nil
	s.end()
	if files := s.files.Swap(nil); files != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closingLimit)
		defer cancel()
		if err := files.Close(ctx); err != nil {
			t.runner.svc.deps.Log.Warn("a transfer was not closed cleanly", "replica", s.replica.Name, "error", err)
		}
		s.job.end()
	}
	t.runner.mu.Lock()
	defer t.runner.mu.Unlock()
	if t.byID[s.replica.ID] == s {
		delete(t.byID, s.replica.ID)
	}
}

// all needs runner.mu.
func (t *sessionTable) all() []*receiveSession { return slices.Collect(maps.Values(t.byID)) }

// isOver reports whether the session is idle, or the records have no use for it. They were read after readAt.
func (s *receiveSession) isOver(all []records.Replica, readAt time.Time) bool {
	if files := s.files.Load(); files != nil && isIdle(files.Stream.Idle(), files.Stream.Counts()) {
		return true
	}
	return readAt.After(s.began) && !slices.ContainsFunc(all, func(r records.Replica) bool {
		return r.ID == s.replica.ID && s.isWantedBy(&r)
	})
}

// isWantedBy holds also for a point that is entered: a survey may find it before seal has returned, which ends s.
func (s *receiveSession) isWantedBy(r *records.Replica) bool {
	entered := slices.ContainsFunc(r.Points, func(p roles.Point) bool { return p.Stored == s.stored })
	return !r.Deleting && (entered || r.Making.Stored == s.stored && !r.Paused)
}

func isIdle(silence time.Duration, so stream.Counts) bool {
	return silence > firstBatchLimit || silence > sessionIdle && so.Wire > 0
}

// until returns a context that also ends with other.
func until(ctx, other context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(other, cancel)
	return ctx, func() { stop(); cancel() }
}
