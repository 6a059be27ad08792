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
		return errors.New("fencing by lease: TTL is missing: give the node lease's")
	case o.InFlight <= 0:
		return errors.New("fencing by lease: InFlight is missing: give the time in which the device ends or fails each write")
	case o.Margin < o.TTL/50:
		return fmt.Errorf("fencing by lease: Margin is %v: give 2 %% of the TTL at least, for clocks that run apart", o.Margin)
	case o.Watchdog < 0:
		return fmt.Errorf("fencing by lease: Watchdog is %v: give 0 or more", o.Watchdog)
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
	proof, err := l.wait(waiting, w, "; its guard did not prove it sooner")
	cancel()
	t := <-results
	if t.err == nil {
		return Proof{Detail: "its guard proved it: " + t.words}, nil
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
	return Proof{Detail: fmt.Sprintf("waited %v: the victim's deadline, its watchdog, and the writes that its device had%s", w, suffix)}, nil
}

func (l *leaseDriver) describe() string {
	late, machines := l.opts.late(), "others wait "+l.opts.wait(0).String()+", or less when that guard answers them"
	if late.Limit >= device.Endless {
		machines = "others wait until that guard answers them, for ever if its machine is lost"
	}
	words := "lease: WEAK: a node that is out stops by itself at its deadline, by a guard process; " + machines +
		". Virtual machines stand still for as long. Nothing in the device keeps the node from writing: a virtual machine that is paused"
	if late.Limit <= l.opts.InFlight {
		return words + fmt.Sprintf(", or a write that stays longer than %v in a queue, can damage the volume", l.opts.InFlight)
	}
	words += " can damage the volume. The kernel may keep a write " + late.Describe()
	if late.Advice != "" {
		words += "; for a shorter wait " + late.Advice + " on every node"
	}
	return words + ", or use a LUN with reservations or a fence agent"
}
