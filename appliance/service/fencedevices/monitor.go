package fencedevices

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/fence/bmc"
	"lunar/appliance/service/problemkind"
	"lunar/internal/clock"
)

const (
	ownTick        = 100 * time.Millisecond // a new incarnation cannot be fenced until it is noticed
	ownRetry       = time.Second            // the machine agent may still be starting
	monitorTick    = 20 * time.Second       // plus up to as much at random, to spread the requests to a BMC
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
func (svc *Service) Run(ctx context.Context) {
	var loops sync.WaitGroup
	loops.Go(func() { svc.monitor(ctx, true, ownTick, &svc.ownProblems) })
	svc.monitor(ctx, false, monitorTick, &svc.problems)
	loops.Wait()
}

// monitor tests either this node's device or the other devices, and stores the failures in out.
func (svc *Service) monitor(ctx context.Context, own bool, tick time.Duration, out *atomic.Pointer[[]api.Problem]) {
	defer out.Store(nil) // the node may have left the cluster

	var verdicts map[string]verdict // by the whole record, so that a changed device is tested at once
	for !svc.Witness && clock.Sleep(ctx, tick+rand.N(tick)) == nil {
		next := map[string]verdict{}
		var problems []api.Problem
		for _, d := range svc.Store.current() {
			if (d.Node == svc.Node) != own {
				continue
			}
			var incarnation uint32
			if own {
				incarnation = uint32(svc.Store.Membership.Incarnation())
			}
			key := fmt.Sprint(d, incarnation)
			v := verdicts[key]
			if time.Now().After(v.due) {
				v = svc.check(ctx, d, incarnation)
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

// check tests a device. incarnation is that of this node, and matters only for this node's device.
func (svc *Service) check(ctx context.Context, d records.FenceDevice, incarnation uint32) verdict {
	if d.Node == svc.Node {
		self := bmc.NodeIdentity{UUID: svc.systemUUID(ctx, svc.Node), Incarnation: incarnation, BootID: bootID()}
		if err := confirmMachine(ctx, svc.Store.DB.FenceDeviceStore(), d, self); err != nil {
			return verdict{err, time.Now().Add(ownRetry)}
		}
		return verdict{due: time.Now().Add(monitorTick)}
	}
	var err error
	if svc.Store.Membership.HasSession(d.Node) { // a machine in maintenance may be unplugged
		_, err = svc.test(ctx, d, []string{svc.Node})
	}
	if err != nil {
		return verdict{err, time.Now().Add(retestInterval)}
	}
	return verdict{due: time.Now().Add(testInterval)}
}

// bootID returns the ID of the running kernel's boot, or "".
func bootID() string {
	text, _ := os.ReadFile("/proc/sys/kernel/random/boot_id") // an unknown boot confirms nothing
	return strings.TrimSpace(string(text))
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
