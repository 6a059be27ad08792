package fence

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/internal/clock"
)

// reservationDriver fences by persistent reservations.
type reservationDriver struct {
	lun       LUN
	admission Admission
	self      Node
	own       device.ReservationKey
	claim     device.ReservationKey // never foreign
	caps      device.ReservationCapabilities
	drain     time.Duration
	hasLeft   func(ctx context.Context, number uint16, incarnation uint32) bool
	log       *slog.Logger

	mu    sync.Mutex // guards state; held while this node's own registration changes
	state stepKind   // stepAdmitted after Admit, stepRefused after Leave; stepFenced is final
}

func openReservations(ctx context.Context, o Options) (*reservationDriver, error) {
	if o.LUN == nil {
		return nil, fmt.Errorf("%s: %w", o.Device, device.ErrNoReservations)
	}
	can, err := o.LUN.Capabilities(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the capabilities of %s: %w", o.Device, err)
	}
	if !can.Supports(reservationType) {
		return nil, fmt.Errorf("%s does not support the reservation type %s: %w",
			o.Device, reservationType, device.ErrNoReservations)
	}
	own, err := device.NewReservationKey(ClusterHash(o.Cluster), o.Self.Number, o.Self.Incarnation)
	if err != nil {
		return nil, err
	}
	if can.NVMe && o.Method == "" {
		byAgent, err := o.usesAgent(ctx)
		if byAgent || o.AllowUnfenced {
			err = alreadyReserved(ctx, o.LUN)
		}
		if err != nil {
			return nil, err
		}
	}
	return &reservationDriver{
		lun: o.LUN, admission: o.Admission, hasLeft: o.HasLeft, self: o.Self, own: own, caps: can, drain: o.Drain, log: o.Log,
		claim: claimKey(o.Owner),
	}, nil
}

// alreadyReserved keeps a namespace with the agent or the lease until somebody reserves it: nodes
// of a release without NVMe reservations may use it that way, and a reservation would lock them
// out.
func alreadyReserved(ctx context.Context, lun LUN) error {
	held, err := lun.ReadReservation(ctx)
	if err == nil && !held.Held() {
		return device.ErrNoReservations
	}
	return err
}

func (r *reservationDriver) describe() string {
	return "reservations: " + r.caps.String() + "; the LUN itself refuses writes of a node that is fenced"
}

func (r *reservationDriver) readState(ctx context.Context) (s lunState, err error) {
	if s.keys, err = r.lun.ReadKeys(ctx); err != nil {
		return s, fmt.Errorf("READ KEYS: %w", err)
	}
	if s.held, err = r.lun.ReadReservation(ctx); err != nil {
		return s, fmt.Errorf("READ RESERVATION: %w", err)
	}
	return s, nil
}

// reserve makes the reservation. If another type is held, the error names its holder.
func (r *reservationDriver) reserve(ctx context.Context) error {
	err := r.lun.Reserve(ctx, r.own, reservationType)
	if err != nil && !errors.Is(err, device.ErrReservationConflict) {
		return err
	}
	s, failed := r.readState(ctx)
	switch {
	case failed != nil:
		return errors.Join(err, failed)
	case s.held.Type == reservationType: // some targets give later registrants a conflict
		return nil
	case err == nil:
		return ErrNotKept
	case !s.held.Held():
		return err
	}
	return fmt.Errorf("%w: key %s holds it as %s: clear that with sg_persist if nobody uses the LUN", ErrForeign, s.held.Key, s.held.Type)
}

// withdrawLimit bounds the removal of a registration, which outlives the caller's context.
const withdrawLimit = 5 * time.Second

func (r *reservationDriver) admit(ctx context.Context) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state == stepFenced {
		return ErrFenced
	}
	s, err := r.readState(ctx)
	if err == nil && r.state == stepAdmitted { // registering again could undo a fencing
		if !s.keys.Has(r.own) {
			r.state = stepFenced
			return ErrFenced
		}
		return nil
	}
	if err != nil {
		return err
	}
	if err := r.checkForeign(s.keys); err != nil {
		return err
	}
	m, cause := newRegistrationState(r.own), error(nil)
	for !m.final {
		if err := r.step(ctx, m); err != nil {
			cause = errors.Join(cause, err)
			if m.next() == stepCheckAdmission && !m.registered {
				return cause
			}
		}
	}
	switch m.next() {
	case stepAdmitted:
		r.state = stepAdmitted
		return nil
	case stepFenced:
		r.state = stepFenced
		return ErrFenced
	}
	if cause != nil {
		return cause
	}
	return ErrNotAdmitted
}

