package volume

import (
	"context"
	"errors"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// Pauses between two calls of ExchangeStalls. Both are well below the time after which a node counts as silent.
const (
	exchangePause = 10 * time.Millisecond
	exchangeRetry = 100 * time.Millisecond
)

// stallReports numbers the reports of all volumes, so that the numbers keep growing when a volume is opened again.
var stallReports atomic.Uint64

// stallTracker reports this node's stalled writes, and decides which writes must wait: see protocol.WriteGate.
type stallTracker struct {
	v         *Volume
	blocked   atomic.Pointer[protocol.BlockedWrites] // nil while no write must wait
	resuming  atomic.Bool                            // resumeImages is about to run
	exchanges sync.WaitGroup

	mu         sync.Mutex // guards the fields below; lanes take it, so nothing waits under it
	byLane     map[imageLane]layout.Ranges
	own        protocol.Stalls // the union of byLane
	unreported bool            // own has changed since the last report
	gate       protocol.WriteGate
	lastHeard  func() time.Time   // from the coordinator of the gate's last notice
	grace      *time.Timer        // nil unless more will be blocked
	term       *term              // only its notices count; nil after close
	stop       context.CancelFunc // ends the exchange with that term
	restart    context.CancelFunc // ends its waiting call
}

// imageLane names the direct I/O of one image on one lane.
type imageLane struct {
	im   *Image
	lane int
}

func newStallTracker(v *Volume) *stallTracker {
	s := &stallTracker{v: v, byLane: map[imageLane]layout.Ranges{}, stop: func() {}, restart: func() {}}
	s.lastHeard = time.Now
	s.publish()
	return s
}

// blocksWrite reports whether a write or an unmap of r must wait for a stalled write (StallsBlockWrites).
func (im *Image) blocksWrite(r layout.Range) bool { return im.v.stalls.blocked.Load().Blocks(im.id, r) }

// beginWrite registers a direct write. The time for which it has waited counts towards its age. Called on the lane.
func (st *laneState) beginWrite(p *protocol.PendingIO, r layout.Range, limit waitLimit) {
	since := limit.since
	if since.IsZero() {
		since = time.Now()
	}
	stallsAt := since.Add(protocol.StallAge)
	st.direct.BeginWrite(p, r, stallsAt, limit.aborted)
	st.stalls.Watch(stallsAt)
}

// scanStallsSoon posts scanStalls to the lane. It fails only if the lane has stopped.
func (im *Image) scanStallsSoon(lane int) {
	_ = im.v.post(context.Background(), lane, func() { im.scanStalls(lane) })
}

// scanStalls blocks and reports the ranges of the lane's stalled writes (StallsAreReported). Called on the lane.
func (im *Image) scanStalls(lane int) {
	st := &im.lanes[lane]
	if stalled, changed := st.stalls.Scan(&st.direct); changed {
		im.v.stalls.setOwn(imageLane{im, lane}, stalled)
	}
}

func (s *stallTracker) setOwn(at imageLane, stalled layout.Ranges) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byLane[at] = stalled
	if len(stalled) == 0 {
		delete(s.byLane, at)
	}
	own := make(protocol.Stalls, len(s.own)) // reports and lanes share the previous map
	maps.Copy(own, s.own)
	delete(own, at.im.id)
	for other, ranges := range s.byLane {
		if other.im.id == at.im.id {
			own.Add(at.im.id, ranges...)
		}
	}
	s.own = own
	s.publish()
	s.unreported = true
	s.restart()
}

// publish stores what is blocked now, and restarts the writes that need not wait any more. The caller holds mu.
func (s *stallTracker) publish() {
	blocked, until := s.gate.Blocked(s.own, time.Now())
	if s.blocked.Swap(blocked) != nil && s.v.parked.Load() > 0 && !s.resuming.Swap(true) {
		go s.resumeImages()
	}
	if s.grace != nil {
		s.grace.Stop()
		s.grace = nil
	}
	if !until.IsZero() && s.term != nil {
		s.grace = time.AfterFunc(time.Until(until), s.endGrace)
	}
}

func (s *stallTracker) endGrace() {
	s.v.opts.Log.Warn("writes wait until a silent node or coordinator answers or is fenced", "volume", s.v.opts.Name)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.publish()
}

func (s *stallTracker) resumeImages() {
	s.resuming.Store(false) // first, so that a later change starts another run
	for _, im := range s.v.openImages() {
		im.resume()
	}
}

// notify applies a notice of term t.
func (s *stallTracker) notify(t *term, n protocol.StallNotice) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.term != t {
		return
	}
	s.lastHeard = time.Now
	heard := time.Now()
	if remote, ok := t.c.(protocol.RemoteExchanger); ok {
		s.lastHeard = remote.LastHeard
		heard = remote.HeardEarlier()
	}
	s.gate.Notify(n, heard)
	s.publish()
}

// expire records that the last notice no longer holds in term t (NoNoticeIsUnknown, GraceFromLastContact).
func (s *stallTracker) expire(t *term) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.term == t {
		s.gate.Notify(protocol.StallNotice{AllUnknown: true}, s.lastHeard())
		s.publish()
	}
}

// follow exchanges stalls with the coordinator of t until the term ends. The caller holds Volume.mu.
func (s *stallTracker) follow(ctx context.Context, t *term) {
	ctx, stop := t.begin(context.WithoutCancel(ctx))
	s.setTerm(t, stop)
	c, exchanges := t.c.(protocol.StallExchanger)
	if exchanges {
		s.expire(t)
	} else {
		s.notify(t, protocol.StallNotice{})
	}
	s.exchanges.Go(func() {
		if exchanges {
			s.exchange(ctx, t, c)
		}
		<-ctx.Done()
		s.expire(t)
	})
}

func (s *stallTracker) setTerm(t *term, stop context.CancelFunc) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stop()
	s.term = t
	s.stop = stop
	s.publish()
}

// close ends the exchange and waits for it.
func (s *stallTracker) close() {
	s.setTerm(nil, func() {})
	s.exchanges.Wait()
}

// exchange keeps a call waiting at the coordinator, and starts another whenever this node's stalls change.
func (s *stallTracker) exchange(ctx context.Context, t *term, c protocol.StallExchanger) {
	var known uint64
	for pause := time.Duration(0); clock.Sleep(ctx, pause) == nil; {
		call, restart := context.WithCancel(ctx)
		notice, err := c.ExchangeStalls(call, s.v.opts.Node, s.nextReport(t, known, restart))
		restarted := call.Err() != nil
		restart()
		pause = exchangePause
		known = notice.Version
		switch {
		case errors.Is(err, unix.EOPNOTSUPP): // Until 0.10: a coordinator of 0.8 passes nothing on
			s.notify(t, protocol.StallNotice{})
			return
		case err == nil:
			s.notify(t, notice)
		case !restarted:
			pause = exchangeRetry
			s.expire(t)
		}
	}
}

// nextReport returns this node's report. If the call will wait, restart is called when the stalls change. A call that
// carries a change is answered at once and never restarted, or steady changes could keep all reports from arriving.
func (s *stallTracker) nextReport(t *term, known uint64, restart context.CancelFunc) protocol.StallReport {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := protocol.StallReport{Epoch: t.epoch, Number: stallReports.Add(1), Stalls: s.own}
	if s.term != t {
		return r
	}
	if !s.unreported && known != 0 {
		r.Known = known
		s.restart = restart
	}
	s.unreported = false
	return r
}
