package volume

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"lunar/datapath/protocol"
)

// Initiators repeat a command only a few times after BUSY: QEMU gives up after seven retries. While a retry cannot
// succeed, operations therefore wait on this node, as they do during a takeover. The wait does not extend the limit of
// an initiator's change. One that has waited longer than MaxWriteWait is never executed, and gets its ErrLate when the
// outage ends.

// Outage says which nodes have lost the disk, as far as that changes how this node's I/O waits.
type Outage uint32

// The values of Outage.
const (
	// NoOutage means that the disk is reached directly or through the coordinator.
	NoOutage Outage = iota
	// CoordinatorOutage means that the coordinator has lost the disk, and may regain it or hand over. Changes that
	// have become late wait for that, within Options.Redirected.
	CoordinatorOutage
	// ArrayOutage means that no node reaches the disk. All new I/O waits, and Options.Redirected does not apply. The
	// caller must bound this state.
	ArrayOutage
	// ArrayLost means that an ArrayOutage has lasted too long. The volume is Unavailable.
	ArrayLost
)

// outageState holds the last value of SetOutage.
type outageState struct {
	current atomic.Uint32
	resumed atomic.Pointer[time.Time] // when an ArrayOutage last ended with a working disk
}

func (o *outageState) is(outage Outage) bool { return Outage(o.current.Load()) == outage }

// SetOutage changes how I/O waits. Calls must not overlap. It does not wait for I/O in flight.
func (v *Volume) SetOutage(outage Outage) {
	if v.outage.is(outage) {
		return
	}
	if v.outage.is(ArrayOutage) && outage != ArrayLost {
		v.outage.resumed.Store(new(time.Now()))
	}
	v.outage.current.Store(uint32(outage))
	v.setReason(ArrayPause, outage == ArrayOutage)
	v.monitor.scheduleRetry()
}

// Outage returns the last value of SetOutage.
func (v *Volume) Outage() Outage { return Outage(v.outage.current.Load()) }

// waitDeadline returns the end of a wait that would otherwise end at deadline. A wait starts again after an ArrayOutage.
func (v *Volume) waitDeadline(deadline time.Time) time.Time {
	restart := v.outage.resumed.Load()
	if v.outage.is(ArrayOutage) {
		restart = new(time.Now())
	}
	if restart != nil && restart.Add(v.opts.Redirected).After(deadline) {
		return restart.Add(v.opts.Redirected)
	}
	return deadline
}

// overdue reports whether the call has waited too long for a coordinator.
func (rc *remoteCall) overdue(now time.Time) bool {
	return !now.Before(rc.waitDeadline())
}

// route is Image.route for a call, which also waits during an outage, and for its image's extent map.
func (rc *remoteCall) route() (*term, *imageAttachment, error) {
	t, a, err := rc.im.route()
	if outage := &rc.im.v.outage; outage.is(ArrayOutage) || outage.is(CoordinatorOutage) && rc.limit.expired() {
		a = nil
	}
	if rc.im.isLoading(t) {
		a = nil
		if err == nil && rc.im.v.failsLoading.Load() {
			err = fmt.Errorf("image %s: %w", rc.im.path, ErrOffline)
		}
	}
	return t, a, err
}

// AwaitDirectIO waits for the direct I/O that is in flight now.
func (v *Volume) AwaitDirectIO(ctx context.Context) error {
	if err := v.drainImages(ctx, v.openImages(), protocol.Everywhere, directIO); err != nil {
		return fmt.Errorf("drain direct I/O: %w", err)
	}
	return nil
}
