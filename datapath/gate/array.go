package gate

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"lunar/datapath/gate/link"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
	"lunar/internal/clock"
)

// The limits to give each leg's nbd device.
const (
	// MaxRequest bounds a read or write. A leg has a buffer for every request that the kernel can send at once, 16 MiB
	// in all. With less, held writes could keep the gate from reading a bitmap write that they wait for.
	MaxRequest = 128 << 10
	// MaxDiscard bounds a discard, and so the time for which a disk delays the writes behind it.
	MaxDiscard = 128 << 20
)

// attemptTimeout bounds one attempt to write the record or to replace a session.
const attemptTimeout = 5 * time.Second

const (
	// failTimeout bounds the wait for md to fail a dropped leg.
	failTimeout = 500 * time.Millisecond
	// checkTries bounds the ticks for which writes wait while md's state cannot be read.
	checkTries = 30
)

// ErrClosed means that Close has been called.
var ErrClosed = errors.New("the gates are closed")

// Options connect an Array to the cluster. Each callback runs on a goroutine of its own, perhaps beside others, and
// must return when its context ends. The callbacks that write the record do so on condition that the term lasts, and
// return machine.Unknown after any error, so that they are called again.
type Options struct {
	Array md.Array
	// Slowdown multiplies the time that copies and callbacks have to answer. 0 means 1.
	Slowdown int
	// Dial opens a session with a copy, in the array's term. The context bounds only the opening.
	Dial func(ctx context.Context, name string) (link.Session, error)
	// Drop writes the record without a copy, even if that is not current. The same transaction refuses to drop the last
	// current copy.
	Drop func(ctx context.Context, name string, cause machine.Cause) machine.Outcome
	// Mark records that the bitmap is incomplete.
	Mark func(ctx context.Context) machine.Outcome
}

// Array runs the gates of one array, from before its assembly until after its stop. It is safe for concurrent use.
//
// A copy goes through Open, Attach, Cover unless it was current already, and Remove. Close or Remove a gate before its
// nbd device is disconnected, because losing the socket ends the term.
type Array struct {
	options Options
	ctx     context.Context // ends with the term, or with Close
	cancel  context.CancelCauseFunc
	tasks   sync.WaitGroup

	mu      sync.Mutex // guards what follows, and the gates
	machine *machine.Machine
	gates   [machine.MaxLegs]*gate
	changed chan struct{}
	// unchecked has the legs of a Check that could not read md's state, and checkFailures counts its attempts.
	unchecked     machine.Legs
	checkFailures int
}

// New returns an Array without gates.
func New(o Options) *Array { return newArray(o, o.Limits()) }

// maxTimeoutSlowdown keeps the wait for a hung copy shorter than the time that a node has to hand a volume over.
const maxTimeoutSlowdown = 2

// Limits returns the limits of the gates.
func (o *Options) Limits() machine.Limits {
	limits := machine.DefaultLimits()
	limits.Timeout *= min(o.slowdown(), maxTimeoutSlowdown)
	limits.QueueTimeout *= o.slowdown()
	limits.DiscardTimeout *= o.slowdown()
	limits.Patience *= o.slowdown()
	return limits
}

func (o *Options) slowdown() int { return max(o.Slowdown, 1) }

// beginAttempt applies attemptTimeout to a callback.
func (a *Array) beginAttempt(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, attemptTimeout*time.Duration(a.options.slowdown()))
}

func newArray(o Options, limits machine.Limits) *Array {
	a := &Array{options: o, machine: machine.New(limits), changed: make(chan struct{})}
	a.ctx, a.cancel = context.WithCancelCause(context.Background())
	a.tasks.Go(a.tick)
	return a
}

// tick counts one tick for each sleep, however long that took. While this process is stopped or starved, answers wait
// unread in its sockets, and the clock would blame the copies.
func (a *Array) tick() {
	for clock.Sleep(a.ctx, clock.UntilTick(machine.TickInterval)) == nil {
		a.mu.Lock()
		a.machine.Tick()
		if a.unchecked != 0 {
			a.check(a.unchecked)
		}
		a.act()
		a.announce()
		a.mu.Unlock()
	}
}

// Done is closed when the term must end (rule 7), and by Close. No further request is forwarded or failed.
func (a *Array) Done() <-chan struct{} { return a.ctx.Done() }

// Err returns nil until Done is closed, and then the reason.
func (a *Array) Err() error { return context.Cause(a.ctx) }

// Close closes all sessions and sockets. Requests that md still sends or waits for are never answered.
func (a *Array) Close() {
	a.mu.Lock()
	a.cancel(ErrClosed)
	for _, g := range a.gates {
		if g != nil {
			a.remove(g)
		}
	}
	a.mu.Unlock()
	a.tasks.Wait()
}

// Open opens a session with a copy, and returns its disk. After a failure of the copy, Remove it before the next Open.
func (a *Array) Open(ctx context.Context, name string) (link.Disk, error) {
	g, err := a.reserve(name)
	if err != nil {
		return link.Disk{}, err
	}
	s, err := a.options.Dial(ctx, name)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err != nil {
		a.remove(g)
		return link.Disk{}, err
	}
	if g.isOver() {
		s.Close()
		a.remove(g)
		return link.Disk{}, g.whyOver()
	}
	g.session = &session{Session: s, gate: g}
	return s.Disk(), nil
}

