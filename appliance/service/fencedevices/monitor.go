package fencedevices

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/problemkind"
	"lunar/internal/clock"
)

const (
	ownTick        = time.Second      // for this node's device, whose check asks no BMC
	monitorTick    = 20 * time.Second // plus up to as much at random, so that the nodes do not ask a BMC together
	testInterval   = time.Hour
	retestInterval = 10 * time.Minute // after a failure; BMCs lock an account after frequent wrong passwords
)

// verdict is the outcome of a device's latest periodic test.
type verdict struct {
	err error
	due time.Time
}

// Run tests the devices from this node until ctx ends, so that a broken device is known before it is needed.
// This node's device has a separate loop: on another machine, the device can give a false proof until it is disabled.
func (svc *Service) Run(ctx context.Context) {
	var loops sync.WaitGroup
	loops.Go(func() { svc.monitor(ctx, true, ownTick, &svc.ownProblems) })
	svc.monitor(ctx, false, monitorTick, &svc.problems)
	loops.Wait()
}

// monitor tests either this node's device or the other devices, and stores the failures in out.
func (svc *Service) monitor(ctx context.Context, own bool, tick time.Duration, out *atomic.Pointer[[]api.Problem]) {
	var verdicts map[string]verdict // by the whole record, so that a changed device is tested at once
	for !svc.Witness && clock.Sleep(ctx, tick+rand.N(tick)) == nil {
		next := map[string]verdict{}
		var problems []api.Problem
		for _, d := range svc.Store.current() {
			if (d.Node == svc.Node) != own {
				continue
			}
			key := fmt.Sprint(d)
			v := verdicts[key]
			if time.Now().After(v.due) {
				v = svc.check(ctx, d)
			}
			next[key] = v
			if v.err != nil {
				subject := problemkind.Subject{Name: svc.Node, ID: d.Node}
				problems = append(problems, problemkind.FenceDeviceFailing.Newf(subject, "%v", v.err))
			}
		}
		verdicts = next
		if ctx.Err() == nil {
			out.Store(&problems)
		}
	}
}

func (svc *Service) check(ctx context.Context, d records.FenceDevice) verdict {
	var err error
	if d.Node == svc.Node {
		own := svc.systemUUID(ctx, svc.Node)
		err = checkSameMachine(d, own)
		if err == nil && expectedUUID(d) != "" && own == "" { // the machine agent may still be starting, so the next tick asks again
			return verdict{err: lostUUIDError(d)}
		}
		if err != nil && !d.Disabled { // powering the old machine off would prove nothing
			return verdict{err: errors.Join(err, svc.Store.DB.FenceDeviceStore().Disable(ctx, d))}
		}
		return verdict{err, time.Now().Add(monitorTick)}
	}
	if svc.Store.Membership.HasSession(d.Node) { // a machine in maintenance may be unplugged
		_, err = svc.test(ctx, d, []string{svc.Node})
	}
	if err != nil {
		return verdict{err, time.Now().Add(retestInterval)}
	}
	return verdict{due: time.Now().Add(testInterval)}
}

// lostUUIDError reports a node that cannot read its system UUID although it could at the setup. The node may be on
// another machine, but the device stays enabled: a failed machine agent must not prevent fencing.
func lostUUIDError(d records.FenceDevice) error {
	if d.NodeUUID == "" {
		return nil
	}
	return fmt.Errorf("node %s cannot read its system UUID, so its fence device may belong to another machine", d.Node)
}

// Problems returns the devices that have failed their latest test from this node. It only reads memory.
func (svc *Service) Problems() []api.Problem {
	var all []api.Problem
	for _, problems := range []*[]api.Problem{svc.ownProblems.Load(), svc.problems.Load()} {
		if problems != nil {
			all = append(all, *problems...)
		}
	}
	return all
}
