package volumes

import (
	"context"
	"errors"
	"fmt"

	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence"
	"lunar/datapath/device"
)

// UnfencedAdvice says how other nodes get a volume that cannot be fenced.
func UnfencedAdvice(volume string) string {
	return fmt.Sprintf("give each node a fence agent (`lunarctl node fence-device set`), or accept fencing by lease: "+
		"lunarctl volume set %s --allow-unfenced on", volume)
}

// Alone reports whether this node has no method for the volume. Unless that is Shared, nobody needs fencing.
func (f *Fencer) Alone() bool { return f == nil || f.alone.Load() }

// Follow applies a changed AllowUnfenced and new fence devices. No I/O has to stop for that: lease and agent keep
// nothing on the LUN, and a node stops at its deadline whatever its method.
func (f *Fencer) Follow(ctx context.Context, r *records.Volume) error {
	if f == nil || r.Mirrored() {
		return nil
	}
	f.allowUnfenced.Store(r.AllowUnfenced)
	switch {
	case r.AllowUnfenced && f.Method() == string(fence.Agent) && !f.options.Agent.Configured():
		return f.switchTo(ctx, fence.Lease)
	case !r.AllowUnfenced && f.hasStoredDevices() && f.byLease():
		return f.switchTo(ctx, fence.Agent)
	case !r.AllowUnfenced && !f.hasStoredDevices():
		if f.byLease() && len(f.attacher.deps.Membership.Current().Others()) == 0 {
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

func (f *Fencer) hasStoredDevices() bool { return len(f.options.Agent.StoredNodes()) > 0 }

// switchTo changes between lease and agent. A fencing in progress starts again with the new method, so that allowing
// the lease ends the wait for a dead BMC.
func (f *Fencer) switchTo(ctx context.Context, method fence.Method) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	o := f.options
	o.Method = method
	o.AllowUnfenced = method == fence.Lease
	next, err := fence.Open(ctx, o)
	if err != nil {
		return err
	}
	f.fencer = next
	f.method.Store(&method)
	close(f.switched)
	f.switched = make(chan struct{})
	return nil
}

var errSwitched = errors.New("the fencing method has changed")

// fenceUntilSwitch fences by the current method. It returns errSwitched if switchTo interrupts it.
func (f *Fencer) fenceUntilSwitch(ctx context.Context, v fence.Victim) (fence.Proof, error) {
	f.mu.Lock()
	switched := f.switched
	f.mu.Unlock()
	fencer, err := f.Register(ctx)
	if err != nil {
		return fence.Proof{}, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		select {
		case <-switched:
			cancel(errSwitched)
		case <-ctx.Done():
		}
	}()
	proof, err := fencer.Fence(ctx, v)
	if err != nil && errors.Is(context.Cause(ctx), errSwitched) {
		err = errSwitched
	}
	return proof, err
}

// leaseWithdrawn reports whether this node shares the volume by a lease that r no longer allows, and that Follow
// cannot replace.
func (f *Fencer) leaseWithdrawn(r *records.Volume) bool {
	return !r.AllowUnfenced && f.byLease() && !f.hasStoredDevices() &&
		len(f.attacher.deps.Membership.Current().Others()) > 0
}

func (f *Fencer) byLease() bool { return f.Method() == string(fence.Lease) }

// LacksFencing reports whether this node finds a volume's LUN, and no method to fence it. It writes nothing.
func (attacher *Attacher) LacksFencing(ctx context.Context, r records.Volume) bool {
	if r.AllowUnfenced || r.Mirrored() {
		return false
	}
	dev, err := attacher.finder(r).open(ctx)
	if err != nil {
		return false
	}
	defer func() { _ = dev.Close() }()
	_, err = attacher.tryFencer(ctx, r, dev.Path)
	return errors.Is(err, fence.ErrUnfenced)
}

// LeaseWouldNotEnd reports whether this node would fence a LUN by lease if that were allowed, although its multipath
// map queues without a time limit. It writes nothing.
func (attacher *Attacher) LeaseWouldNotEnd(ctx context.Context, wwid string) (bool, error) {
	all, err := attacher.scanner.scan(attacher.deps.Storage.Allowed)
	if err != nil {
		return false, err
	}
	for _, path := range all.Find(wwid) {
		if device.LateWritesOf(path).EndlessQueue {
			method, err := attacher.tryFencer(ctx, records.Volume{Name: wwid, AllowUnfenced: true}, path)
			return method == fence.Lease, err
		}
	}
	return false, nil
}