// reserve comes before Dial, because a second session with a copy would end the first.
func (a *Array) reserve(name string) (*gate, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.Err(); err != nil {
		return nil, err
	}
	if a.find(name) != nil {
		return nil, fmt.Errorf("copy %s is open already", name)
	}
	free := slices.Index(a.gates[:], nil)
	if free < 0 {
		return nil, fmt.Errorf("an array has at most %d copies", machine.MaxLegs)
	}
	a.gates[free] = newGate(a, name, machine.Leg(free))
	return a.gates[free], nil
}

func (a *Array) find(name string) *gate {
	for _, g := range a.gates {
		if g != nil && g.name == name {
			return g
		}
	}
	return nil
}

func (a *Array) opened(name string) (*gate, error) {
	if err := a.Err(); err != nil {
		return nil, err
	}
	g := a.find(name)
	if g == nil || g.session == nil {
		return nil, fmt.Errorf("copy %s is not open", name)
	}
	return g, nil
}

func (a *Array) attached(name string) (*gate, error) {
	g, err := a.opened(name)
	if err == nil && g.leg == nil {
		return nil, fmt.Errorf("copy %s has no leg", name)
	}
	return g, err
}

// Disk gives the coordinator an open copy's disk, until ctx ends. Its errors drop no copy, but a write that ctx cuts
// short ends the session. It refuses writes once the copy has a leg, because rule 4 would not see them.
func (a *Array) Disk(ctx context.Context, name string) (md.Disk, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	g, err := a.opened(name)
	if err != nil {
		return nil, err
	}
	return disk{link.NewFile(ctx, g.session.Session), g}, nil
}

type disk struct {
	*link.File
	gate *gate
}

func (d disk) WriteAt(p []byte, offset int64) (int, error) {
	d.gate.array.mu.Lock()
	hasLeg := d.gate.leg != nil
	d.gate.array.mu.Unlock()
	if hasLeg {
		return 0, fmt.Errorf("copy %s can be written only through its leg", d.gate.name)
	}
	return d.File.WriteAt(p, offset)
}

// Leg is the nbd device of a copy.
type Leg struct {
	Path string
	// Socket carries the device's requests.
	Socket net.Conn
	// DiskSize is the size that the disk had when its metadata was written.
	DiskSize int64
	// Current says that the record names the copy, if only as a follower. Attach all such copies before the assembly.
	Current bool
}

// Attach begins to serve the leg of an open copy that has md's metadata. It takes the socket over, even if it fails.
func (a *Array) Attach(ctx context.Context, name string, l Leg) error {
	if err := a.attach(ctx, name, l); err != nil {
		return errors.Join(fmt.Errorf("attach %s: %w", l.Path, err), l.Socket.Close())
	}
	return nil
}

func (a *Array) attach(ctx context.Context, name string, l Leg) error {
	d, err := a.Disk(ctx, name)
	if err != nil {
		return err
	}
	described, err := describe(d, l.DiskSize, l.Current)
	if err != nil {
		return err
	}
	fresh := newLeg(l, described.DataSize)
	a.mu.Lock()
	defer a.mu.Unlock()
	g, err := a.opened(name)
	if err != nil {
		return err
	}
	if g.leg != nil {
		return fmt.Errorf("copy %s has a leg already", name)
	}
	a.machine.Attach(g.number, described)
	g.start(fresh) //nolint:contextcheck // the gate outlives the call
	a.announce()
	return nil
}

// Cover applies rules 3 and 4 to a copy. It fails unless md uses the leg and the gate has neither failed a write nor
// begun a drop. The caller checks that md has recovered the copy, and the other conditions of rule 11.
func (a *Array) Cover(name string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	g, err := a.attached(name)
	if err != nil {
		return err
	}
	if inUse, err := g.isInUse(); !inUse {
		return errors.Join(fmt.Errorf("copy %s: %s", name, machine.FailedByMD), err)
	}
	if !a.machine.Cover(g.number) {
		return fmt.Errorf("copy %s: %s", name, a.machine.Status(g.number).Cause)
	}
	a.announce()
	return nil
}

// Drop drops a copy that has a leg, and returns once its gate fails all requests. The drop goes on if ctx ends first.
func (a *Array) Drop(ctx context.Context, name string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	g, err := a.attached(name)
	if err != nil {
		return err
	}
	a.machine.Drop(g.number)
	a.act() //nolint:contextcheck // the drop outlives the call
	a.announce()
	for g.announced.state == machine.Dropping {
		changed := a.changed
		a.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
			err = context.Cause(ctx)
		case <-g.ctx.Done():
			err = g.whyOver()
		}
		a.mu.Lock()
		if err != nil {
			return err
		}
	}
	if g.announced.state != machine.Failed {
		return fmt.Errorf("drop copy %s: %w", name, machine.ErrLastCopy)
	}
	return nil
}

// Remove closes the session and the socket of a copy, if it is open. md must have released the leg. Remove refuses a
// copy that may be current.
func (a *Array) Remove(name string) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	g := a.find(name)
	if g == nil {
		return nil
	}
	if g.announced.covered && a.Err() == nil {
		return fmt.Errorf("copy %s may be current, and must be dropped first", name)
	}
	a.remove(g)
	return nil
}

func (a *Array) remove(g *gate) {
	if a.gates[g.number] != g {
		return
	}
	a.gates[g.number] = nil
	g.close()
	if g.leg != nil {
		a.machine.Detach(g.number)
	}
	a.wake()
}
