package elections

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/store"
)

// Session timing. A renewal without an answer is sent again in parallel, after at least renewTry, because it
// may have gone to a leader that has died.
const (
	DefaultTTL   = 2 * time.Second
	MinTTL       = time.Second // needs the fast profile; the default one raises it to 2 s
	MaxTTL       = 60 * time.Second
	renewTry     = 200 * time.Millisecond
	renewPause   = 20 * time.Millisecond // after a renewal that failed
	renewsPerTTL = 6
	closeTimeout = time.Second
)

// ErrSessionLost means that this node's session has ended, and with it all its terms and holds.
var ErrSessionLost = errors.New("the node's session with the cluster is lost")

// errEndedElsewhere is a loss that the other nodes know of already.
var errEndedElsewhere = fmt.Errorf("%w: another node ended it, or its lease expired", ErrSessionLost)

// Presence is the record that a node publishes during its session. Readers must not modify its maps.
type Presence struct {
	Node        string        `json:"node"`
	Address     string        `json:"address"`
	Portals     []string      `json:"portals,omitempty"` // host:port of its iSCSI portals
	Incarnation uint64        `json:"incarnation"`       // rises with every session of the node
	TTL         time.Duration `json:"ttl"`
	Features    []string      `json:"features,omitempty"` // what the node can do
	// Paths reports by volume ID whether the node reaches the LUN; unknown volumes are missing.
	Paths map[string]bool `json:"paths,omitempty"`
	// Copies has the node's copies of mirrored volumes, by volume ID.
	Copies map[string]CopyStatus `json:"copies,omitempty"`
	// Detached has the volumes that are offline on the node, by ID. The node holds no layout of an epoch before the value.
	Detached    map[string]uint64 `json:"detached,omitempty"`
	Stopping    bool              `json:"stopping,omitempty"` // it is shutting down
	Draining    bool              `json:"-"`                  // see Coordinators.Drain
	Coordinates int               `json:"-"`                  // volumes coordinated, counted by View
	Session     int64             `json:"-"`                  // CreateRevision of the session's key

	// WildcardPorts are the iSCSI ports that listen on all addresses.
	WildcardPorts []uint16 `json:"wildcardPorts,omitempty"`
}

// SessionOptions configure StartSession. The callbacks are called one at a time, from the session's
// goroutine or from StartSession. They must not block, because renewals wait for them.
type SessionOptions struct {
	Address  string        // where the other nodes reach this one
	Portals  []string      // host:port where initiators reach its targets
	TTL      time.Duration // whole seconds from MinTTL; 0: DefaultTTL
	Log      *slog.Logger
	Features []string // see Presence
	// Unshared declares that no other node can take over from this one. The session then does not
	// expire while the database is unavailable.
	Unshared bool
	// EarlierRetired declares that all incarnations before this session are retired; see retirement.go.
	EarlierRetired bool

	WildcardPorts []uint16 // see Presence

	Established func(incarnation uint64)
	Renewed     func(deadline int64) // see Deadline; 0 when the session is lost or closed
	Lost        func(incarnation uint64, reason error)

	// AwaitDrained is the only callback that may block. It follows Lost if this node ends the session early, and
	// returns when the node has stopped its I/O or ctx has ended. It may be nil.
	AwaitDrained func(ctx context.Context)
}

// Validate checks the options and fills in defaults.
func (o *SessionOptions) Validate() error {
	if o.TTL == 0 {
		o.TTL = DefaultTTL
	}
	if o.Log == nil || o.TTL < MinTTL || o.TTL > MaxTTL || o.TTL%time.Second != 0 {
		return fmt.Errorf("cluster: SessionOptions need Log, and a TTL in whole seconds from %v to %v", MinTTL, MaxTTL)
	}
	if o.Established == nil {
		o.Established = func(uint64) {}
	}
	if o.Renewed == nil {
		o.Renewed = func(int64) {}
	}
	if o.Lost == nil {
		o.Lost = func(uint64, error) {}
	}
	return nil
}