// step executes one step of this node's registration and passes the result to m.
func (r *reservationDriver) step(ctx context.Context, m *registrationState) error {
	switch m.next() {
	case stepCheckAdmission:
		admitted, err := r.admission.Admitted(ctx, r.self)
		m.onAdmission(admitted, err)
		return err
	case stepRegister:
		failed, err := r.lun.RegisterIgnore(ctx, r.own)
		if err == nil && len(failed) > 0 {
			r.log.Warn("paths not registered", "error", failed.Err())
		}
		m.done(err)
		return err
	case stepReserve:
		err := r.reserve(ctx)
		if m.done(err); err != nil {
			m.todo = stepUnregister
		}
		return err
	case stepUnregister:
		err := r.withdraw(ctx)
		m.done(err)
		return err
	}
	s, err := r.readState(ctx)
	if err != nil {
		m.todo = stepUnregister
		return err
	}
	m.onRead(s)
	if !m.confirmed { // a node is evicted before its key is preempted
		if admitted, err := r.admission.Admitted(ctx, r.self); err == nil && admitted {
			return ErrNotKept
		}
	}
	return nil
}

// checkForeign returns ErrForeign if there are keys from outside this cluster.
func (r *reservationDriver) checkForeign(keys device.Registrations) error {
	var others []string
	for _, k := range keys.Keys {
		if k.Cluster() != r.own.Cluster() && k != r.claim && !slices.Contains(others, k.String()) {
			others = append(others, k.String())
		}
	}
	if len(others) == 0 {
		return nil
	}
	return fmt.Errorf("%w: keys %s do not belong to this cluster: stop other hosts from using the LUN, then clear "+
		"the keys with sg_persist",
		ErrForeign, strings.Join(others, ", "))
}

func (r *reservationDriver) fence(ctx context.Context, v Victim) (Proof, error) {
	p := newPreemptionState(r.own, func(k device.ReservationKey) bool {
		return k.Cluster() == r.own.Cluster() && k.Node() == v.Number && k.Incarnation() <= v.Incarnation
	})
	s, err := r.prove(ctx, p, r.lun.PreemptAbort)
	if err != nil {
		return Proof{}, err
	}
	words := "the key had already been removed; waited for any outstanding I/O"
	if len(p.aborted) > 0 {
		words = "PREEMPT AND ABORT done, READ KEYS no longer lists the key"
	}
	return Proof{Generation: s.keys.Generation, Detail: words}, nil
}

// preemptFunc removes the victim's key. When it succeeds, the victim has no write in flight.
type preemptFunc func(ctx context.Context, own, victim device.ReservationKey, t device.ReservationType) error

// prove runs p until it finishes or ctx ends, and returns the last state read from the LUN.
func (r *reservationDriver) prove(ctx context.Context, p *preemptionState, preempt preemptFunc) (s lunState, err error) {
	var wait time.Duration
	for ctx.Err() == nil {
		var failed error
		switch p.next() {
		case stepProven:
			return s, nil
		case stepFenced:
			return s, r.markFenced()
		case stepRead:
			if s, failed = r.readState(ctx); failed == nil {
				p.onRead(s)
			}
		case stepReserve:
			failed = r.reserve(ctx)
			p.done(failed)
		case stepPreempt:
			failed = preempt(ctx, r.own, p.target, reservationType)
			p.done(failed)
		case stepDrain:
			failed = sleepFor(ctx, r.drain)
			p.done(failed)
		}
		if errors.Is(failed, ErrForeign) || errors.Is(failed, ErrNotKept) {
			return s, failed
		}
		if failed != nil {
			err = failed
			r.log.Debug("fencing goes on", "error", failed)
			if backOff(ctx, &wait) != nil {
				break
			}
		}
	}
	return s, errors.Join(ctx.Err(), err)
}

// sleepFor waits for d on CLOCK_BOOTTIME.
func sleepFor(ctx context.Context, d time.Duration) error { return sleepUntil(ctx, bootTime()+d) }

// markFenced records permanently that this node is fenced, and returns ErrFenced. For a node that
// is not admitted it only returns ErrNotAdmitted.
func (r *reservationDriver) markFenced() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state == stepAdmitted || r.state == stepFenced {
		r.state = stepFenced
		return ErrFenced
	}
	return fmt.Errorf("%w: its key is not registered", ErrNotAdmitted)
}

func (r *reservationDriver) check(ctx context.Context) error {
	keys, err := r.lun.ReadKeys(ctx)
	if err != nil {
		return fmt.Errorf("READ KEYS: %w", err)
	}
	if !keys.Has(r.own) {
		return r.markFenced()
	}
	return nil
}

// paths confirms each path's registration by registering its own key over it, which an unregistered
// path refuses.
func (r *reservationDriver) paths(ctx context.Context, idle bool) error {
	if _, err := r.lun.Rescan(); err != nil {
		r.log.Warn("cannot open a path", "error", err)
	}
	if err := r.check(ctx); err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state != stepAdmitted {
		return ErrNotAdmitted
	}
	failed, _ := r.lun.Register(ctx, r.own, r.own)
	bare := unregistered(failed)
	if len(bare) == 0 {
		return nil
	}
	if !idle {
		return fmt.Errorf("%w: %s: hand the volume over or suspend its I/O, then it can be registered", ErrPathUnregistered, strings.Join(bare, ", "))
	}
	return r.registerMore(ctx, bare)
}

