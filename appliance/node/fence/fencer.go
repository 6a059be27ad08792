package fence

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"lunar/datapath/device"
	"lunar/internal/clock"
)

// Options of a Fencer.
type Options struct {
	Volume    string
	Device    string // path, passed to agents
	Cluster   string // the cluster's id
	Owner     string // the ID in the key of a Claim, which a crash may have left on the LUN
	Self      Node
	Admission Admission
	Log       *slog.Logger

	// HasLeft reports whether an incarnation is known to have ended all its I/O and left. Optional.
	HasLeft func(ctx context.Context, number uint16, incarnation uint32) bool
	// Method forces a method. "" selects the strongest that is supported and configured.
	Method Method
	Agent  AgentOptions
	Lease  LeaseOptions
	// AllowUnfenced lets several nodes use a device without reservations and without an agent.
	AllowUnfenced bool
	// Drain bounds how long the LUN may still execute a command whose sender's key was removed
	// without a successful response to the preempt. 0 means DefaultDrain.
	Drain time.Duration
	// LUN is nil for a device without reservations. The caller closes it after the Fencer's last
	// call.
	LUN LUN
}

// DefaultDrain is far above the 2 ms measured between a preempt and its victim's last write.
const DefaultDrain = time.Second

// Bounds of the back-off between retries.
const (
	firstPause = 10 * time.Millisecond
	maxPause   = time.Second
)

// Validate returns an error if o is unusable.
func (o Options) Validate() error {
	switch {
	case o.Volume == "" || o.Device == "":
		return errors.New("fence: Volume and Device must be given")
	case o.Self.Name == "" || o.Self.Number == 0:
		return errors.New("fence: Self needs a name, and a number other than 0")
	case o.Admission == nil || o.Log == nil:
		return errors.New("fence: Admission and Log must be given")
	case o.Drain < 0:
		return fmt.Errorf("fence: Drain is %v: use 0 or more", o.Drain)
	}
	return nil
}

// Fencer fences the nodes of one volume and maintains this node's own registration. It is safe for
// concurrent use.
type Fencer struct {
	driver methodDriver
	name   Method
	opts   Options
}

// Open chooses the method. If none applies, it returns ErrUnfenced with advice for the user.
func Open(ctx context.Context, o Options) (*Fencer, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	if o.Drain == 0 {
		o.Drain = DefaultDrain
	}
	f := &Fencer{opts: o}
	var err error
	if f.name, f.driver, err = o.choose(ctx); err != nil {
		return nil, fmt.Errorf("volume %s: %w", o.Volume, err)
	}
	return f, nil
}

func (o Options) choose(ctx context.Context) (Method, methodDriver, error) {
	if o.Method == Mirror {
		return Mirror, mirrorDriver{}, nil
	}
	refused := errors.New("the requested method is lease")
	if o.Method == "" || o.Method == Reservations {
		m, err := openReservations(ctx, o)
		if err == nil || o.Method == Reservations || !errors.Is(err, device.ErrNoReservations) {
			return Reservations, m, err
		}
		refused = err
	}
	byAgent, err := o.usesAgent(ctx)
	if err != nil {
		return "", nil, err
	}
	if o.Method == Agent || o.Method == "" && byAgent {
		m, err := openAgent(ctx, o)
		return Agent, m, err
	}
	if o.Method != Lease && o.Method != "" {
		return "", nil, fmt.Errorf("unknown fencing method %q: use reservations, agent or lease", o.Method)
	}
	if !o.AllowUnfenced {
		return "", nil, fmt.Errorf("%w: %s: %w: use a LUN with SCSI-3 or NVMe reservations, configure a fence "+
			"agent, or accept with --allow-unfenced that only a lease prevents a failed node "+
			"from writing", ErrUnfenced, o.Device, refused)
	}
	m, err := openLease(o)
	return Lease, m, err
}

// Method returns the method in use.
func (f *Fencer) Method() Method { return f.name }

// Describe explains the method and its limits, for `volume show`.
func (f *Fencer) Describe() string { return f.driver.describe() }

// MaxTakeoverWait returns the longest that a takeover waits when the victim's machine is lost. It
// is 0 for methods that do not rely on waiting.
func (f *Fencer) MaxTakeoverWait() time.Duration {
	if f.name != Lease {
		return 0
	}
	return f.opts.Lease.wait(0)
}