// Session keeps this node present in the cluster by periodic renewals (see renewalRecord), and
// knows the deadline before which no other node takes over. Until Close, a lost session is
// established again as a new incarnation.
type Session struct {
	db       *Client
	options  SessionOptions
	deadline atomic.Int64
	wake     chan struct{} // the Presence has changed
	renewNow chan struct{} // the renewal record has changed
	cancel   context.CancelFunc
	ended    chan struct{}

	closeLimit time.Duration // of the requests that Close makes
	retained   retainedLease

	mu       sync.Mutex            // guards what follows
	paths    map[string]bool       // copied on change
	detached map[string]uint64     // replaced on change
	copies   map[string]CopyStatus // copied on change
	stopping bool
	dirty    bool
	idle     bool // nothing of this node can reach a LUN any more
	active   *incarnationState

	firstIncarnation uint64 // of this session
	outages          [outageKinds]outageEnd
}

// incarnationState is the state of one incarnation of a session.
type incarnationState struct {
	incarnation uint64
	lease       clientv3.LeaseID
	revision    int64 // CreateRevision of the session's key
	ttl         time.Duration
	previous    store.Record[renewalRecord] // last record of the previous incarnation
	lost        chan struct{}               // closed when it is lost
	endRequest  chan string                 // carries the reason; capacity 1
	began       time.Duration               // the Boottime at which it was established
	until       int64                       // its last deadline, set when it is lost

	retired atomic.Pointer[incarnationRange]

	retainedUntil atomic.Int64 // see checkRetained; 0: no retained acknowledgements are active
}

func (l *incarnationState) requestEnd(reason string) {
	select {
	case l.endRequest <- reason:
	default:
	}
}

// Boottime returns CLOCK_BOOTTIME in nanoseconds. It includes suspends and ignores clock steps.
func Boottime() int64 {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts); err != nil {
		panic(fmt.Sprintf("CLOCK_BOOTTIME: %v", err)) // no Linux that runs Go lacks it
	}
	return ts.Nano()
}

// StartSession establishes a session and renews it until Close. It returns ErrUnavailable if the
// database does not answer before ctx ends.
func (db *Client) StartSession(ctx context.Context, o SessionOptions) (*Session, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	s := &Session{
		db: db, options: o, wake: make(chan struct{}, 1), ended: make(chan struct{}), paths: map[string]bool{},
		closeLimit: closeTimeout, renewNow: make(chan struct{}, 1),
		retained: retainedLease{lock: make(chan struct{}, 1)},
	}
	if err := s.establish(ctx, nil); err != nil {
		return nil, fmt.Errorf("cluster: start session: %w", err)
	}
	ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	go s.run(ctx)
	return s, nil
}

// Close ends the session at once, so that other nodes need not wait for the lease. The caller
// should have left every volume: remaining terms are treated like those of a dead node.
func (s *Session) Close() {
	s.cancel()
	<-s.ended
}

// Leave is Close for a node with no mount and no I/O in flight to any LUN. Other nodes then neither
// fence it nor wait for its deadline.
func (s *Session) Leave() {
	s.mu.Lock()
	s.idle = true
	s.mu.Unlock()
	s.Close()
}

// Renew ends the current incarnation and starts another, for a node that finds itself fenced. It
// returns at once; the Lost and Established callbacks follow.
func (s *Session) Renew(reason string) {
	if l := s.current(); l != nil {
		l.requestEnd(reason)
	}
}

// Deadline returns the Boottime until which this node may act under the session: the send time of
// the last confirmed renewal plus 99 % of the TTL. It returns 0 without a session.
func (s *Session) Deadline() int64 { return s.deadline.Load() }

// UntilOverdue returns how soon the next renewal counts as overdue; 0 or less when it does, and
// without a session.
func (s *Session) UntilOverdue() time.Duration {
	l := s.current()
	if l == nil {
		return 0
	}
	sent := s.Deadline() - int64(l.ttl-l.ttl/100)
	return time.Duration(sent-Boottime()) + l.ttl/renewsPerTTL + renewTry
}

// Incarnation returns the number of the current session, or 0 if there is none.
func (s *Session) Incarnation() uint64 {
	if l := s.current(); l != nil {
		return l.incarnation
	}
	return 0
}

// SetPath publishes, asynchronously, whether this node reaches the volume's LUN.
func (s *Session) SetPath(volumeID string, reached bool) {
	s.setPaths(func(paths map[string]bool) { paths[volumeID] = reached })
}

// ForgetPath withdraws SetPath for a volume that was removed or that this node no longer uses.
func (s *Session) ForgetPath(volumeID string) {
	s.SetCopy(volumeID, nil)
	s.setPaths(func(paths map[string]bool) { delete(paths, volumeID) })
}