func unregistered(failed device.PathErrors) (names []string) {
	for name, err := range failed {
		if errors.Is(err, device.ErrReservationConflict) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// registerMore registers the remaining paths, checking the admission before and after. The caller
// holds mu.
func (r *reservationDriver) registerMore(ctx context.Context, bare []string) error {
	if admitted, err := r.admission.Admitted(ctx, r.self); err != nil || !admitted {
		return errors.Join(ErrNotAdmitted, err)
	}
	failed, _ := r.lun.Register(ctx, 0, r.own) // paths that are registered refuse it
	admitted, err := r.admission.Admitted(ctx, r.self)
	if err != nil || !admitted {
		r.state = stepFenced
		return errors.Join(ErrFenced, err, r.withdraw(ctx))
	}
	var left error
	for _, name := range bare {
		if failed[name] != nil {
			left = errors.Join(left, fmt.Errorf("%w: %w", ErrPathUnregistered, failed[name]))
		}
	}
	return left
}

func (r *reservationDriver) sweep(ctx context.Context, ask func(context.Context) ([]Node, error)) ([]device.ReservationKey, error) {
	s, err := r.readState(ctx)
	if err != nil {
		return nil, err
	}
	members, err := ask(ctx)
	if err != nil {
		return nil, err
	}
	there := s.keys
	known := map[device.ReservationKey]bool{r.own: true}
	for _, n := range members {
		k, err := device.NewReservationKey(r.own.Cluster(), n.Number, n.Incarnation)
		if err != nil {
			return nil, err
		}
		known[k] = true
	}
	// A key that appeared after the first read may belong to a node that has just joined.
	unknown := func(k device.ReservationKey) bool {
		return k.Cluster() == r.own.Cluster() && !known[k] && there.Has(k)
	}
	if !slices.ContainsFunc(s.keys.Keys, unknown) && s.keys.Has(r.own) && s.held.Type == reservationType {
		return nil, r.checkForeign(s.keys)
	}
	p := newPreemptionState(r.own, unknown)
	if s, err = r.prove(ctx, p, r.removeStaleKey); err != nil {
		return nil, err
	}
	var gone []device.ReservationKey
	for k := range p.aborted {
		gone = append(gone, k)
	}
	slices.Sort(gone)
	return gone, r.checkForeign(s.keys)
}

// removeStaleKey aborts no commands of a node that has left in order. It has no writes to abort, and
// the LIO of Linux 6.1 can deadlock in PREEMPT AND ABORT while that node shuts down.
func (r *reservationDriver) removeStaleKey(ctx context.Context, own, victim device.ReservationKey, t device.ReservationType) error {
	if r.hasLeft != nil && r.hasLeft(ctx, victim.Node(), victim.Incarnation()) {
		return r.lun.Preempt(ctx, own, victim, t)
	}
	return r.lun.PreemptAbort(ctx, own, victim, t)
}

// leave keeps the key on the LUN for the coordinator's next sweep, unless eject is set. Only a node
// whose own key stays may remove keys: the reservation ends with its last registrant, and a fenced
// node that was only stopped could then write again.
func (r *reservationDriver) leave(ctx context.Context, eject bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.state != stepAdmitted {
		return nil
	}
	if eject {
		err := r.unregister(ctx)
		if errors.Is(err, device.ErrReservationConflict) {
			r.state = stepFenced
			return ErrFenced
		}
		if err != nil {
			return err
		}
	}
	r.state = stepRefused
	return nil
}

// unregister takes this node's key away. The last node clears the LUN: a path that is gone keeps
// its registration, and with it the reservation.
func (r *reservationDriver) unregister(ctx context.Context) error {
	keys, err := r.lun.ReadKeys(ctx)
	if err == nil && !slices.ContainsFunc(keys.Keys, func(k device.ReservationKey) bool { return k != r.own }) {
		return r.lun.Clear(ctx, r.own)
	}
	_, err = r.lun.Unregister(ctx, r.own)
	return err
}

// withdraw takes this node's key away again, unless it is the last one and keeps the reservation.
func (r *reservationDriver) withdraw(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withdrawLimit)
	defer cancel()
	s, err := r.readState(ctx)
	if err != nil {
		return err
	}
	others := slices.ContainsFunc(s.keys.Keys, func(k device.ReservationKey) bool { return k != r.own })
	if s.held.Type == reservationType && !others {
		return nil
	}
	if _, err = r.lun.Unregister(ctx, r.own); errors.Is(err, device.ErrReservationConflict) {
		return nil // there was none
	}
	return err
}

// bootTime returns CLOCK_BOOTTIME, which never steps and counts during suspend.
// It is a variable so that tests can use a fake clock.
var bootTime = func() time.Duration {
	var t unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &t) // cannot fail for this clock
	return time.Duration(t.Nano())
}

// sleepUntil returns when CLOCK_BOOTTIME has reached the instant.
func sleepUntil(ctx context.Context, until time.Duration) error {
	for {
		left := until - bootTime()
		if left <= 0 {
			return nil
		}
		if err := clock.Sleep(ctx, left); err != nil {
			return err
		}
	}
}
