package volumes

import (
	"context"
	"errors"
	"fmt"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence"
)

// UnfencedAdvice says how other nodes get a volume that cannot be fenced.
func UnfencedAdvice(volume string) string {
	return fmt.Sprintf("configure a fence agent on each node and restart it, or accept fencing by lease: "+
		"lunarctl volume set %s --allow-unfenced on", volume)
}

// Alone reports whether this node has no method for the volume. Unless that is Shared, nobody needs fencing.
func (f *Fencer) Alone() bool { return f == nil || f.alone.Load() }

// Follow applies a changed AllowUnfenced. No I/O has to stop for that: the lease keeps nothing on the LUN,
// and a node stops at its deadline whatever its method.
func (f *Fencer) Follow(ctx context.Context, r *records.Volume) error {
	if f == nil {
		return nil
	}
	if f.allowUnfenced.Store(r.AllowUnfenced); !r.AllowUnfenced {
		if f.byLease() && len(f.attacher.membership.Current().Others()) == 0 {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.fencer = nil
			f.method.Store(nil)
			f.alone.Store(true)
		}
		return nil
	}
	if !f.alone.Load() {
		return nil
	}
	_, err := f.Register(ctx)
	f.alone.Store(err != nil)
	return err
}

// leaseWithdrawn reports whether this node shares the volume by a lease that r no longer allows.
func (f *Fencer) leaseWithdrawn(r *records.Volume) bool {
	return !r.AllowUnfenced && f.byLease() && len(f.attacher.membership.Current().Others()) > 0
}

func (f *Fencer) byLease() bool { return f.Method() == string(fence.Lease) }

// LacksFencing reports whether this node finds a volume's LUN, and no method to fence it. It writes nothing.
func (attacher *Attacher) LacksFencing(ctx context.Context, r records.Volume) bool {
	if r.AllowUnfenced {
		return false
	}
	dev, err := attacher.finder(r).open(ctx)
	if err != nil {
		return false
	}
	defer func() { _ = dev.Close() }()
	return errors.Is(attacher.tryFencer(ctx, r, dev.Path), fence.ErrUnfenced)
}