func (s *Session) setPaths(change func(map[string]bool)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	paths := maps.Clone(s.paths)
	change(paths)
	if maps.Equal(paths, s.paths) {
		return
	}
	s.paths = paths
	s.markDirty()
}

// markDirty has the changed Presence published. The caller holds s.mu.
func (s *Session) markDirty() {
	s.dirty = true
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

func (s *Session) current() *incarnationState {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.active
}

func (s *Session) run(ctx context.Context) {
	defer close(s.ended)
	for {
		l := s.current()
		err := s.renewUntilLost(ctx, l)
		s.markLost(l, err)
		if !errors.Is(err, errEndedElsewhere) {
			s.awaitDrained(ctx, l)
		}
		if ctx.Err() != nil {
			s.releaseLease(l) //nolint:contextcheck // its context has ended
			return
		}
		if err := s.establish(ctx, l); err != nil {
			if ctx.Err() == nil {
				s.options.Log.Error("cannot establish a cluster session: fix the cause, then restart lunard",
					"reason", err)
			}
			return
		}
	}
}

func (s *Session) markLost(l *incarnationState, reason error) {
	l.until = s.deadline.Swap(0)
	s.mu.Lock()
	s.active = nil
	s.mu.Unlock()
	close(l.lost)
	s.options.Renewed(0)
	if !errors.Is(reason, context.Canceled) {
		s.options.Log.Warn("cluster session lost", "incarnation", l.incarnation, "reason", reason)
		s.options.Lost(l.incarnation, reason)
	}
}

// awaitDrained delays the next incarnation, whose start tells the other nodes to fence the lost incarnation. Fencing
// kills a daemon that has not stopped its I/O yet. The wait takes at most a quarter of the time until the old deadline,
// because a node that drains slowly needs the next incarnation before that deadline.
func (s *Session) awaitDrained(ctx context.Context, lost *incarnationState) {
	ctx, cancel := context.WithTimeout(ctx, time.Duration(lost.until-Boottime())/4)
	defer cancel()
	if s.options.AwaitDrained != nil && ctx.Err() == nil {
		s.options.AwaitDrained(ctx)
	}
}

// releaseLease revokes the lease. If that fails, the lease expires.
func (s *Session) releaseLease(l *incarnationState) {
	s.mu.Lock()
	idle := s.idle
	s.mu.Unlock()
	if idle {
		if err := s.recordLeft(l); err != nil {
			s.options.Log.Warn("cluster session: cannot record a clean exit; other nodes will wait for the lease",
				"reason", err)
		}
	}
	ctx, cancel := context.WithTimeout(context.Background(), s.closeLimit)
	defer cancel()
	if err := s.db.revoke(ctx, l.lease); err != nil {
		s.options.Log.Warn("cluster session: cannot revoke the lease; it will expire", "after", l.ttl, "reason", err)
		return
	}
	s.releaseRetained(ctx)
}

// recordLeft outlasts a change of the database's leader, which drops requests. Without the record, a fence agent would
// power off a machine whose lunard has stopped in order.
func (s *Session) recordLeft(l *incarnationState) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*s.closeLimit)
	defer cancel()
	return s.db.kv.Retry(ctx, func(ctx context.Context) error { return s.db.recordLeft(ctx, l) })
}

// renewUntilLost renews the session until it is lost or ctx ends, and returns the reason.
func (s *Session) renewUntilLost(ctx context.Context, l *incarnationState) error {
	r, ctx := s.newRenewer(ctx, l)
	defer r.stop()
	taken := s.db.kv.Etcd.Watch(ctx, store.SessionKeys+s.db.kv.Node, clientv3.WithRev(l.revision+1), clientv3.WithFilterPut())
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		var pause time.Duration
		var err error
		select {
		case <-ctx.Done():
			return ctx.Err()
		case reason := <-l.endRequest:
			return fmt.Errorf("%w: %s", ErrSessionLost, reason)
		case resp, ok := <-taken:
			if len(resp.Events) > 0 {
				return errEndedElsewhere
			}
			if !ok {
				taken = nil // the next renewal detects an ended session too
			}
			continue
		case <-s.wake:
			if err := s.publish(ctx, l); err != nil {
				return err
			}
			continue
		case a := <-r.results:
			pause, err = r.handleResult(a)
			s.wakeIfDirty()
		case <-s.renewNow:
			pause, err = r.send(ctx)
		case <-timer.C:
			pause, err = r.send(ctx)
		}
		if err = cmp.Or(err, l.checkRetained()); err != nil {
			return err
		}
		timer.Reset(pause)
	}
}

