package fence

import (
	"context"
	"errors"
	"fmt"
	"time"

	"lunar/datapath/device"
)

// LeaseOptions holds the times that fencing by lease relies on.
type LeaseOptions struct {
	// TTL is that of the node lease. A node's deadline is less than TTL after its last renewal.
	TTL time.Duration
	// InFlight bounds how long the device may take for a write. The longer of InFlight and the
	// limit from Late applies.
	InFlight time.Duration
	// Late returns how long a kernel may keep retrying a write. It may be nil.
	Late func() device.LateWrites
	// Margin allows for the guard's work and for clock drift.
	Margin time.Duration
	// Watchdog is the time-out of the nodes' watchdogs; 0 when they have none.
	Watchdog time.Duration
	// Ask requests a proof from the victim's guard, as guard.Ask does, and returns its description.
	// It runs concurrently with the wait, and its context ends with the wait. It may be nil.
	Ask func(ctx context.Context, victim Node) (words string, err error)
}

// Validate returns an error if o is unusable.
func (o LeaseOptions) Validate() error {
	switch {
	case o.TTL <= 0:
		return errors.New("fencing by lease: TTL is missing: use the TTL of the node lease")
	case o.InFlight <= 0:
		return errors.New("fencing by lease: InFlight is missing: specify the time within which the device " +
			"completes or fails each write")
	case o.Margin < o.TTL/50:
		return fmt.Errorf("fencing by lease: Margin is %v: use at least 2 %% of the TTL to allow for clock drift",
			o.Margin)
	case o.Watchdog < 0:
		return fmt.Errorf("fencing by lease: Watchdog is %v: use 0 or more", o.Watchdog)
	}
	return nil
}

// wait returns how much longer a victim may write after having been silent for the given time.
func (o LeaseOptions) wait(silent time.Duration) time.Duration {
	return max(0, o.TTL-silent+o.Watchdog+max(o.InFlight, o.late().Limit)+o.Margin)
}

func (o LeaseOptions) late() device.LateWrites {
	if o.Late == nil {
		return device.LateWrites{}
	}
	return o.Late()
}

type leaseDriver struct {
	noRegistration
	opts LeaseOptions
}

func openLease(o Options) (*leaseDriver, error) {
	if err := o.Lease.Validate(); err != nil {
		return nil, err
	}
	return &leaseDriver{opts: o.Lease}, nil
}

// fence waits for the victim's lease to run out. The wait counts from now, because no renewal
// follows the eviction. A proof from the victim's guard ends it early.
func (l *leaseDriver) fence(ctx context.Context, v Victim) (Proof, error) {
	w := l.opts.wait(v.Silent)
	if l.opts.Ask == nil {
		return l.wait(ctx, w, "")
	}
	waiting, stop := context.WithCancel(ctx)
	defer stop()
	type askResult struct {
		words string
		err   error
	}
	asked, cancel := context.WithTimeout(ctx, w)
	defer cancel()
	results := make(chan askResult, 1)
	go func() {
		words, err := l.opts.Ask(asked, v.Node)
		if err == nil {
			stop()
		}
		results <- askResult{words, err}
	}()
	proof, err := l.wait(waiting, w, "; its guard did not confirm the stop sooner")
	cancel()
	t := <-results
	if t.err == nil {
		return Proof{Detail: "its guard confirmed the stop: " + t.words}, nil
	}
	if err == nil {
		proof.Detail += ": " + t.err.Error()
	}
	return proof, err
}

func (l *leaseDriver) wait(ctx context.Context, w time.Duration, suffix string) (Proof, error) {
	if err := sleepFor(ctx, w); err != nil {
		return Proof{}, fmt.Errorf("wait %v: %w", w, err)
	}
	return Proof{Detail: fmt.Sprintf(
		"waited %v for the fenced node's deadline, its watchdog, and its in-flight writes%s", w, suffix)}, nil
}

func (l *leaseDriver) describe() string {
	late, machines := l.opts.late(), "others wait "+l.opts.wait(0).String()+", or less when that guard answers them"
	if late.Limit >= device.Endless {
		machines = "others wait until that guard answers them, indefinitely if its machine is lost"
	}
	words := "lease: WEAK: a node that loses its lease is stopped at its deadline by its own guard " +
		"process; " + machines +
		". Virtual machines stall during that time. Nothing in the device keeps the node from writing: a virtual " +
		"machine that is paused"
	if late.Limit <= l.opts.InFlight {
		return words + fmt.Sprintf(", or a write that is queued for longer than %v, can damage the volume",
			l.opts.InFlight)
	}
	words += " can damage the volume. The kernel may delay a write " + late.Describe()
	if late.Advice != "" {
		words += "; for a shorter wait " + late.Advice + " on every node"
	}
	return words + ", or use a LUN with reservations or a fence agent"
}
