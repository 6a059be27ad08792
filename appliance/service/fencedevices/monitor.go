package fencedevices

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/internal/sysfs"
	"lunar/appliance/node/fence/bmc"
	"lunar/appliance/service/problemkind"
	"lunar/internal/clock"
)

const (
	ownRetry       = time.Second      // the machine agent may still be starting
	monitorTick    = 20 * time.Second // plus up to as much at random, to spread the requests to a BMC
	testInterval   = time.Hour
	retestInterval = 10 * time.Minute // after a failure; BMCs lock an account after frequent wrong passwords
)

// verdict is the outcome of a device's latest periodic test.
type verdict struct {
	err error
	due time.Time
}

// Run tests the devices from this node until ctx ends, so that a broken device is known before it is needed.
// This node's device has a separate loop: a slow BMC must not delay the confirmation of a new incarnation.
func (svc *Service) Run(ctx context.Context, newIncarnation <-chan struct{}) {
	if svc.Witness {
		return
	}
	var loops sync.WaitGroup
	loops.Go(func() { repeatCheck(ctx, newIncarnation, svc.Store.refreshed, svc.checkOwn) })
	svc.monitorOthers(ctx)
	loops.Wait()
	svc.ownProblems.Store(nil) // the node may have left the cluster
	svc.problems.Store(nil)
}

// repeatCheck calls check at once, after each signal, and after the delay that check returns unless that is 0.
func repeatCheck(
	ctx context.Context, newIncarnation, refreshed <-chan struct{}, check func(context.Context) time.Duration,
) {
	for ctx.Err() == nil {
		var due <-chan time.Time
		if delay := check(ctx); delay > 0 {
			due = time.After(delay)
		}
		select {
		case <-newIncarnation:
		case <-refreshed:
		case <-due:
		case <-ctx.Done():
		}
	}
}

// checkOwn confirms or disables this node's device. It returns the time until the next check, or 0 without a device.
func (svc *Service) checkOwn(ctx context.Context) time.Duration {
	devices := svc.Store.current()
	i := slices.IndexFunc(devices, func(d records.FenceDevice) bool { return d.Node == svc.Node })
	if i < 0 {
		svc.ownProblems.Store(nil)
		return 0
	}
	return svc.checkOwnDevice(ctx, devices[i], bmc.NodeIdentity{
		UUID: svc.systemUUID(ctx, svc.Node), Incarnation: uint32(svc.Store.Membership.Incarnation()),
		BootID: sysfs.Attribute(sysfs.BootIDPath), // an unknown boot confirms nothing
	})
}

// checkOwnDevice reports a problem unless the device can fence this node. It returns the time until the next check.
func (svc *Service) checkOwnDevice(ctx context.Context, d records.FenceDevice, self bmc.NodeIdentity) time.Duration {
	if err := confirmMachine(ctx, svc.Store.DB.FenceDeviceStore(), d, self); err != nil && ctx.Err() == nil {
		svc.ownProblems.Store(&[]api.Problem{svc.problemOf(svc.Node, err)})
		return ownRetry
	}
	svc.ownProblems.Store(nil)
	return monitorTick
}

func (svc *Service) problemOf(node string, err error) api.Problem {
	return problemkind.FenceDeviceFailing.Newf(problemkind.Subject{Name: svc.Node, ID: node}, "%v", err)
}

// monitorOthers tests the other nodes' devices until ctx ends.
func (svc *Service) monitorOthers(ctx context.Context) {
	var verdicts map[string]verdict // by the whole record, so that a changed device is tested at once
	for clock.Sleep(ctx, monitorTick+rand.N(monitorTick)) == nil {
		next := map[string]verdict{}
		var problems []api.Problem
		for _, d := range svc.Store.current() {
			if d.Node == svc.Node {
				continue
			}
			d.Unproven = false // a result of the test, which is no reason to repeat it
			key := fmt.Sprint(d)
			v := verdicts[key]
			if time.Now().After(v.due) {
				v = svc.checkOther(ctx, d)
			}
			next[key] = v
			if v.err != nil {
				problems = append(problems, svc.problemOf(d.Node, v.err))
			}
		}
		verdicts = next
		if ctx.Err() == nil {
			svc.problems.Store(&problems)
		}
	}
}

func (svc *Service) checkOther(ctx context.Context, d records.FenceDevice) verdict {
	var err error
	if svc.Store.Membership.HasSession(d.Node) { // a machine in maintenance may be unplugged
		_, err = svc.test(ctx, d, []string{svc.Node})
	}
	if err != nil {
		return verdict{err, time.Now().Add(retestInterval)}
	}
	return verdict{due: time.Now().Add(testInterval)}
}

// confirmMachine confirms or disables this node's device. It fails unless the device can then fence this incarnation.
func confirmMachine(
	ctx context.Context, devices *records.FenceDeviceStore, d records.FenceDevice, self bmc.NodeIdentity,
) error {
	binding := bindingOf(d)
	if binding.Observe(self) != binding {
		stored, err := devices.Update(ctx, d.Node, func(now *records.FenceDevice) {
			next := bindingOf(*now).Observe(self) // the device may have been set again
			now.Incarnation = next.Incarnation
			now.BootID = next.BootID
			now.Disabled = next.Disabled
		})
		if err != nil {
			return fmt.Errorf("node %s cannot update its fence device: %w", d.Node, err)
		}
		binding = bindingOf(stored)
	}
	err := binding.Check(d.Node, self.Incarnation)
	if err != nil && self.UUID == "" {
		return fmt.Errorf("the system UUID cannot be read: %w", err)
	}
	return err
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