func (s *Session) confirm(sent int64, ttl time.Duration) {
	deadline := max(s.deadline.Load(), sent+int64(ttl-ttl/100))
	s.deadline.Store(deadline)
	s.options.Renewed(deadline)
}

// wakeIfDirty schedules another publish after one that failed.
func (s *Session) wakeIfDirty() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.dirty {
		return
	}
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// publish makes one attempt to write a changed Presence. It fails if the session has ended.
func (s *Session) publish(ctx context.Context, l *incarnationState) error {
	s.mu.Lock()
	if !s.dirty {
		s.mu.Unlock()
		return nil
	}
	s.dirty = false
	value := s.presence(l)
	s.mu.Unlock()

	key := store.SessionKeys + s.db.kv.Node
	op, err := store.PutOpWith(key, &value, clientv3.WithIgnoreLease())
	if err != nil {
		return err
	}
	try, cancel := context.WithTimeout(ctx, l.resendDelay())
	defer cancel()
	ok, err := s.db.kv.Commit(try, []clientv3.Cmp{store.CreatedAt(key, l.revision)}, op)
	if err != nil {
		s.mu.Lock()
		s.dirty = true
		s.mu.Unlock()
		return nil // tried again after the next renewal
	}
	if !ok {
		return errEndedElsewhere
	}
	return nil
}

// presence returns the record to publish. The caller holds s.mu.
func (s *Session) presence(l *incarnationState) Presence {
	return Presence{
		Node: s.db.kv.Node, Address: s.options.Address, Portals: s.options.Portals, WildcardPorts: s.options.WildcardPorts,
		Incarnation: l.incarnation, TTL: l.ttl, Paths: s.paths, Stopping: s.stopping, Features: s.options.Features,
		Detached: s.detached, Copies: s.copies,
	}
}

// establish starts a new incarnation, retrying until ctx ends. old is this process's last one, or
// nil.
func (s *Session) establish(ctx context.Context, old *incarnationState) error {
	var l *incarnationState // of the last attempt to write the keys
	var sent int64
	return s.db.kv.Retry(ctx, func(try context.Context) error {
		counter, err := s.db.incarnationCounter(try)
		if err != nil {
			return err
		}
		// The database has a leader, so the further requests get the longest time. All of them would not fit into
		// a short attempt while the database is slow, as it is after an outage.
		ctx, cancel := context.WithTimeout(ctx, store.LongestTry)
		defer cancel()
		written, err := s.findWritten(ctx, l, sent)
		if err == nil && !written {
			l, sent, err = s.newIncarnation(ctx, old, counter)
		}
		if err == nil {
			err = s.db.incarnations.RecordIncarnation(l.incarnation)
		}
		if err != nil {
			return err
		}
		l.began = time.Duration(Boottime())
		s.mu.Lock()
		s.active = l
		s.noteStart(l, old)
		s.mu.Unlock()
		s.confirm(sent, l.ttl)
		s.options.Log.Info("cluster session established", "incarnation", l.incarnation, "ttl", l.ttl)
		s.options.Established(l.incarnation)
		return nil
	})
}

// findWritten reports whether an attempt without an answer has created a session that is still
// valid, and then completes l, which may be nil. Ending that session would get this node fenced.
func (s *Session) findWritten(ctx context.Context, l *incarnationState, sent int64) (bool, error) {
	if l == nil {
		return false, nil
	}
	stored, err := s.db.readSession(ctx, s.db.kv.Node)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return false, err
	}
	if stored.lease != l.lease || Boottime() >= sent+int64(l.ttl) {
		return false, nil
	}
	l.revision = stored.created
	return true, nil
}

