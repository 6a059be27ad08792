package swap

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/datapath/layout"
)

// ImageAccess is a node's access to a moving image. A session calls one method at a time.
type ImageAccess interface {
	// Changes returns the ranges whose changes have ended since the last call, or an error once they are not known.
	Changes() ([]layout.Range, error)
	// Slow lets changes begin for only so much cost within that time. A time of 0 ends that.
	Slow(credit int64, within time.Duration)
	// Prepare opens the copy, which must be that file.
	Prepare(ctx context.Context, arrival uint64) error
	// Hold keeps all commands and opens from the image, and waits until it is idle. One of the next three
	// methods follows, also after an error.
	Hold(ctx context.Context) error
	Resume()
	Switch()
	// Leave sends the hosts to other nodes, until this one has opened the image anew.
	Leave()
	Close(ctx context.Context)
}

// Arbiter knows the outcome of swaps.
type Arbiter interface {
	// Settle voids a ballot, unless it is committed. It returns the file to which the image has moved, or 0.
	Settle(ctx context.Context, m Move, ballot int64) (arrival uint64, err error)
}

// OpenFunc begins to log the changes of an image that this node has open. leads is that of the Order.
type OpenFunc func(ctx context.Context, m Move, leads bool) (ImageAccess, error)

// maxSessions bounds the images that move at once, as far as one node has them open.
const maxSessions = 1024

// Participant obeys the Leaders of all moves. It is safe for concurrent use.
type Participant struct {
	open    OpenFunc
	arbiter Arbiter

	mu       sync.Mutex          // guards what follows
	sessions map[string]*session // by the move's ID
	closed   bool
}

// NewParticipant returns a Participant, which the caller must Close.
func NewParticipant(open OpenFunc, arbiter Arbiter) *Participant {
	return &Participant{open: open, arbiter: arbiter, sessions: map[string]*session{}}
}

// Obey carries out an order. If ctx ends first, it may still be carried out.
func (p *Participant) Obey(ctx context.Context, o Order) (Report, error) {
	if o.Step == StepTrack {
		return p.track(ctx, o)
	}
	p.mu.Lock()
	s := p.sessions[o.Move.ID]
	p.mu.Unlock()
	if s == nil || s.name != o.Session {
		return noSession, nil
	}
	return s.ask(ctx, o)
}

var noSession = Report{Lost: "it has stopped logging the image's changes"}

// track begins a session. An earlier one of that move ends first, but not before it knows the outcome of its hold.
func (p *Participant) track(ctx context.Context, o Order) (Report, error) {
	p.mu.Lock()
	earlier := p.sessions[o.Move.ID]
	p.mu.Unlock()
	if earlier != nil {
		if _, err := earlier.ask(ctx, Order{Step: StepEnd}); err != nil {
			return Report{}, err
		}
		if err := earlier.await(ctx); err != nil {
			return Report{}, err
		}
	}
	s := &session{
		name: rand.Text(), move: o.Move, arbiter: p.arbiter, calls: make(chan sessionCall), ended: make(chan struct{}),
		unreceived: layout.RangeSet{Limit: maxReportedRanges},
	}
	life, stop := context.WithCancel(context.WithoutCancel(ctx))
	s.stop = stop
	if err := p.add(s); err != nil {
		stop()
		return Report{}, err
	}
	var err error
	if s.access, err = p.open(ctx, o.Move, o.Leads); err != nil {
		p.remove(s)
		return Report{}, err
	}
	go func() { // Close and LeaveVolume wait for it
		s.run(life)
		p.remove(s)
	}()
	return Report{Session: s.name}, nil
}

func (p *Participant) add(s *session) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.closed:
		return operation.ErrStopping
	case p.sessions[s.move.ID] != nil:
		return errStaleOrder
	case len(p.sessions) >= maxSessions:
		return api.Errorf(api.Busy, "%d images are moving, which is the limit", maxSessions)
	}
	p.sessions[s.move.ID] = s
	return nil
}

func (p *Participant) remove(s *session) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.sessions, s.move.ID)
	s.stop()
	close(s.ended)
}

// LeaveVolume ends the sessions that may have an image of a volume open. It returns when they have closed it, or
// ctx ends.
func (p *Participant) LeaveVolume(ctx context.Context, volumeID string) {
	p.stopSessions(ctx, func(m Move) bool { return m.From.VolumeID == volumeID || m.To.VolumeID == volumeID })
}

// Close ends all sessions, and refuses new ones.
func (p *Participant) Close(ctx context.Context) {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.stopSessions(ctx, func(Move) bool { return true })
}

func (p *Participant) stopSessions(ctx context.Context, match func(Move) bool) {
	var stopped []*session
	p.mu.Lock()
	for _, s := range p.sessions {
		if match(s.move) {
			s.stop()
			stopped = append(stopped, s)
		}
	}
	p.mu.Unlock()
	for _, s := range stopped {
		_ = s.await(ctx)
	}
}