// Weak reports whether only the victim itself stops its writes. Validation warns of that.
func (f *Fencer) Weak() bool { return f.name == Lease }

// Admit gives this node the right to write to the device. Call it before the first I/O, while
// nothing on this node, not even an earlier incarnation, has the device mounted. It returns
// ErrNotAdmitted if this incarnation is not a member or was evicted during the call, and ErrFenced
// if it can never be admitted again.
func (f *Fencer) Admit(ctx context.Context) error {
	return f.wrap("admit "+f.opts.Self.String(), f.driver.admit(ctx))
}

// Fence ensures that the victim can no longer write to the volume, and returns the proof. It
// retries until ctx ends. It returns ErrFenced if this node itself was fenced.
func (f *Fencer) Fence(ctx context.Context, v Victim) (Proof, error) {
	if v.Number == f.opts.Self.Number && v.Incarnation >= f.opts.Self.Incarnation {
		return Proof{}, fmt.Errorf("volume %s: fence %s: a node cannot fence itself", f.opts.Volume, v.Node)
	}
	began := time.Now()
	p, err := f.driver.fence(ctx, v)
	if err != nil {
		return Proof{}, f.wrap("fence "+v.Node.String(), err)
	}
	p.Volume, p.Victim, p.Method, p.At, p.Took = f.opts.Volume, v.Node, f.name, time.Now(), time.Since(began)
	f.opts.Log.Warn("node fenced", "volume", p.Volume, "node", v.Name, "incarnation", v.Incarnation,
		"method", p.Method, "took", p.Took, "proof", p.Detail)
	return p, nil
}

// Check verifies this node's registration. Call it periodically and after each reservation conflict
// (EBADE). On ErrFenced the caller must stop all I/O and shut its mounts down at once.
func (f *Fencer) Check(ctx context.Context) error { return f.wrap("check", f.driver.check(ctx)) }

// Paths verifies the registration of each path; call it whenever the paths change. It registers a
// path only if this node is idle, with nothing mounted and no direct I/O in flight or queued.
// Otherwise a node that is being fenced could let its queued writes through again. On
// ErrPathUnregistered the caller hands the volume over or suspends I/O, and calls again.
func (f *Fencer) Paths(ctx context.Context, idle bool) error {
	return f.wrap("register paths", f.driver.paths(ctx, idle))
}

// Sweep removes and returns this cluster's keys that belong to none of members. The coordinator
// calls it. If the LUN has keys from outside the cluster, it also returns ErrForeign.
func (f *Fencer) Sweep(ctx context.Context, members []Node) ([]device.ReservationKey, error) {
	return f.SweepFunc(ctx, func(context.Context) ([]Node, error) { return members, nil })
}

// SweepFunc works like Sweep while the membership changes. It calls members, which must read
// linearizably, after reading the keys. A node is admitted before it registers, so any of those
// keys without a member belongs to a node that has left.
func (f *Fencer) SweepFunc(ctx context.Context, members func(context.Context) ([]Node, error)) ([]device.ReservationKey, error) {
	gone, err := f.driver.sweep(ctx, members)
	return gone, f.wrap("sweep", err)
}

// Leave gives up this node's right to write, after all its I/O has ended. The key stays on the LUN
// until a coordinator sweeps it: removing the last key would release the reservation, which still
// blocks fenced nodes that only seem dead.
func (f *Fencer) Leave(ctx context.Context) error {
	return f.wrap("leave", f.driver.leave(ctx, false))
}

// Eject works like Leave for a volume that the cluster gives up. It removes this node's key, and
// the reservation ends with the last key. Call Sweep first, for the keys of nodes that have left.
func (f *Fencer) Eject(ctx context.Context) error {
	return f.wrap("eject", f.driver.leave(ctx, true))
}

func (f *Fencer) wrap(what string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("volume %s: %s by %s: %w", f.opts.Volume, what, f.name, err)
}

// backOff sleeps for *length and doubles it. It returns ctx's error if ctx ends first.
func backOff(ctx context.Context, length *time.Duration) error {
	pause := max(*length, firstPause)
	*length = min(pause*2, maxPause)
	return clock.Sleep(ctx, pause)
}