// newIncarnation ends the remains of this node's previous session and creates a new one. It also
// returns the time from which the first deadline counts. With an error it returns both if the
// session may exist.
func (s *Session) newIncarnation(
	ctx context.Context, old *incarnationState, counter store.Record[Counter],
) (*incarnationState, int64, error) {
	if err := s.db.incarnations.CheckIncarnation(uint64(counter.Value)); err != nil {
		return nil, 0, err
	}
	if err := s.endPrevious(ctx, old, uint64(counter.Value)); err != nil {
		return nil, 0, err
	}
	previous, err := s.db.lastRenewal(ctx, s.db.kv.Node) // before the lease begins to run out
	if err != nil {
		return nil, 0, err
	}
	sent := Boottime()
	grant, err := s.db.kv.Etcd.Grant(ctx, int64(s.options.TTL/time.Second))
	if err != nil {
		return nil, 0, store.Unavailable(err)
	}
	l := &incarnationState{
		incarnation: uint64(counter.Value) + 1, lease: grant.ID, ttl: min(time.Duration(grant.TTL)*time.Second, MaxTTL),
		previous: previous, lost: make(chan struct{}), endRequest: make(chan string, 1),
	}
	l.retired.Store(new(s.inheritRetired(l, old)))
	ctx, cancel := context.WithTimeout(ctx, l.ttl/2) // after a lost answer, findWritten must find the session valid
	defer cancel()
	l.revision, err = s.writeKeys(ctx, l, counter)
	return l, sent, err
}

// writeKeys writes the session's key, the incarnation counter and the first renewal in one
// transaction.
func (s *Session) writeKeys(ctx context.Context, l *incarnationState, counter store.Record[Counter]) (int64, error) {
	s.mu.Lock()
	value := s.presence(l)
	s.dirty = false
	s.mu.Unlock()
	key := store.SessionKeys + s.db.kv.Node
	session, err := store.PutOpWith(key, &value, clientv3.WithLease(l.lease))
	if err != nil {
		return 0, err
	}
	count, err := store.PutOp(counter.Key, l.incarnation)
	if err != nil {
		return 0, err
	}
	first, err := store.PutOp(l.previous.Key, l.renewal())
	if err != nil {
		return 0, err
	}
	resp, err := s.db.kv.Etcd.Txn(ctx).If(store.Absent(key), counter.Unchanged(), l.previous.Unchanged()).Then(session, count, first).Commit()
	if err != nil {
		return 0, store.Unavailable(err)
	}
	if !resp.Succeeded {
		return 0, store.ErrRetry
	}
	return resp.Header.Revision, nil
}

// endPrevious revokes the lease of this node's previous session. If that session's deadline may not
// have passed, it also leaves an endRecord.
func (s *Session) endPrevious(ctx context.Context, old *incarnationState, incarnation uint64) error {
	if old != nil && Boottime() >= old.until {
		if err := s.db.revokeOnce(ctx, old.lease); err != nil {
			return err
		}
	}
	older, err := s.db.readSession(ctx, s.db.kv.Node)
	// An earlier attempt may have deleted the key without revoking the lease.
	if errors.Is(err, store.ErrNotFound) {
		return s.db.revokeEnded(ctx, s.db.kv.Node, incarnation)
	}
	if err != nil {
		return err
	}
	return s.db.endSession(ctx, s.options.Log, older, "the node restarted")
}

// incarnationCounter reads this node's counter.
func (db *Client) incarnationCounter(ctx context.Context) (store.Record[Counter], error) {
	r, err := store.Get[Counter](ctx, db.kv, store.IncarnationKeys+db.kv.Node)
	if errors.Is(err, store.ErrNotFound) {
		return store.Record[Counter]{Key: store.IncarnationKeys + db.kv.Node}, nil
	}
	return r, err
}

// SetPortals publishes, asynchronously, where initiators reach this node's targets.
func (s *Session) SetPortals(portals []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.Equal(s.options.Portals, portals) {
		return
	}
	s.options.Portals, s.dirty = slices.Clone(portals), true
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// SetStopping publishes, asynchronously, that this node is handing its volumes over to shut down.
func (s *Session) SetStopping() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopping {
		return
	}
	s.stopping, s.dirty = true, true
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// SetDetached publishes, asynchronously, Presence.Detached. It takes ownership of the map.
func (s *Session) SetDetached(epochs map[string]uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if maps.Equal(s.detached, epochs) {
		return
	}
	s.detached, s.dirty = epochs, true
	select {
	case s.wake <- struct{}{}:
	default:
	}
}
